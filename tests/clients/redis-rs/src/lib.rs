//! A handle of redis-rs as an application would have it, and what it prints of its fate.

use std::thread::sleep;
use std::time::Duration;

use redis::sentinel::{SentinelClient, SentinelClientBuilder, SentinelServerType};
use redis::{Connection, ConnectionAddr, InfoDict, RedisResult, TlsCertificates};

const PAUSE: Duration = Duration::from_millis(20);
const LOOK: Duration = Duration::from_millis(200);

/// A handle as an application would have it.
pub struct Handle {
    client: SentinelClient,
    connection: Option<Connection>,
}

impl Handle {
    /// A client for the primary or a replica of a group, which asks the nodes at these ports of 127.0.0.1. The environment
    /// has the login on the nodes, and the CA of their certificates, if there are any.
    pub fn new(group: &str, ports: &[String], kind: SentinelServerType) -> Self {
        let ca = std::env::var("NODES_CA").ok().map(|file| std::fs::read(file).expect("a CA file"));
        let nodes = ports.iter().map(|port| {
            let (host, port) = ("127.0.0.1".to_owned(), port.parse().expect("a port"));
            match ca {
                None => ConnectionAddr::Tcp(host, port),
                Some(_) => ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None },
            }
        });
        let mut builder = SentinelClientBuilder::new(nodes, group, kind).expect("addresses");
        if let (Ok(user), Ok(password)) = (std::env::var("NODES_USER"), std::env::var("NODES_PASSWORD")) {
            builder = builder.set_client_to_sentinel_username(user).set_client_to_sentinel_password(password);
        }
        if ca.is_some() {
            let certificates = TlsCertificates { client_tls: None, root_cert: ca };
            builder = builder.set_client_to_sentinel_certificates(certificates);
        }
        Self { client: builder.build().expect("a client"), connection: None }
    }

    fn run<T>(&mut self, act: impl FnOnce(&mut Connection) -> RedisResult<T>) -> RedisResult<T> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.client.get_connection()?,
        };
        let answer = act(&mut connection)?;
        self.connection = Some(connection);
        Ok(answer)
    }

    /// Prints again and again which instance it is connected to.
    pub fn look(&mut self, role: &str) {
        loop {
            let info = self.run(|connection| redis::cmd("INFO").arg("server").query::<InfoDict>(connection));
            match info {
                Ok(info) => println!(r#"{{"{role}": {}}}"#, info.get::<u16>("tcp_port").unwrap_or(0)),
                Err(error) => println!(r#"{{"trouble": {:?}}}"#, format!("{role}: {error}")),
            }
            sleep(LOOK);
        }
    }

    /// Writes one number after another with `store`, and prints which were acknowledged.
    pub fn write(&mut self, store: impl Fn(&mut Connection, u64) -> RedisResult<()>) {
        for value in 1.. {
            match self.run(|connection| store(connection, value)) {
                Ok(()) => println!(r#"{{"wrote": {value}}}"#),
                Err(error) => println!(r#"{{"failed": {value}, "why": {:?}}}"#, error.to_string()),
            }
            sleep(PAUSE);
        }
    }
}
