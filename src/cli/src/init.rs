//! `cfgserver init`: writes the files of a new cluster, and says how to start it.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use cfgserver_client::terminal::say_sanitized;
use cfgserver_io::random;
use cfgserver_model::access::PasswordHash;
use cfgserver_model::text::{count, shell};
use cfgserver_model::{HostPort, InitialDefaults};
use clap::Args;

use crate::client_file::{self, PACKAGE_FOLDER};
use crate::{EXIT_OK, Peers};

pub(super) const HELP: &str = "\
Run it once, anywhere. It writes the nodes' configuration, their secret and the password of the user admin, and overwrites nothing.
The cluster is protected, saves lost writes and has maintenance enabled, like every new cluster.

Examples:
  cfgserver init --peers 10.0.0.1,10.0.0.2,10.0.0.3
  cfgserver init --peers 10.0.0.1:26380,10.0.0.2:26380,10.0.0.3:26380 --sentinel-port 26379   # beside Sentinels
  cfgserver init --peers 127.0.0.1:26401,127.0.0.1:26402,127.0.0.1:26403   # a trial on this machine

Exit codes: 0 written, 1 refused or failed, 64 invalid command line.";

const NODE_FILE: &str = "node.toml";
const SECRET_FILE: &str = "cluster.secret";
const PASSWORD_FILE: &str = "admin.password";
const DATA_DIR: &str = "/var/lib/cfgserver";
/// Outside Prometheus's default port allocations, so that a node never takes the port of an exporter on its host.
const HTTP_PORT: u16 = 26_080;

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Addresses at which the nodes reach each other; usually three, on separate hosts
    #[arg(long, value_name = "HOST[:PORT][,...]")]
    peers: Peers,
    /// Folder for the files
    #[arg(long, value_name = "FOLDER", default_value = "cfgserver-cluster")]
    dir: PathBuf,
    /// Make the nodes' own account read-only too, except for its cfgserver commands. Other accounts always are
    #[arg(long)]
    protect_local: bool,
    /// Port of the web UI and the metrics [default: 26080; none in a trial]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    http_port: Option<u16>,
    /// Port of the Sentinels that the nodes replace. Each node also takes it on its host, once it has been free for 10 s. The peers
    /// need another port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    sentinel_port: Option<u16>,
}

/// The files of a new cluster, by name.
type Files = Vec<(String, String)>;

fn quoted(text: impl ToString) -> String {
    toml_edit::Value::from(text.to_string()).to_string()
}

fn host_port(host: &str, port: u16) -> HostPort {
    let host = host.to_owned();
    HostPort { host, port }
}

impl InitArgs {
    pub(super) fn run(&self) -> anyhow::Result<u8> {
        let folder = std::path::absolute(&self.dir)?;
        let password = random::hex::<24>()?;
        let mut files = self.node_files(&folder, &PasswordHash::of(password.as_bytes()))?;
        let nodes = Vec::from_iter(self.peers.addresses.values().map(quoted)).join(", ");
        let client = format!("nodes = [{nodes}]\nuser = \"admin\"\npassword-file = \"{PASSWORD_FILE}\"\n");
        files.extend([
            (SECRET_FILE.to_owned(), random::hex::<32>()? + "\n"),
            (PASSWORD_FILE.to_owned(), password + "\n"),
            (client_file::NAME.to_owned(), client),
        ]);
        write_new(&self.dir, &files)?;
        say_sanitized(&self.instructions());
        Ok(EXIT_OK)
    }

    fn is_trial(&self) -> bool {
        self.peers.addresses.values().all(HostPort::is_loopback)
    }

    fn check_sentinel_port(&self, http_port: Option<u16>) -> anyhow::Result<()> {
        let Some(port) = self.sentinel_port else {
            return Ok(());
        };
        let peers = &self.peers.addresses;
        if peers.values().any(|peer| peer.port == port) {
            let other = port.checked_add(1).unwrap_or(HostPort::DEFAULT_NODE_PORT);
            let moved: Vec<String> = peers.values().map(|peer| host_port(&peer.host, other).to_string()).collect();
            anyhow::bail!(
                "the nodes run beside the Sentinels at first, so they need another port than {port}, such as: {}",
                shell::option("--peers", moved.join(","))
            );
        }
        ensure!(http_port != Some(port), "--http-port must differ from --sentinel-port");
        Ok(())
    }

    /// Returns the line with `sentinel-listen`, or nothing without `--sentinel-port`.
    fn sentinel_line(&self, host: &str) -> String {
        match self.sentinel_port {
            Some(port) => format!("sentinel-listen = \"{}\"\n", host_port(host, port)),
            None => String::new(),
        }
    }

    /// Returns one configuration for all hosts, or one for each node of a trial.
    fn node_files(&self, folder: &Path, admin: &PasswordHash) -> anyhow::Result<Files> {
        let addresses = &self.peers.addresses;
        let local = if self.protect_local { "initial-protect-local = \"yes\"\n" } else { "" };
        let http_port = if self.is_trial() { self.http_port } else { self.http_port.or(Some(HTTP_PORT)) };
        ensure!(
            addresses.values().all(|peer| Some(peer.port) != http_port),
            "--http-port must differ from the port of the peers"
        );
        self.check_sentinel_port(http_port)?;
        let config = |own: String, secret: &Path, data: &Path| {
            format!(
                "# See man cfgserver-serve.\n{own}cluster-secret-file = {}\ndata-dir = {}\n\n\
                 # The rest applies only when the cluster is created.\n\
                 initial-admin-hash = \"{}\"\n{local}",
                quoted(secret.join(SECRET_FILE).display()),
                quoted(data.display()),
                admin.as_str()
            )
        };
        if let Some(address) = addresses.values().find(|peer| peer.ip().is_some_and(|ip| ip.is_unspecified())) {
            anyhow::bail!("{address} is not an address that other nodes can connect to");
        }
        if self.is_trial() {
            let of_node = |(id, address): (&u64, &HostPort)| {
                let listen = host_port(address.ip().map_or("127.0.0.1", |_| &address.host), address.port);
                let mut own = format!("node-id = {id}\npeers = \"{}\"\nlisten = \"{listen}\"\n", self.peers);
                // The nodes of a trial share one machine, so only the first gets these ports.
                if addresses.keys().next() == Some(id) {
                    own += &self.sentinel_line(&listen.host);
                    if let Some(port) = self.http_port {
                        own += &format!("http-listen = \"{}\"\n", host_port(&listen.host, port));
                    }
                }
                (format!("node-{id}.toml"), config(own, folder, &folder.join(format!("data-{id}"))))
            };
            return Ok(addresses.iter().map(of_node).collect());
        }
        let port = addresses.values().next().map_or(0, |first| first.port);
        ensure!(!self.peers.has_ids, "leave out the ids: nodes are numbered from 1, and each finds itself in the list");
        ensure!(
            addresses.values().all(|peer| peer.port == port && !peer.is_loopback()),
            "all hosts get the same file, so the peers need the same port, and none can be a loopback address"
        );
        let may_use_ipv6 = addresses.values().any(|peer| peer.ip().is_none_or(|ip| ip.is_ipv6()));
        let any = if may_use_ipv6 { "::" } else { "0.0.0.0" };
        let own = format!(
            "peers = {}\nlisten = \"{}\"\n{}http-listen = \"{}\"\n",
            quoted(Vec::from_iter(addresses.values().map(ToString::to_string)).join(",")),
            host_port(any, port),
            self.sentinel_line(any),
            host_port(any, self.http_port.unwrap_or(HTTP_PORT))
        );
        Ok(vec![(NODE_FILE.to_owned(), config(own, Path::new(PACKAGE_FOLDER), Path::new(DATA_DIR)))])
    }

    fn instructions(&self) -> String {
        let addresses = &self.peers.addresses;
        let path = |name: &str| shell::path(self.dir.join(name));
        let mut text = format!(
            "Wrote the files of a cluster of {} to {}.\n",
            count(addresses.len() as u64, "node"),
            shell::path(&self.dir)
        );
        let defaults = InitialDefaults::recommended().config();
        text += &format!(
            "Its groups default to down-after-milliseconds={} and refused-after-milliseconds={}.\n\
             A primary that is only busy is replaced after busy-down-after-milliseconds={}.\n",
            defaults.down_after_ms, defaults.refused_after_ms, defaults.busy_down_after_ms
        );
        if addresses.len() < 3 {
            text += "With fewer than three nodes, nothing fails over while one of them is down.\n";
        }
        if self.is_trial() {
            text += "\nStart the nodes:\n\n";
            text.extend(
                addresses
                    .keys()
                    .map(|id| format!("    cfgserver serve --config {} &\n", path(&format!("node-{id}.toml")))),
            );
            let nodes = Vec::from_iter(addresses.values().map(ToString::to_string)).join(",");
            return text
                + &format!(
                    "\nThen add a group:\n\n    export CFGSERVER_NODES={}\n    cfgserver group add NAME HOST:PORT\n",
                    shell::word(nodes)
                );
        }
        let hosts = Vec::from_iter(addresses.values().map(|peer| peer.host.as_str())).join(", ");
        let first_groups = match self.sentinel_port {
            Some(port) => format!(
                "cfgserver import /etc/redis/sentinel.conf\n\nEach node takes port {port} once its host's Sentinel has been stopped for 10 s."
            ),
            None => "cfgserver group add NAME HOST:PORT".to_owned(),
        };
        text + &format!(
            "\nInstall the Debian package on {hosts}, and copy {NODE_FILE} and {SECRET_FILE} there. On each, as root:\n\n    \
             install -m 640 -g cfgserver {NODE_FILE} {SECRET_FILE} {PACKAGE_FOLDER}/\n    \
             systemctl enable --now --no-block cfgserver\n\n\
             Without the package, put the two files into {PACKAGE_FOLDER}, and have a service manager run cfgserver serve --config \
             {PACKAGE_FOLDER}/{NODE_FILE} as a user who owns {DATA_DIR}.\n\n\
             Then, on any of them, as root:\n\n    {first_groups}\n\n\
             To manage the cluster from another machine, as the user admin:\n\n    \
             install -D -m 600 -t ~/.config/cfgserver {} {}\n",
            path(client_file::NAME),
            path(PASSWORD_FILE)
        )
    }
}

/// Writes all files or none. Only their owner can read them.
fn write_new(folder: &Path, files: &Files) -> anyhow::Result<()> {
    let paths = Vec::from_iter(files.iter().map(|(name, _)| folder.join(name)));
    if let Some(path) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
        anyhow::bail!(
            "{} exists, and may belong to a running cluster: choose another folder with --dir",
            path.display()
        );
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
    created.with_context(|| format!("cannot create {}", folder.display()))?;
    for (written, (path, (_, content))) in paths.iter().zip(files).enumerate() {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let own = written + usize::from(file.is_ok());
        if let Err(error) = file.and_then(|mut file| file.write_all(content.as_bytes()).and_then(|()| file.sync_all()))
        {
            paths[..own].iter().for_each(|path| _ = fs::remove_file(path));
            return Err(error).with_context(|| format!("cannot write {}", path.display()));
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{Layer, file};

    fn init(peers: &str, dir: &Path) -> anyhow::Result<u8> {
        let (peers, dir) = (peers.parse().unwrap(), dir.to_owned());
        InitArgs { peers, dir, protect_local: false, http_port: None, sentinel_port: None }.run()
    }

    #[test]
    fn a_trial_has_a_valid_file_for_each_node_and_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("a \"b\" c");
        init("localhost:1,127.0.0.1:2", &dir).unwrap();
        let password = fs::read_to_string(dir.join(PASSWORD_FILE)).unwrap();
        for id in [1, 2] {
            let config = Some(dir.join(format!("node-{id}.toml")));
            let config = file::load(Layer { config, ..Layer::default() }, []).unwrap();
            assert!(config.node_id == id && config.lost_writes.is_some());
            assert!(config.initial_defaults.is_none() && config.initial_maintenance);
            assert_eq!(config.initial_admin_hash, Some(PasswordHash::of(password.trim().as_bytes())));
        }
        assert!(init("10.0.0.1", &dir).unwrap_err().to_string().contains("exists"));
        assert!(!dir.join(NODE_FILE).exists());
        assert_eq!(fs::read_to_string(dir.join(PASSWORD_FILE)).unwrap(), password);
    }

    #[test]
    fn init_and_the_package_leave_the_ports_of_exporters_free() {
        let folder = tempfile::tempdir().unwrap();
        init("10.0.0.1,10.0.0.2,10.0.0.3", folder.path()).unwrap();
        let written = fs::read_to_string(folder.path().join(NODE_FILE)).unwrap();
        assert!(written.contains("http-listen = \"0.0.0.0:26080\""), "{written}");
        let packaged = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/packaging/debian/node.toml");
        assert!(fs::read_to_string(packaged).unwrap().contains(&format!("http-listen = \"127.0.0.1:{HTTP_PORT}\"")));
    }

    #[test]
    fn the_port_of_sentinel_is_a_second_one() {
        let folder = tempfile::tempdir().unwrap();
        let init = |peers: &str| {
            let dir = folder.path().to_owned();
            InitArgs {
                peers: peers.parse().unwrap(),
                dir,
                protect_local: false,
                http_port: None,
                sentinel_port: Some(26_379),
            }
            .run()
        };
        let refusal = init("10.0.0.1,10.0.0.2").unwrap_err().to_string();
        assert!(refusal.ends_with("--peers 10.0.0.1:26380,10.0.0.2:26380"), "{refusal}");
        init("10.0.0.1:26380,10.0.0.2:26380").unwrap();
        let written = fs::read_to_string(folder.path().join(NODE_FILE)).unwrap();
        assert!(written.contains("\nlisten = \"0.0.0.0:26380\"\nsentinel-listen = \"0.0.0.0:26379\"\n"), "{written}");
    }

    #[test]
    fn peers_that_cannot_share_a_file_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        for peers in ["10.0.0.1:1,10.0.0.2:2", "10.0.0.1,127.0.0.1", "1=10.0.0.1", "0.0.0.0", "10.0.0.1:26080"] {
            assert!(init(peers, folder.path()).is_err(), "{peers}");
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
