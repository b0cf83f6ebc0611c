//! Groups whose instances run under `cfgserver run`: its command line, its readiness probe, and connections through its forwarder.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};

use super::operator;
use super::server::Access;
use super::tls::Tunnel;
use crate::enclosure::BINARY;
use crate::node::Node;

const USER: &str = "run";
const PASSWORD: &str = "a-password-of-the-instances";
const PASSWORD_FILE: &str = "run-user.password";
/// The rights that `docs/security/authentication.md` lists.
const RIGHTS: &str = "&+switch-master +ping +info +subscribe +sentinel|config +sentinel|failover +sentinel|master +sentinel|replicas \
                      +sentinel|reset +sentinel|set +cfg|by +cfg|get +cfg|inherit +cfg|monitor +cfg|start +cfg|status";
/// Added to the port of Redis for `--primary-listen`.
const FORWARDER_PORT: u16 = 20_000;
/// Added to the port of Redis for `--http-listen`.
const PROBE_PORT: u16 = 21_000;

/// What all instances of a group under `run` have in common.
#[derive(Clone, Debug)]
pub(crate) struct Supervision {
    pub(crate) group: String,
    pub(crate) nodes: Vec<SocketAddr>,
    /// The instance that creates the group.
    pub(crate) first: SocketAddr,
    /// The hosts on which clients look for instances, which may move.
    pub(crate) hosts: Vec<Ipv4Addr>,
}

impl Supervision {
    /// Appends the words before the command of Redis.
    pub(crate) fn wrap(&self, command: &mut Command, address: SocketAddr, access: &Access) {
        let nodes = Vec::from_iter(self.nodes.iter().map(SocketAddr::to_string)).join(",");
        command
            .args([BINARY, "run", &self.group, "--node", &nodes, "--node-user", USER])
            .arg("--node-password-file")
            .arg(operator::folder().join(PASSWORD_FILE))
            .args(["--name", &access.written(address)])
            .args(["--first", &access.written(self.first)])
            .args(["--primary-listen", &shifted(address, FORWARDER_PORT).to_string()])
            .args(["--http-listen", &shifted(address, PROBE_PORT).to_string()]);
        if let Some(file) = &access.password_file {
            command.arg("--auth-pass-file").arg(operator::folder().join(file));
        }
        if let Some([ca, ..]) = &access.tls {
            command.arg("--tls-ca-cert-file").arg(ca);
        }
        // Redis does not outlive `run`, as in a container.
        command.args(["--", "setpriv", "--pdeathsig", "KILL"]);
    }

    /// Returns the next instance that is ready, as a Service of Kubernetes does.
    pub(crate) fn next_ready(&self, turn: &mut usize, patience: Duration) -> Option<SocketAddr> {
        self.hosts.iter().find_map(|_| {
            let instance = (self.hosts[*turn % self.hosts.len()], self.first.port()).into();
            *turn += 1;
            readiness(instance, patience).ok().map(|()| instance)
        })
    }
}

/// Creates the user of `run` on the nodes; `None` if this node does not take that yet.
pub(crate) fn create_user(node: &Node) -> Option<()> {
    operator::write_secret(PASSWORD_FILE, PASSWORD);
    let request = format!("ACL SETUSER {USER} on >{PASSWORD} {RIGHTS}");
    operator::ask(node, &Vec::from_iter(request.split(' ')))?.is_ok().then_some(())
}

/// Succeeds if the instance's `/ready` returns 200. The error is the body of another response, or why there was none.
pub(crate) fn readiness(instance: SocketAddr, patience: Duration) -> Result<(), String> {
    let get = || {
        let mut stream = TcpStream::connect_timeout(&shifted(instance, PROBE_PORT), patience)?;
        stream.set_read_timeout(Some(patience))?;
        stream.write_all(b"GET /ready HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = get().map_err(|error| error.to_string())?;
    if response.starts_with("HTTP/1.1 200 ") {
        return Ok(());
    }
    Err(response.lines().last().unwrap_or_default().to_owned())
}

/// An authenticated connection through the forwarder of an instance.
pub(crate) struct Forwarded {
    pub(crate) client: Client,
    /// The Redis at the other end, by its own word.
    pub(crate) server: SocketAddr,
    _tunnel: Option<Tunnel>,
}

impl Forwarded {
    pub(crate) fn connect(instance: SocketAddr, access: &Access, patience: Duration) -> io::Result<Self> {
        let forwarder = shifted(instance, FORWARDER_PORT);
        let (mut client, tunnel) = match &access.tls {
            Some([ca, ..]) => {
                Tunnel::connect(forwarder, ca, patience).map(|(client, tunnel)| (client, Some(tunnel)))?
            }
            None => (Client::reach(forwarder, patience)?, None),
        };
        access.log_in(&mut client)?;
        let reply = client.try_call(&["CLIENT", "INFO"])?;
        Ok(Self {
            client,
            server: local_address(&reply).ok_or_else(|| io::Error::other(reply.text()))?,
            _tunnel: tunnel,
        })
    }
}

fn local_address(client_info: &Value) -> Option<SocketAddr> {
    let mut fields = client_info.text().split(' ');
    fields.find_map(|field| field.strip_prefix("laddr="))?.parse().ok()
}

fn shifted(address: SocketAddr, by: u16) -> SocketAddr {
    (address.ip(), address.port() + by).into()
}
