//! Inspects this host's sockets through `/proc`: which processes listen where, and where they are
//! connected. Opens no connections.
//!
//! A proxy in a container has its own socket tables, which are found if the agent may inspect other
//! users' processes. Reading a table costs the kernel milliseconds, so only the containers of
//! processes that look like a proxy are searched.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use cfgserver_model::Address;

use super::owner_processes::OwnerProcesses;
use super::tcp_table::{self, address};

/// Counts the listening TCP and Unix sockets of a process. 0 if `/proc` cannot be read.
pub(super) fn count_listeners(pid: u32) -> usize {
    let sockets = sockets(pid);
    if sockets.is_empty() {
        return 0;
    }
    let tables = ["tcp", "tcp6", "unix"].into_iter();
    let all = tables.flat_map(|table| listening(&pid.to_string(), table));
    all.filter(|socket| sockets.contains(&socket.inode)).count()
}

/// Whether any process listens on a proxy `listen` address: `host:port`, or a socket path with an
/// optional mode. Only the port is compared, because the proxy may listen on another address of the
/// same host.
pub(super) fn is_listening(listen: &str) -> bool {
    !listeners("self", listen).is_empty()
}

/// Returns the sockets listening on `listen` in the network namespace of `process`.
fn listeners(process: &str, listen: &str) -> Vec<Listener> {
    let listen = listen.split_whitespace().next().unwrap_or_default();
    if listen.starts_with('/') {
        return listening(process, "unix").filter(|socket| socket.address == listen).collect();
    }
    let tables = ["tcp", "tcp6"].into_iter();
    let all = tables.flat_map(|table| listening(process, table));
    all.filter(|socket| socket.has_port_of(listen)).collect()
}

/// A listening socket.
#[derive(Debug)]
struct Listener {
    inode: u64,
    /// IP address and port in hexadecimal, or a path.
    address: String,
    /// UID of the socket's owner; empty for a Unix socket.
    user: String,
}

impl Listener {
    /// Parses a line of a `/proc` socket table, whose columns differ for Unix sockets. Returns
    /// `None` if the socket is not listening.
    fn read(table: &str, line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let (state, inode, address, user) = match table {
            // `number references protocol flags type state inode path`
            "unix" => ("00010000", 6, 7, usize::MAX),
            // `sl local remote state queues timer retransmits uid timeout inode ...`
            _ => ("0A", 9, 1, 7),
        };
        let inode = fields.get(inode)?.parse().ok()?;
        let text = |place: usize| fields.get(place).copied().unwrap_or_default().to_owned();
        (fields.get(3) == Some(&state)).then(|| Self { inode, address: text(address), user: text(user) })
    }

    fn has_port_of(&self, listen: &str) -> bool {
        let port = listen.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
        let own = self.address.rsplit(':').next();
        port.is_some() && port == own.and_then(|port| u16::from_str_radix(port, 16).ok())
    }

    /// Whether the socket is bound to the IP address of `listen`, if both have a specific one. Two
    /// proxies may share a port.
    fn has_ip_of(&self, listen: &str) -> bool {
        let wanted = listen.rsplit_once(':').and_then(|(host, _)| host.parse::<IpAddr>().ok());
        let own = address(&self.address).map(|own| own.ip());
        wanted.zip(own).is_none_or(|(wanted, own)| wanted == own || own.is_unspecified() || wanted.is_unspecified())
    }
}

/// The listening sockets in a table of a process.
fn listening(process: &str, table: &'static str) -> impl Iterator<Item = Listener> + use<> {
    let file = File::open(format!("/proc/{process}/net/{table}")).ok();
    let lines = file.into_iter().flat_map(|file| BufReader::new(file).lines());
    let sockets = lines.skip(1).map_while(Result::ok).map(move |line| Listener::read(table, &line));
    // TCP tables list the listening sockets first.
    // Stop after them, because a busy host has tens of thousands of connections.
    sockets.take_while(move |socket| socket.is_some() || table == "unix").flatten()
}

pub(super) fn sockets(pid: u32) -> BTreeSet<u64> {
    let Ok(open) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return BTreeSet::new();
    };
    open.filter_map(|entry| {
        let target = fs::read_link(entry.ok()?.path()).ok()?;
        let inode = target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?;
        inode.parse().ok()
    })
    .collect()
}

/// The owner of the socket on a proxy's `listen` address.
#[derive(Debug)]
pub(super) enum SocketOwner {
    Processes(OwnerProcesses),
    /// Only the UID is known, because the agent may not inspect that user's processes.
    User(String),
}

impl SocketOwner {
    /// Finds the owner of `listen`; `None` if no listener is visible.
    pub(super) fn of(listen: &str) -> Option<Self> {
        let here = own_listeners("self", listen);
        if here.is_empty() {
            return Self::in_container(listen);
        }
        let mut processes = with_sockets(&here, processes().filter(looks_like_proxy));
        if processes.is_empty() {
            processes = with_sockets(&here, self::processes());
        }
        // A process that has exited during the search must not pass for one that the agent may not inspect.
        let is_gone =
            || own_listeners("self", listen).iter().all(|now| here.iter().all(|then| then.inode != now.inode));
        if processes.is_empty() && is_gone() {
            return None;
        }
        match (processes.is_empty(), here.into_iter().find(|socket| !socket.user.is_empty())) {
            (false, _) => Some(Self::Processes(processes.into())),
            (true, Some(socket)) => Some(Self::User(socket.user)),
            (true, None) => None,
        }
    }

    /// Finds the owner of `listen` in other network namespaces.
    fn in_container(listen: &str) -> Option<Self> {
        let own = network_of("self")?;
        let mut others: BTreeMap<_, Vec<u32>> = BTreeMap::new();
        for process in processes().filter(looks_like_proxy) {
            if let Some(space) = network_of(&process.to_string()).filter(|space| *space != own) {
                others.entry(space).or_default().push(process);
            }
        }
        let mut found = others.into_values().map(|processes| {
            let first = processes.first().map(ToString::to_string).unwrap_or_default();
            with_sockets(&own_listeners(&first, listen), processes.into_iter())
        });
        found.find(|found| !found.is_empty()).map(|found| Self::Processes(found.into()))
    }

    /// Returns numbers that change when the proxy restarts.
    pub(super) fn identity(&self, listen: &str) -> Vec<u64> {
        match self {
            Self::Processes(processes) => processes.ids.iter().copied().map(u64::from).collect(),
            Self::User(_) => own_listeners("self", listen).iter().map(|socket| socket.inode).collect(),
        }
    }

    /// Whether one of the owning processes has exited.
    pub(super) fn has_exited(&self) -> bool {
        match self {
            Self::Processes(processes) => processes
                .ids
                .iter()
                // A process that its parent has not reaped yet still has a folder, but no program.
                .any(|process| fs::read_link(format!("/proc/{process}/exe")).is_err()),
            Self::User(_) => false,
        }
    }

    /// Returns the local endpoints of the owner's connections to each of these addresses. Addresses
    /// without connections are omitted.
    pub(super) fn connections(&self, to: &BTreeSet<Address>) -> BTreeMap<Address, BTreeSet<SocketAddr>> {
        let process = match self {
            Self::Processes(processes) => processes.ids.first().copied(),
            Self::User(_) => None,
        };
        let elsewhere = process.filter(|process| network_of(&process.to_string()) != network_of("self"));
        let mut found = tcp_table::connections_to(to, elsewhere);
        match self {
            _ if found.is_empty() => {}
            Self::Processes(processes) => processes.retain_own(&mut found),
            Self::User(user) => found.retain(|(_, connection)| connection.user == *user),
        }
        let mut open: BTreeMap<Address, BTreeSet<SocketAddr>> = BTreeMap::new();
        for (address, connection) in found {
            open.entry(address).or_default().insert(connection.local);
        }
        open
    }
}

/// The network namespace of a process.
fn network_of(process: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/net")).ok()
}

fn own_listeners(process: &str, listen: &str) -> Vec<Listener> {
    let mut listeners = listeners(process, listen);
    listeners.retain(|socket| listen.starts_with('/') || socket.has_ip_of(listen));
    listeners
}

pub(super) fn processes() -> impl Iterator<Item = u32> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Whether a process is named like twemproxy, or was given a YAML file.
fn looks_like_proxy(process: &u32) -> bool {
    let line = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    ["nutcracker", "twemproxy", ".yml", ".yaml"].iter().any(|word| line.contains(word))
}

/// Returns the processes that hold one of these sockets.
fn with_sockets(listeners: &[Listener], processes: impl Iterator<Item = u32>) -> Vec<u32> {
    let has_one = |process: &u32| {
        let own = sockets(*process);
        listeners.iter().any(|listener| own.contains(&listener.inode))
    };
    match listeners.is_empty() {
        true => Vec::new(),
        false => processes.filter(has_one).collect(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use cfgserver_io::net;

    use super::*;

    #[test]
    fn a_listening_socket_is_counted_while_it_is_open() {
        let folder = tempfile::tempdir().unwrap();
        let own = sockets(std::process::id());
        let listener = std::os::unix::net::UnixListener::bind(folder.path().join("s")).unwrap();
        let fresh: BTreeSet<u64> = sockets(std::process::id()).difference(&own).copied().collect();
        let count = || listening("self", "unix").filter(|socket| fresh.contains(&socket.inode)).count();
        assert_eq!(count(), 1);
        assert!(count_listeners(std::process::id()) > 0);
        let path = folder.path().join("s").display().to_string();
        assert!(is_listening(&format!("{path} 0666")));
        assert!(
            matches!(SocketOwner::of(&path), Some(SocketOwner::Processes(own)) if own.ids == [std::process::id()]),
            "a proxy may listen at a path"
        );
        drop(listener);
        assert!(!is_listening(&path) && SocketOwner::of(&path).is_none());
        assert_eq!(count(), 0);
        assert_eq!(count_listeners(u32::MAX), 0);
    }

    #[test]
    fn the_tcp_table_is_read_up_to_the_first_connection() {
        let line = "0: 0100007F:8235 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 4711 1 0 100 0";
        let listener = Listener::read("tcp", line).unwrap();
        assert_eq!((listener.inode, listener.user.as_str()), (4711, "0"));
        for host in ["127.0.0.1", "0.0.0.0", "[::1]", "cache.example"] {
            assert!(listener.has_port_of(&format!("{host}:33333")), "{host}");
        }
        assert!(!listener.has_port_of("127.0.0.1:333") && !listener.has_port_of(""));
        assert!(listener.has_ip_of("cache.example:33333") && !listener.has_ip_of("127.0.0.2:33333"));
        let established = line.replace(" 0A ", " 01 ");
        for other in [established.as_str(), ""] {
            assert!(Listener::read("tcp", other).is_none() && Listener::read("unix", other).is_none());
        }
    }

    #[tokio::test]
    async fn only_connections_to_that_address_are_found() {
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let to = listener.local_addr().unwrap();
        let wanted = BTreeSet::from([Address::new(to.ip(), to.port()).unwrap()]);
        let owner = SocketOwner::of(&to.to_string()).unwrap();
        assert!(matches!(&owner, SocketOwner::Processes(own) if own.ids.contains(&std::process::id())), "{owner:?}");
        assert!(!owner.has_exited() && owner.connections(&wanted).is_empty());
        let _client = net::connect(&to.to_string(), Duration::from_secs(1)).await.unwrap();
        let found = owner.connections(&wanted);
        assert_eq!(found.values().map(BTreeSet::len).collect::<Vec<_>>(), [1], "{found:?}");
    }
}
