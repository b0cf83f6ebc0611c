//! A Redis or Valkey server on a host that it shares with others.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cfgserver_test_support::checkers::writes::ip;
use cfgserver_test_support::client::{Client, Value};

use super::design::host_name;
use super::fleet_file::Values;
use super::operator;
use super::process::ServerProcess;
use super::releases::{Programs, Release};
use super::supervision::{self, Supervision};
use crate::enclosure::FOLDER;
use crate::moment::{ms, wait_for};
use crate::network::Host;
use crate::wall_clock::WallClock;

/// How long a step waits for `cfgserver run` to start Redis.
const ROLE_FOUND_MS: u64 = 3_000;
/// A server that speaks TLS at its address has a plain port so much higher, for the clients of the run.
const PLAIN_PORT: u16 = 1_000;

/// How clients and nodes get in.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    /// The file in the operator's folder that has the group's current password.
    pub(crate) password_file: Option<String>,
    /// Files for TLS: the CA, the certificate and its key.
    pub(crate) tls: Option<[PathBuf; 3]>,
    /// Whether servers announce the names of their hosts, and operators use these.
    pub(crate) has_names: bool,
    /// Set if the servers run under `cfgserver run`.
    pub(crate) supervision: Option<Supervision>,
}

impl Access {
    pub(crate) fn password(&self) -> Option<String> {
        let file = operator::folder().join(self.password_file.as_ref()?);
        Some(fs::read_to_string(file).unwrap())
    }

    /// Where the clients of the run reach a server that is published at `address`.
    pub(crate) fn plain(&self, address: SocketAddr) -> SocketAddr {
        let shift = if self.tls.is_some() { PLAIN_PORT } else { 0 };
        (address.ip(), address.port() + shift).into()
    }

    /// A server as an operator writes it.
    pub(crate) fn written(&self, address: SocketAddr) -> String {
        match self.has_names {
            true => format!("{}:{}", host_name(ip(address)), address.port()),
            false => address.to_string(),
        }
    }

    /// A connection that is logged in.
    pub(crate) fn connect(&self, address: SocketAddr, patience: Duration) -> std::io::Result<Client> {
        let mut client = Client::reach(self.plain(address), patience)?;
        self.log_in(&mut client)?;
        Ok(client)
    }

    pub(crate) fn log_in(&self, client: &mut Client) -> std::io::Result<()> {
        if let Some(password) = self.password() {
            client.try_call(&["AUTH", &password])?;
        }
        Ok(())
    }
}

/// One instance: its process may run or not; host, data and settings stay.
pub(crate) struct Server {
    pub(crate) host: Host,
    pub(crate) address: SocketAddr,
    pub(crate) release: Release,
    access: Access,
    folder: PathBuf,
    /// Lines of the configuration with which it was first started.
    options: String,
    pub(crate) process: ServerProcess,
    launched_at: u64,
    /// From the next start on, its wall clock is what the runner says.
    clock: Option<WallClock>,
}

impl Server {
    /// Starts an empty one; `options` are lines of its configuration.
    pub(crate) fn new(
        host: &Host,
        port: u16,
        release: Release,
        access: &Access,
        programs: &Programs,
        options: &str,
    ) -> Self {
        let mut server = Self {
            host: host.clone(),
            address: (host.ip, port).into(),
            release,
            access: access.clone(),
            folder: PathBuf::from(format!("{FOLDER}/{}-{port}", host.name)),
            options: options.to_owned(),
            process: ServerProcess::new(access.supervision.as_ref()),
            launched_at: 0,
            clock: None,
        };
        server.begin(programs);
        server
    }

    /// Another server at the address of this one, which does not run: it has never heard of the group.
    pub(crate) fn stranger(&self, programs: &Programs) -> Self {
        let mut server = Self {
            host: self.host.clone(),
            address: self.address,
            release: self.release,
            access: Access::default(),
            folder: self.folder.with_extension("stranger"),
            options: String::new(),
            process: ServerProcess::new(None),
            launched_at: 0,
            clock: None,
        };
        server.begin(programs);
        server
    }

    /// Starts it without any data. Does not wait for `run`, whose group may not exist yet.
    fn begin(&mut self, programs: &Programs) {
        _ = fs::remove_dir_all(&self.folder);
        fs::create_dir_all(&self.folder).unwrap();
        self.forget();
        if self.is_supervised() {
            self.launch(programs);
        } else {
            self.start(programs);
        }
    }

    pub(crate) fn is_supervised(&self) -> bool {
        self.access.supervision.is_some()
    }

    /// Takes away what was written into its configuration since it was first started, as a new container does.
    pub(crate) fn forget(&self) {
        fs::write(self.folder.join("redis.conf"), self.settings(&self.options)).unwrap();
    }

    /// Writes its configuration with the fleet file's settings, as the manual asks of a tool that owns `redis.conf`.
    pub(crate) fn write_template(&self, settings: &Values) {
        let lines: String = settings.iter().map(|(name, value)| format!("{name} {value}\n")).collect();
        fs::write(self.folder.join("redis.conf"), self.settings(&self.options) + &lines).unwrap();
    }

    /// Sets its wall clock: "-3600" is an hour back. It must have been started with one.
    pub(crate) fn set_clock(&self, offset: &str) {
        if let Some(clock) = &self.clock {
            clock.set(offset);
        }
    }

    /// Gives it a wall clock of its own, from the next start on.
    pub(crate) fn take_clock(&mut self) {
        self.clock = Some(WallClock::new(&self.folder));
    }

    fn settings(&self, options: &str) -> String {
        let plain = self.access.plain(self.address).port();
        let (ip, folder) = (self.address.ip(), self.folder.display());
        // Copies wait for a moment, as by default from Redis 7.0 on: a replica is promoted before it copies an empty primary.
        let mut text = format!(
            "port {plain}\nbind {ip}\nprotected-mode no\ndir {folder}\nrepl-diskless-sync yes\nrepl-diskless-sync-delay 5\n\
             rdbcompression no\n{options}"
        );
        if self.is_supervised() {
            // `run` sets the password and the name. It must need no delay: it does not start an empty primary beside a replica with data.
            text.push_str("repl-diskless-sync-delay 0\n");
        } else {
            if let Some(password) = self.access.password() {
                text.push_str(&format!("requirepass {password}\nmasterauth {password}\n"));
            }
            if self.access.has_names {
                text.push_str(&format!("replica-announce-ip {}\n", host_name(self.ip())));
            }
        }
        if let Some([ca, certificate, key]) = &self.access.tls {
            let port = self.address.port();
            let [ca, certificate, key] = [ca, certificate, key].map(|file| file.display());
            text.push_str(&format!(
                "tls-port {port}\ntls-replication yes\ntls-auth-clients no\ntls-ca-cert-file {ca}\n\
                 tls-cert-file {certificate}\ntls-key-file {key}\n"
            ));
        }
        text
    }

    /// Starts it with the data and the configuration that it has, and does not wait.
    pub(crate) fn launch(&mut self, programs: &Programs) {
        let mut command = self.host.command("env");
        if let Some(clock) = self.clock.as_ref().filter(|_| self.release.takes_clock()) {
            clock.give(&mut command);
        }
        if let Some(supervision) = &self.access.supervision {
            supervision.wrap(&mut command, self.address, &self.access);
        }
        command.arg(programs.of(self.release)).arg(self.folder.join("redis.conf"));
        self.process.start(&mut command, &self.log());
        self.launched_at = ms();
    }

    /// Whether it ended because its data is from a newer release: it had copied an instance that was upgraded before it.
    pub(crate) fn needs_upgrade(&self) -> bool {
        let log = fs::read(self.log()).unwrap_or_default();
        let end = &log[log.len().saturating_sub(300)..];
        String::from_utf8_lossy(end).contains("Can't handle RDB format version")
    }

    /// Launches it, and waits until it [has started](Self::has_started).
    #[track_caller]
    pub(crate) fn start(&mut self, programs: &Programs) {
        self.launch(programs);
        wait_for(&format!("{} replies", self.name()), self.host.site().start_limit, || {
            self.has_started().then_some(())
        });
    }

    /// Whether a step may continue after a launch. `run` starts Redis only when the nodes name its role, and the step that this one
    /// interrupts may have taken them away. The checks after the round wait for that Redis.
    pub(crate) fn has_started(&mut self) -> bool {
        let has_waited = self.is_supervised() && ms() >= self.launched_at + ROLE_FOUND_MS;
        self.replies() || has_waited && self.process.is_running()
    }

    /// Succeeds if `run` reports the instance as ready.
    pub(crate) fn readiness(&self) -> Result<(), String> {
        let readiness = supervision::readiness(self.address, self.host.site().patience);
        readiness.map_err(|why| format!("{} is not ready: {why}", self.address))
    }

    pub(crate) fn replies(&self) -> bool {
        self.call(&["INFO", "server"]).is_some_and(|reply| !reply.is_error())
    }

    /// The host, and the port on it.
    pub(crate) fn name(&self) -> String {
        format!("{}:{}", self.host.name, self.address.port())
    }

    pub(crate) fn ip(&self) -> Ipv4Addr {
        self.host.ip
    }

    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// Deletes its data. The process must not run.
    pub(crate) fn empty(&self) {
        _ = fs::remove_file(self.folder.join("dump.rdb"));
        _ = fs::remove_dir_all(self.folder.join("appendonlydir"));
        _ = fs::remove_file(self.folder.join("appendonly.aof"));
    }

    /// Leaves blocks of zeros in its files, as a power cut can. The process must not run.
    pub(crate) fn damage(&self) {
        fs::write(self.folder.join("dump.rdb"), [0; 4_096]).unwrap();
        for entry in fs::read_dir(self.folder.join("appendonlydir")).into_iter().flatten() {
            let file = entry.unwrap().path();
            if file.to_string_lossy().ends_with(".incr.aof") {
                fs::write(file, [0; 4_096]).unwrap();
            }
        }
    }

    /// Removes a command from its append-only files. The process must not run.
    pub(crate) fn cut_from_log(&self, command: &str) {
        for entry in fs::read_dir(self.folder.join("appendonlydir")).into_iter().flatten() {
            let file = entry.unwrap().path();
            if file.to_string_lossy().ends_with(".incr.aof") {
                fs::write(&file, fs::read_to_string(&file).unwrap().replace(command, "")).unwrap();
            }
        }
    }

    /// Lets its snapshots fail, or succeed again: a folder is in the way of the file.
    pub(crate) fn block_snapshots(&self, block: bool) {
        let path = self.folder.join("dump.rdb");
        if block {
            _ = fs::remove_file(&path);
            fs::create_dir_all(path.join("blocked")).unwrap();
        } else {
            _ = fs::remove_dir_all(&path);
        }
        self.call(&["BGSAVE"]);
    }

    /// Ends it as a service manager does. Redis goes on while it cannot save its data, so an operator clears the way first.
    pub(crate) fn stop(&mut self) {
        _ = fs::remove_dir_all(self.folder.join("dump.rdb"));
        self.process.stop();
    }

    /// One request on a connection of its own; `None` when there is no reply.
    pub(crate) fn call(&self, words: &[&str]) -> Option<Value> {
        let mut client = self.access.connect(self.address, self.host.site().patience).ok()?;
        client.try_call(words).ok()
    }

    /// The same in another database.
    pub(crate) fn call_in(&self, database: &str, words: &[&str]) -> Option<Value> {
        let mut client = self.access.connect(self.address, self.host.site().patience).ok()?;
        client.try_call(&["SELECT", database]).ok()?;
        client.try_call(words).ok()
    }

    /// The value of a setting.
    pub(crate) fn setting(&self, name: &str) -> Option<String> {
        Some(self.call(&["CONFIG", "GET", name])?.field(name)?.to_owned())
    }

    /// The value of a line of INFO.
    pub(crate) fn fact(&self, section: &str, name: &str) -> Option<String> {
        Some(self.call(&["INFO", section])?.info(name)?.trim().to_owned())
    }

    /// Whether it is a replica of nothing.
    pub(crate) fn is_detached(&self) -> bool {
        self.fact("replication", "master_port").as_deref() == Some("0")
    }

    /// The instance, or the keeper, that it follows.
    pub(crate) fn source(&self) -> Option<SocketAddr> {
        let (host, port) = (self.fact("replication", "master_host")?, self.fact("replication", "master_port")?);
        format!("{host}:{port}").parse().ok()
    }
}
