//! Builds a node's configuration from the merged settings: fills in defaults and rejects
//! contradictory settings.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use cfgserver_io::secret::Secret;
use cfgserver_model::{HostPort, NodeId};
use cfgserver_node::{BootstrapMode, Limits, LostWritesFolder, ServeConfig};
use cfgserver_raft::peers::RoundTrip;
use cfgserver_raft::storage::RocksStore;

use crate::own_entry::{Lookup, OwnEntry};
use crate::tls::{self, check_port};
use crate::{BoundedInt, Layer, Peers, YesNo};

const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), HostPort::DEFAULT_NODE_PORT);
const DATA_DIR: &str = "./cfgserver-data";
/// Default limit for the total size of all lost-writes files.
const LOST_WRITES_BYTES: u64 = 1 << 30;

/// A validated configuration of a node whose id and address still depend on its data or on the network.
#[derive(Debug)]
pub struct ConfigDraft {
    /// Its `node_id` and `advertise` are placeholders.
    pub(crate) config: ServeConfig,
    // The options that identify the node, as they were given.
    pub(crate) node_id: Option<NodeId>,
    pub(crate) advertise: Option<HostPort>,
    pub(crate) peers: Option<Peers>,
}

impl ConfigDraft {
    /// Returns the id that the options give a node without data.
    pub(crate) fn own_entry(&self) -> anyhow::Result<OwnEntry> {
        match (self.node_id, &self.peers) {
            (Some(id), _) => Ok(OwnEntry::Known(id)),
            (None, Some(peers)) if !peers.has_ids => {
                OwnEntry::of_this_host(peers, self.config.listen, self.advertise.as_ref())
            }
            (None, _) => Ok(OwnEntry::Known(1)),
        }
    }

    /// Returns the configuration of a node without data, which must fit its `peers` or `join`.
    pub(crate) fn of_new_node(&self, node_id: NodeId) -> anyhow::Result<ServeConfig> {
        if let Some(peers) = &self.peers {
            ensure!(peers.addresses.contains_key(&node_id), "node-id {node_id} is not among the peers ({peers})");
        }
        let advertise = advertise(node_id, self.config.listen, self.advertise.clone(), &self.config.bootstrap)?;
        Ok(ServeConfig { node_id, advertise, ..self.config.clone() })
    }

    /// Returns the configuration of a node without data, if the network shows its id right now.
    pub(crate) fn resolve(&self) -> anyhow::Result<ServeConfig> {
        let candidates = match self.own_entry()? {
            OwnEntry::Known(id) => return self.of_new_node(id),
            OwnEntry::OneOf(candidates) => candidates,
        };
        match candidates.look_up() {
            Lookup::Found(id) => self.of_new_node(id),
            Lookup::NoNetwork(_) | Lookup::UnknownName | Lookup::Missing | Lookup::Ambiguous => {
                bail!("{}", candidates.mismatch)
            }
        }
    }

    /// Whether a data directory exists. A running node locks it, so this does not look inside.
    pub(crate) fn has_data_directory(&self) -> bool {
        RocksStore::exists(&self.config.data_dir).unwrap_or(false)
    }
}

/// Validates the merged settings. Reads only secret and certificate files.
pub(super) fn draft_of(layer: Layer) -> anyhow::Result<ConfigDraft> {
    let draft = ConfigDraft {
        node_id: layer.node_id.map(BoundedInt::get),
        advertise: layer.advertise.clone(),
        peers: layer.peers.clone(),
        config: build(layer)?,
    };
    // Refuse the options of a new node before its data directory is created.
    if !draft.has_data_directory()
        && let OwnEntry::Known(id) = draft.own_entry()?
    {
        draft.of_new_node(id)?;
    }
    Ok(draft)
}

#[cfg(test)]
pub(super) fn config_of(layer: Layer) -> anyhow::Result<ServeConfig> {
    draft_of(layer)?.resolve()
}

fn build(mut layer: Layer) -> anyhow::Result<ServeConfig> {
    let listen = layer.listen.or(layer.tls_listen).unwrap_or(LISTEN);
    ensure!(listen.port() != 0, "listen needs a port other than 0");
    let limits = limits(&layer)?;
    check_port(("proxy-listen", layer.proxy_listen), ("listen", Some(listen)))?;
    if layer.proxy_allow.is_some() && layer.proxy_listen.is_none() {
        bail!("proxy-allow restricts proxy-listen, which is not set");
    }
    let founding = founding(layer.peers.take(), layer.join.take())?;
    let (tls, remarks) = tls::take(&mut layer, &founding)?;
    check_port(("tls-listen", tls.listen), ("listen", Some(listen)))?;
    check_port(("tls-listen", tls.listen), ("proxy-listen", layer.proxy_listen))?;
    for other in [("listen", Some(listen)), ("proxy-listen", layer.proxy_listen), ("tls-listen", tls.listen)] {
        check_port(("http-listen", layer.http_listen), other)?;
        check_port(("outside-listen", layer.outside_listen), other)?;
    }
    check_port(("outside-listen", layer.outside_listen), ("http-listen", layer.http_listen))?;
    for other in [
        (if tls.is_required { "tls-listen" } else { "listen" }, Some(listen)),
        ("tls-listen", tls.listen),
        ("proxy-listen", layer.proxy_listen),
        ("outside-listen", layer.outside_listen),
        ("http-listen", layer.http_listen),
    ] {
        check_port(("sentinel-listen", layer.sentinel_listen), other)?;
    }
    if layer.outside_address.is_some() && layer.outside_listen.is_none() {
        bail!("outside-address is where clients reach outside-listen, which is not set");
    }
    check_connectable(layer.advertise.as_ref(), &founding)?;
    let advertise = layer.advertise.unwrap_or_else(|| listen_address(listen));
    let read = |file: &Option<PathBuf>, option| file.as_deref().map(|path| Secret::read(path, option)).transpose();
    let secret = read(&layer.cluster_secret_file, "cluster-secret-file")?;
    read(&layer.default_password_file, "default-password-file")?;
    read(&layer.run_password_file, "run-password-file")?;
    let previous_secret = read(&layer.previous_cluster_secret_file, "previous-cluster-secret-file")?;
    if secret.is_none() && previous_secret.is_some() {
        bail!("previous-cluster-secret-file needs cluster-secret-file, with the new secret");
    }
    if secret.is_none() {
        check_loopback_only(listen, &advertise, &founding)?;
    }
    let data_dir = layer.data_dir.unwrap_or_else(|| PathBuf::from(DATA_DIR));
    let lost_writes_bytes = layer.lost_writes_bytes.map_or(LOST_WRITES_BYTES, BoundedInt::get);
    Ok(ServeConfig {
        node_id: layer.node_id.map_or(1, BoundedInt::get),
        listen,
        sentinel_listen: layer.sentinel_listen,
        proxy_listen: layer.proxy_listen,
        proxy_allow: layer.proxy_allow,
        outside_listen: layer.outside_listen,
        outside_address: layer.outside_address,
        http_listen: layer.http_listen,
        lost_writes: LostWritesFolder::new(&data_dir, layer.lost_writes_dir, lost_writes_bytes),
        data_dir,
        bootstrap: founding,
        advertise,
        cluster_secret_file: layer.cluster_secret_file,
        secret,
        previous_cluster_secret_file: layer.previous_cluster_secret_file,
        previous_secret,
        initial_password: read(&layer.initial_password_file, "initial-password-file")?,
        initial_password_file: layer.initial_password_file,
        default_password_file: layer.default_password_file,
        run_password_file: layer.run_password_file,
        initial_admin_hash: layer.initial_admin_hash,
        initial_maintenance: layer.initial_maintenance != Some(YesNo::No),
        initial_protect_local: layer.initial_protect_local == Some(YesNo::Yes),
        initial_defaults: layer.initial_defaults,
        log_level: layer.log_level.unwrap_or_default(),
        log_format: layer.log_format.unwrap_or_default(),
        strict_sentinel: layer.strict_sentinel == Some(YesNo::Yes),
        protected: layer.protected.map(|protected| protected == YesNo::Yes),
        protect_new_cluster: layer.protect_new_cluster == Some(YesNo::Yes),
        read_policy: layer.read_policy.unwrap_or_default(),
        probed_by: layer.probed_by.map(Into::into).unwrap_or_default(),
        deny_scripts_reconfig: layer.deny_scripts_reconfig != Some(YesNo::No),
        run_scripts: layer.run_scripts.unwrap_or_default(),
        tls,
        limits,
        config_file: layer.config,
        remarks,
    })
}

fn founding(peers: Option<Peers>, join: Option<HostPort>) -> anyhow::Result<BootstrapMode> {
    match (peers, join) {
        (None, None) => Ok(BootstrapMode::SingleNode),
        (None, Some(seed)) => Ok(BootstrapMode::Join(seed)),
        (Some(peers), None) => Ok(BootstrapMode::Peers(peers.addresses)),
        (Some(_), Some(_)) => {
            bail!("peers and join are mutually exclusive: peers bootstraps a cluster, join waits to be added to one")
        }
    }
}

fn check_connectable(advertise: Option<&HostPort>, founding: &BootstrapMode) -> anyhow::Result<()> {
    let addresses: Vec<&HostPort> = match founding {
        BootstrapMode::Peers(peers) => peers.values().collect(),
        BootstrapMode::Join(seed) => vec![seed],
        BootstrapMode::SingleNode => Vec::new(),
    };
    let is_unspecified = |address: &&HostPort| address.ip().is_some_and(|ip| ip.is_unspecified());
    if let Some(address) = addresses.into_iter().chain(advertise).find(is_unspecified) {
        bail!("{address} is not an address that other nodes can connect to");
    }
    Ok(())
}

/// Returns the address that a node without data advertises to peers and clients: the `advertise` setting, this node's entry
/// in `peers`, or the `listen` address.
fn advertise(
    node_id: NodeId,
    listen: SocketAddr,
    setting: Option<HostPort>,
    founding: &BootstrapMode,
) -> anyhow::Result<HostPort> {
    match founding {
        BootstrapMode::Peers(peers) => {
            let own = &peers[&node_id];
            match setting {
                Some(setting) if setting != *own => {
                    bail!("advertise {setting} differs from this node's entry in peers, {node_id}={own}")
                }
                Some(setting) => Ok(setting),
                None => own_entry(node_id, listen, own),
            }
        }
        BootstrapMode::Join(seed) => {
            let listening = HostPort { host: listen.ip().to_canonical().to_string(), port: listen.port() };
            let own = match setting {
                Some(setting) => setting,
                None if listen.ip().is_unspecified() => {
                    bail!("listen {listen} is not an address that other nodes can connect to: set advertise")
                }
                None => listening.clone(),
            };
            if own == *seed || listening == *seed {
                bail!("join {seed} is this node itself");
            }
            Ok(own)
        }
        BootstrapMode::SingleNode => Ok(setting.unwrap_or_else(|| listen_address(listen))),
    }
}

/// Whether a node that listens on `listen` can be at `address`, without NAT.
pub(crate) fn may_listen_at(listen: SocketAddr, address: &HostPort) -> bool {
    let ip = listen.ip().to_canonical();
    let same_host = match address.ip() {
        // Host names are not resolved here, but a non-loopback name cannot match a node that listens on loopback.
        None => !ip.is_loopback() || address.is_loopback(),
        Some(entry) => ip == entry || ip.is_unspecified(),
    };
    address.port == listen.port() && same_host
}

/// Returns this node's entry in `peers`, unless the node cannot be listening at that address.
fn own_entry(node_id: NodeId, listen: SocketAddr, own: &HostPort) -> anyhow::Result<HostPort> {
    if !may_listen_at(listen, own) {
        bail!(
            "this node's entry in peers, {node_id}={own}, is not the address where it listens ({listen}): \
             correct one of them, or set advertise if the address is translated (NAT)"
        );
    }
    Ok(own.clone())
}

/// Returns the listen address, or loopback if the node listens on all interfaces.
pub(crate) fn listen_address(listen: SocketAddr) -> HostPort {
    let host = match listen.ip().to_canonical() {
        ip if ip.is_unspecified() => "127.0.0.1".to_owned(),
        ip => ip.to_string(),
    };
    HostPort { host, port: listen.port() }
}

/// Rejects non-loopback addresses in a multi-node cluster. Called when no cluster secret is set.
fn check_loopback_only(listen: SocketAddr, advertise: &HostPort, founding: &BootstrapMode) -> anyhow::Result<()> {
    let others: Vec<&HostPort> = match founding {
        BootstrapMode::SingleNode => return Ok(()),
        BootstrapMode::Peers(peers) if peers.len() == 1 => return Ok(()),
        BootstrapMode::Peers(peers) => peers.values().collect(),
        BootstrapMode::Join(seed) => vec![seed],
    };
    let beyond = if let Some(peer) = others.into_iter().find(|peer| !peer.is_loopback()) {
        peer.to_string()
    } else if !listen.ip().to_canonical().is_loopback() {
        format!("listen {listen}")
    } else if !advertise.is_loopback() {
        format!("advertise {advertise}")
    } else {
        return Ok(());
    };
    bail!("a cluster with a non-loopback address ({beyond}) needs a secret: set cluster-secret-file")
}

fn limits(layer: &Layer) -> anyhow::Result<Limits> {
    let default = Limits::default();
    let count = |setting: Option<u64>, default: usize| setting.map_or(default, |count| count as usize);
    let period = |setting: Option<u64>, default: Duration| setting.map_or(default, Duration::from_millis);
    let limits = Limits {
        round_trip: layer.round_trip_ms.map_or(default.round_trip, |ms| RoundTrip::from_ms(ms.get())),
        connections_max: count(layer.connections_max.map(BoundedInt::get), default.connections_max),
        connections_reserve: count(layer.connections_reserve.map(BoundedInt::get), default.connections_reserve),
        subscriber_queue_bytes: count(
            layer.subscriber_queue_bytes.map(BoundedInt::get),
            default.subscriber_queue_bytes,
        ),
        partial_request_timeout: period(layer.half_frame_ms.map(BoundedInt::get), default.partial_request_timeout),
        write_timeout: period(layer.forward_ms.map(BoundedInt::get), default.write_timeout),
        probe_interval_min: period(layer.probe_floor_ms.map(BoundedInt::get), default.probe_interval_min),
        info_interval: period(layer.info_every_ms.map(BoundedInt::get), default.info_interval),
        stall_threshold: period(layer.stall_ms.map(BoundedInt::get), default.stall_threshold),
    };
    let (reserve, max) = (limits.connections_reserve, limits.connections_max);
    ensure!(reserve < max, "connections-reserve {reserve} must be smaller than connections-max {max}");
    Ok(limits)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::path::Path;

    use super::*;

    const THREE: &str = "peers = \"1=127.0.0.1:26379,2=127.0.0.1:26380,3=127.0.0.1:26381\"";
    const SPREAD: &str = "peers = \"1=10.0.0.1:26379,2=10.0.0.2:26379,3=10.0.0.3:26379\"";

    fn checked(lines: &[&str]) -> anyhow::Result<ServeConfig> {
        config_of(Layer::from_toml(lines.join("\n").as_bytes(), Path::new("test")).unwrap())
    }

    #[track_caller]
    fn refused(lines: &[&str], fault: &str) {
        let text = checked(lines).unwrap_err().to_string();
        assert!(text.contains(fault), "{lines:?}: {text}");
        assert_eq!(text.lines().count(), 1, "{text}");
    }

    fn secret() -> (tempfile::NamedTempFile, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "open sesame").unwrap();
        let line = format!("cluster-secret-file = \"{}\"", file.path().display());
        (file, line)
    }

    #[test]
    fn three_nodes_on_loopback_need_no_secret() {
        let config = checked(&[THREE, "node-id = 2", "listen = \"127.0.0.1:26380\""]).unwrap();
        assert_eq!(config.advertise.to_string(), "127.0.0.1:26380");
        assert!(matches!(config.bootstrap, BootstrapMode::Peers(peers) if peers.len() == 3));
    }

    #[test]
    fn the_own_node_must_be_among_the_peers() {
        refused(&[THREE, "node-id = 4"], "node-id 4 is not among the peers (1=127.0.0.1:26379,2=");
    }

    #[test]
    fn the_entry_in_peers_must_be_the_address_where_the_node_listens() {
        refused(&[THREE, "node-id = 2"], "2=127.0.0.1:26380, is not the address where it listens (127.0.0.1:26379)");
        refused(&["peers = \"1=10.0.0.1:26379\""], "is not the address where it listens");
        refused(&["peers = \"1=redis-control:26379\""], "is not the address where it listens");
        refused(&["listen = \"10.0.0.2:26379\"", "peers = \"1=10.0.0.1:26379\""], "is not the address where");
        refused(&["listen = \"0.0.0.0:26379\"", "peers = \"1=0.0.0.0:26379\""], "is not an address");
        checked(&["listen = \"0.0.0.0:26379\"", "peers = \"1=10.0.0.1:26379\""]).unwrap();
        checked(&["listen = \"10.0.0.2:26379\"", "peers = \"1=redis-control:26379\""]).unwrap();
        checked(&["peers = \"1=localhost:26379\""]).unwrap();
    }

    #[test]
    fn advertise_must_be_the_entry_in_peers() {
        refused(&[THREE, "advertise = \"127.0.0.1:7\""], "advertise 127.0.0.1:7 differs from this node's entry");
        refused(&["advertise = \"0.0.0.0:7\""], "is not an address that other nodes");
        let (_file, secret) = secret();
        let lines = ["listen = \"0.0.0.0:7\"", SPREAD, "advertise = \"10.0.0.1:26379\"", &secret];
        assert_eq!(checked(&lines).unwrap().advertise.to_string(), "10.0.0.1:26379");
    }

    #[test]
    fn founding_and_joining_exclude_each_other() {
        refused(&[THREE, "join = \"127.0.0.1:9\""], "peers and join are mutually exclusive");
    }

    #[test]
    fn a_node_does_not_join_itself() {
        refused(&["join = \"127.0.0.1:26379\""], "join 127.0.0.1:26379 is this node itself");
        let translated = ["join = \"127.0.0.1:7\"", "advertise = \"127.0.0.1:7\""];
        refused(&translated, "join 127.0.0.1:7 is this node itself");
    }

    #[test]
    fn beyond_loopback_a_cluster_needs_a_secret() {
        refused(&["listen = \"10.0.0.1:26379\"", SPREAD], "(10.0.0.1:26379) needs a secret");
        refused(&["join = \"10.0.0.1:26379\""], "(10.0.0.1:26379) needs a secret");
        refused(&["join = \"redis-control:26379\""], "(redis-control:26379) needs a secret");
        refused(&["listen = \"0.0.0.0:26379\"", THREE], "(listen 0.0.0.0:26379) needs a secret");
        let joining = ["join = \"127.0.0.1:9\"", "advertise = \"10.0.0.1:26379\""];
        refused(&joining, "(advertise 10.0.0.1:26379) needs a secret");
        let (_file, secret) = secret();
        checked(&["listen = \"10.0.0.1:26379\"", SPREAD, &secret]).unwrap();
    }

    #[test]
    fn a_cluster_of_one_needs_no_secret_anywhere() {
        let config = checked(&["listen = \"0.0.0.0:26379\""]).unwrap();
        assert_eq!(config.advertise.to_string(), "127.0.0.1:26379");
        assert_eq!(checked(&["listen = \"[::]:5\""]).unwrap().advertise.to_string(), "127.0.0.1:5");
        checked(&["listen = \"10.0.0.1:1\"", "peers = \"1=10.0.0.1:1\""]).unwrap();
    }

    #[test]
    fn a_joining_node_needs_an_address_for_the_others() {
        let (_file, secret) = secret();
        let lines = ["listen = \"0.0.0.0:26379\"", "join = \"10.0.0.1:26379\"", &secret];
        refused(&lines, "is not an address that other nodes can connect to: set advertise");
        let lines = ["listen = \"10.0.0.4:26379\"", "join = \"10.0.0.1:26379\"", &secret];
        assert_eq!(checked(&lines).unwrap().advertise.to_string(), "10.0.0.4:26379");
    }

    #[test]
    fn proxy_listen_needs_a_port_of_its_own() {
        let config = checked(&["proxy-listen = \"0.0.0.0:26380\""]).unwrap();
        assert_eq!(config.proxy_listen.unwrap().to_string(), "0.0.0.0:26380");
        assert_eq!(config.advertise.to_string(), "127.0.0.1:26379");
        refused(&["proxy-listen = \"127.0.0.1:0\""], "proxy-listen needs a port other than 0");
        let fault = "proxy-listen 127.0.0.1:26379 must use a different port from listen";
        refused(&["proxy-listen = \"127.0.0.1:26379\""], fault);
        refused(&["proxy-listen = \"127.0.0.1:26379\"", "listen = \"0.0.0.0:26379\""], fault);
        refused(&["proxy-listen = \"127.0.0.1:26379\"", "listen = \"[::1]:26379\""], fault);
    }

    #[test]
    fn sentinel_listen_needs_a_port_of_its_own() {
        refused(&["sentinel-listen = \"0.0.0.0:26379\""], "must use a different port from listen");
        let lines = ["sentinel-listen = \"0.0.0.0:7\"", "outside-listen = \"10.0.0.1:7\""];
        refused(&lines, "must use a different port from outside-listen");
    }

    #[test]
    fn proxy_allow_needs_proxy_listen() {
        refused(&["proxy-allow = \"10.0.0.0/8\""], "proxy-listen, which is not set");
        checked(&["proxy-allow = \"10.0.0.0/8\"", "proxy-listen = \"0.0.0.0:26390\""]).unwrap();
    }

    #[test]
    fn proxy_listen_needs_no_secret() {
        checked(&[THREE, "proxy-listen = \"0.0.0.0:26390\""]).unwrap();
    }

    /// The packages set it in the environment, which wins over the file.
    #[test]
    fn protection_is_overridden_only_if_the_option_is_given() {
        let protection = |lines: &[&str]| checked(lines).unwrap().protected;
        let new = "protect-new-cluster = \"yes\"";
        assert_eq!((protection(&[]), protection(&[new])), (None, None));
        assert_eq!(protection(&[new, "protected = \"no\""]), Some(false));
        assert_eq!(protection(&[new, "protected = \"yes\""]), Some(true));
    }

    #[test]
    fn lost_writes_are_saved_in_the_data_directory_unless_options_say_otherwise() {
        let saved = |lines: &[&str]| checked(lines).unwrap().lost_writes.map(|folder| (folder.path, folder.bytes_max));
        assert_eq!(saved(&["data-dir = \"/data\""]), Some(("/data/lost-writes".into(), 1 << 30)));
        assert_eq!(saved(&["lost-writes-dir = \"/lost\"", "lost-writes-bytes = 4096"]), Some(("/lost".into(), 4096)));
        assert_eq!(saved(&["lost-writes-bytes = 0"]), None);
    }

    #[test]
    fn maintenance_is_enabled_unless_the_option_says_no() {
        assert!(checked(&[]).unwrap().initial_maintenance);
        assert!(!checked(&["initial-maintenance = \"no\""]).unwrap().initial_maintenance);
    }

    #[test]
    fn port_0_is_refused() {
        refused(&["listen = \"127.0.0.1:0\""], "a port other than 0");
    }

    #[test]
    fn the_reserve_must_be_smaller_than_the_limit() {
        refused(&["connections-max = 200", "connections-reserve = 200"], "must be smaller than");
    }

    #[test]
    fn a_former_secret_is_accepted_with_a_warning_and_only_beside_a_new_one() {
        let (_new, new) = secret();
        let (former_file, former) = secret();
        let former = format!("previous-{former}");
        refused(&[&former], "previous-cluster-secret-file needs cluster-secret-file");
        let warnings = || checked(&[&new, &former]).unwrap().warnings();
        assert!(matches!(warnings().as_slice(), [one] if one.contains("hold the same secret")));
        std::fs::write(former_file.path(), "basil").unwrap();
        assert!(matches!(warnings().as_slice(), [one] if one.contains("is still accepted")));
        assert!(checked(&[&new]).unwrap().warnings().is_empty());
    }

    #[test]
    fn a_bad_secret_file_is_refused_even_on_loopback() {
        refused(&["cluster-secret-file = \"/does/not/exist\""], "cannot read /does/not/exist");
    }
}
