//! How the clients get in on the nodes: without a login, or as the manual says for applications.

use std::path::PathBuf;
use std::process::Command;

use cfgserver_test_support::certificates::Authority;
use cfgserver_test_support::{Cluster, Lab};

/// User and password of the clients.
pub(crate) const APPLICATION: [&str; 2] = ["app", "password-of-applications"];
const OPERATOR: [&str; 2] = ["operator", "password-of-operators"];

/// What the nodes ask of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Door {
    /// Nothing.
    Open,
    /// Nothing, on the outside port.
    Outside,
    /// A user with the rules of `docs/security/authentication.md`. The default user is off.
    Login,
    /// The same, by TLS.
    Tls(&'static NodeCertificates),
}

/// The certificate of all nodes, and its CA.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NodeCertificates {
    pub(crate) ca: String,
    /// The options of the nodes.
    options: Vec<String>,
}

impl NodeCertificates {
    /// Lives as long as the process; its files belong to the authority.
    pub(crate) fn of(authority: &Authority) -> &'static Self {
        let (certificate, key) = authority.issue("node");
        let word = |path: PathBuf| path.display().to_string();
        let options = ["--tls-cert-file", &word(certificate), "--tls-key-file", &word(key)].map(str::to_owned);
        Box::leak(Box::new(Self { ca: word(authority.ca()), options: options.into() }))
    }
}

impl Door {
    /// Starts the nodes. Returns them with the ports that the clients get.
    pub(crate) fn start(self, world: &Lab) -> (Cluster, Vec<u16>) {
        let mut cluster = Cluster::prepare(world, 3);
        let mut ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        if self == Self::Outside {
            for (node, port) in cluster.nodes.iter_mut().zip(&mut ports) {
                *port = world.port();
                let address = format!("127.0.0.1:{port}");
                node.add_words(&["--outside-listen", &address, "--outside-address", &address]);
            }
        }
        if let Self::Tls(certificates) = self {
            let options: Vec<&str> = certificates.options.iter().map(String::as_str).collect();
            cluster.nodes.iter_mut().for_each(|node| node.add_words(&options));
        }
        cluster.start_all();
        (cluster, ports)
    }

    fn needs_login(self) -> bool {
        matches!(self, Self::Login | Self::Tls(_))
    }

    /// Sets the users of the cluster. The test itself is an operator from then on.
    #[track_caller]
    pub(crate) fn close(self, cluster: &Cluster) {
        if !self.needs_login() {
            return;
        }
        let node = &cluster.nodes[0];
        let set = |[user, password]: [&str; 2], rules: &[&str]| {
            let password = format!(">{password}");
            let answer = node.call(&[&["ACL", "SETUSER", user, "on", &password][..], rules].concat());
            assert!(answer.is_ok(), "{answer}");
        };
        set(OPERATOR, &["allkeys", "allchannels", "allcommands"]);
        set(APPLICATION, &rules_of_applications());
        let answer = node.call(&["ACL", "SETUSER", "default", "off"]);
        assert!(answer.is_ok(), "{answer}");
        for node in &cluster.nodes {
            node.log_in_as(OPERATOR[0], OPERATOR[1]);
        }
    }

    /// The login for the command of a client program, and the CA.
    pub(crate) fn tell(self, command: &mut Command) {
        if let Self::Tls(certificates) = self {
            command.env("NODES_CA", &certificates.ca);
        }
        if self.needs_login() {
            command.env("NODES_USER", APPLICATION[0]).env("NODES_PASSWORD", APPLICATION[1]);
        }
    }
}

/// The rules that the manual gives to applications, without user and password.
fn rules_of_applications() -> Vec<&'static str> {
    let lines = include_str!("../../docs/security/authentication.md").lines();
    let mut rules = lines.filter_map(|line| line.strip_prefix("    ACL SETUSER app on >PASSWORD "));
    rules.next().expect("the manual has rules for applications").split(' ').collect()
}
