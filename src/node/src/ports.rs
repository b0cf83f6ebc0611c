//! A node's listen addresses. They are bound before the node starts but listen only once it serves:
//! nodes that start together dial each other earlier, and a refused connection fails faster than a
//! timeout.

use std::io;
use std::net::SocketAddr;

use anyhow::Context;
use cfgserver_io::net::{self, BoundSocket, Listener};

use super::config::ServeConfig;

/// A node's sockets, bound but not yet listening.
pub struct Ports {
    pub(super) main: Port,
    pub(super) proxy: Option<Port>,
    pub(super) outside: Option<Port>,
    pub(super) tls: Option<Port>,
    /// `None` also while another program has the port: failovers do not need it.
    pub(super) http: Option<Port>,
}

/// A socket that is bound but not yet listening.
pub(super) struct Port {
    /// Error context that names the option and the address.
    name: String,
    bound: BoundSocket,
}

impl Ports {
    /// Binds all listen addresses, waiting for those not yet assigned to this host.
    pub async fn bind(config: &ServeConfig) -> anyhow::Result<Self> {
        let further = async |option: &str, address: Option<SocketAddr>| match address {
            Some(address) => Port::bind(option, address).await.map(Some),
            None => Ok(None),
        };
        Ok(Self {
            main: Port::bind("", config.listen).await?,
            proxy: further("proxy-listen: ", config.proxy_listen).await?,
            outside: further("outside-listen: ", config.outside_listen).await?,
            tls: further("tls-listen: ", config.tls.listen).await?,
            http: unless_taken(further("http-listen: ", config.http_listen).await)?.flatten(),
        })
    }
}

impl Port {
    async fn bind(option: &str, address: SocketAddr) -> anyhow::Result<Self> {
        let name = format!("{option}cannot listen on {address}");
        let bound = net::bind_when_assigned(address).await.with_context(|| name.clone())?;
        Ok(Self { name, bound })
    }

    pub(super) fn listen(self) -> anyhow::Result<Listener> {
        self.bound.listen().context(self.name)
    }
}

/// Turns the error that another program has the address into `None`.
pub(super) fn unless_taken<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    match result {
        Err(error) if error.downcast_ref().is_some_and(is_taken) => Ok(None),
        result => result.map(Some),
    }
}
