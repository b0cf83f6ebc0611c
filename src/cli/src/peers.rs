//! The list of `--peers`, and which of them this node is.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, ToSocketAddrs};
use std::str::FromStr;

use anyhow::bail;
use cfgserver_io::net;
use cfgserver_model::{HostPort, NodeId};

/// The nodes that bootstrap a cluster, with their addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers {
    pub addresses: BTreeMap<NodeId, HostPort>,
    /// Whether the ids were given. Otherwise they are positions in the list.
    pub has_ids: bool,
}

impl Peers {
    /// Maximum number of bootstrap nodes. More than five are rarely useful, so a longer list is
    /// probably a mistake.
    const COUNT_MAX: usize = 15;

    /// Finds the entry of a node without `--node-id`: by its advertised address, its listen address,
    /// the name of this host, or an address of this host, in that order.
    pub(super) fn own_id(
        &self,
        listen: SocketAddr,
        advertise: Option<&HostPort>,
        host: &str,
    ) -> anyhow::Result<NodeId> {
        let label = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
        let is_local = |address: SocketAddr| match listen.ip().is_unspecified() {
            true => net::source_address(address).is_ok_and(|source| source == address.ip()),
            false => address.ip() == listen.ip(),
        };
        let on_own_port = |peer: &HostPort| advertise.is_none() && peer.port == listen.port();
        let rules: [&dyn Fn(&HostPort) -> bool; 4] = [
            &|peer| Some(peer) == advertise,
            &|peer| on_own_port(peer) && peer.ip() == Some(listen.ip()),
            &|peer| on_own_port(peer) && peer.ip().is_none() && label(&peer.host) == label(host),
            &|peer| {
                on_own_port(peer)
                    && peer
                        .to_string()
                        .to_socket_addrs()
                        .is_ok_and(|mut found| found.any(is_local))
            },
        ];
        for is_own in rules {
            if let [(id, _)] = Vec::from_iter(self.addresses.iter().filter(|(_, peer)| is_own(peer)))[..] {
                return Ok(*id);
            }
        }
        bail!(
            "cannot tell which of the peers ({self}) is this node, on host {host} and listening on {listen}: \
             correct listen, or set advertise or node-id"
        )
    }
}

impl FromStr for Peers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut addresses, has_ids) = (BTreeMap::new(), text.contains('='));
        for (position, entry) in (1..).zip(text.split(',').map(str::trim)) {
            let (id, address) = match entry.split_once('=') {
                Some((id, address)) => {
                    let number = id.parse::<NodeId>().ok().filter(|id| *id > 0);
                    (
                        number.ok_or_else(|| format!("'{id}' is not a node id of 1 or more"))?,
                        address,
                    )
                }
                None if has_ids => return Err(format!("'{entry}' is not ID=HOST:PORT")),
                None => (position, entry),
            };
            let address = HostPort::parse_node(address).map_err(|fault| fault.to_string())?;
            if let Some((other, _)) = addresses.iter().find(|(_, known)| **known == address) {
                return Err(format!("nodes {other} and {id} have the same address {address}"));
            }
            if addresses.insert(id, address).is_some() {
                return Err(format!("node id {id} is given twice"));
            }
        }
        if addresses.len() > Self::COUNT_MAX {
            return Err(format!("more than {} nodes", Self::COUNT_MAX));
        }
        Ok(Self { addresses, has_ids })
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (id, address)) in self.addresses.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{id}={address}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_finds_itself_among_peers_without_ids() {
        let own = |peers: &str, listen: &str, advertise: Option<&str>| {
            let advertise = advertise.map(|address| address.parse().unwrap());
            let peers: Peers = peers.parse().unwrap();
            peers.own_id(listen.parse().unwrap(), advertise.as_ref(), "Node-1").ok()
        };
        assert_eq!(
            own("node-0.nodes,node-1.nodes,node-10.nodes", "0.0.0.0:26379", None),
            Some(2)
        );
        assert_eq!(own("10.0.0.1,10.0.0.2,10.0.0.3", "10.0.0.3:26379", None), Some(3));
        assert_eq!(own("127.0.0.1:1,127.0.0.1:2", "0.0.0.0:2", None), Some(2));
        assert_eq!(
            own("10.0.0.1:1,10.0.0.1:2", "0.0.0.0:26379", Some("10.0.0.1:1")),
            Some(1)
        );
        assert_eq!(own("10.0.0.1,10.0.0.2", "127.0.0.1:26379", None), None);
    }
}
