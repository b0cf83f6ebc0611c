//! Which entry of `--peers` is this node, if no option gives its id.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::bail;
use cfgserver_io::net;
use cfgserver_model::{HostPort, NodeId};

use crate::Peers;

/// What the options and this host's name and addresses show, without DNS.
#[derive(Debug)]
pub(crate) enum OwnEntry {
    Known(NodeId),
    OneOf(Candidates),
}

/// The entries that may turn out to be this node, once DNS answers or the host has its address.
#[derive(Clone, Debug)]
pub(crate) struct Candidates {
    pub(crate) entries: BTreeMap<NodeId, HostPort>,
    listen: SocketAddr,
    /// The error if none does.
    pub(crate) mismatch: String,
}

#[derive(Debug)]
pub(crate) enum Lookup {
    Found(NodeId),
    /// DNS does not answer, or no entry has a route.
    NoNetwork(io::Error),
    /// No entry leads to this host, and DNS does not know some of them. A host may register its name late.
    UnknownName,
    /// The network works, and every entry leads to another host.
    Missing,
    Ambiguous,
}

impl OwnEntry {
    pub(crate) fn of_this_host(
        peers: &Peers,
        listen: SocketAddr,
        advertise: Option<&HostPort>,
    ) -> anyhow::Result<Self> {
        Self::find(peers, listen, advertise, &rustix::system::uname().nodename().to_string_lossy())
    }

    /// Goes by the advertised address, the listen address, the name of this host, and its addresses, in that order.
    fn find(peers: &Peers, listen: SocketAddr, advertise: Option<&HostPort>, host: &str) -> anyhow::Result<Self> {
        let may_be_own = |peer: &HostPort| match (advertise, peer.ip()) {
            (Some(advertise), _) => peer == advertise,
            (None, _) if peer.port != listen.port() => false,
            (None, Some(ip)) => ip == listen.ip() || listen.ip().is_unspecified(),
            (None, None) => true,
        };
        let mut entries = peers.addresses.clone();
        entries.retain(|_, peer| may_be_own(peer));
        let label = |name: &str| name.split('.').next().unwrap_or_default().to_ascii_lowercase();
        let rules: [&dyn Fn(&HostPort) -> bool; 3] = [
            &|peer| advertise.is_some() || peer.ip() == Some(listen.ip()),
            &|peer| peer.ip().is_none() && label(&peer.host) == label(host),
            &|peer| peer.ip().is_some_and(|ip| leads_here(listen, (ip, peer.port).into()).unwrap_or(false)),
        ];
        for is_own in rules {
            let matching: Vec<_> = entries.iter().filter(|(_, peer)| is_own(peer)).collect();
            if let [(id, _)] = matching[..] {
                return Ok(Self::Known(*id));
            }
        }
        let mismatch = format!(
            "cannot tell which of the peers ({peers}) is this node, on host {host} and listening on {listen}: \
             correct peers or listen, or set advertise or node-id"
        );
        if entries.is_empty() {
            bail!(mismatch);
        }
        Ok(Self::OneOf(Candidates { entries, listen, mismatch }))
    }
}

impl Candidates {
    /// Resolves the entries, and compares them with the present addresses of this host. Blocks while DNS does not answer.
    pub(crate) fn look_up(&self) -> Lookup {
        let mut own = Vec::new();
        let mut dns_error = None;
        let mut route_error = None;
        let mut has_route = false;
        let mut has_unknown_name = false;
        for (id, peer) in &self.entries {
            let addresses = match peer.to_string().to_socket_addrs() {
                Ok(addresses) => addresses,
                Err(error) if net::is_unknown_host(&error) => {
                    has_unknown_name = true;
                    continue;
                }
                Err(error) => {
                    dns_error = Some(error);
                    continue;
                }
            };
            for address in addresses {
                match leads_here(self.listen, address) {
                    Ok(true) => own.push(*id),
                    Ok(false) => has_route = true,
                    Err(error) => route_error = Some(error),
                }
            }
        }
        own.dedup();
        match (own.as_slice(), dns_error, route_error) {
            ([id], _, _) => Lookup::Found(*id),
            ([], Some(error), _) => Lookup::NoNetwork(error),
            ([], None, Some(error)) if !has_route => Lookup::NoNetwork(error),
            ([], None, _) if has_unknown_name => Lookup::UnknownName,
            ([], None, _) => Lookup::Missing,
            _ => Lookup::Ambiguous,
        }
    }
}

/// Whether a node that listens on `listen` is reached at `address`. Fails if this host has no route there.
fn leads_here(listen: SocketAddr, address: SocketAddr) -> io::Result<bool> {
    if listen.ip().is_unspecified() {
        return Ok(net::source_address(address)? == address.ip());
    }
    Ok(address.ip() == listen.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(peers: &str, listen: &str, advertise: Option<&str>) -> anyhow::Result<OwnEntry> {
        let advertise = advertise.map(|address| address.parse().unwrap());
        OwnEntry::find(&peers.parse().unwrap(), listen.parse().unwrap(), advertise.as_ref(), "Node-1")
    }

    #[test]
    fn a_node_finds_itself_among_peers_without_ids() {
        for (peers, listen, advertise, id) in [
            ("node-0.nodes,node-1.nodes,node-10.nodes", "0.0.0.0:26379", None, 2),
            ("10.0.0.1,10.0.0.2,10.0.0.3", "10.0.0.3:26379", None, 3),
            ("127.0.0.1:1,127.0.0.1:2", "0.0.0.0:2", None, 2),
            ("10.0.0.1:1,10.0.0.1:2", "0.0.0.0:26379", Some("10.0.0.1:1"), 1),
        ] {
            let found = find(peers, listen, advertise);
            assert!(matches!(found, Ok(OwnEntry::Known(own)) if own == id), "{peers}: {found:?}");
        }
    }

    #[test]
    fn options_that_no_network_can_make_right_are_refused() {
        for (listen, advertise) in
            [("127.0.0.1:26379", None), ("0.0.0.0:26380", None), ("0.0.0.0:26379", Some("10.0.0.3:26379"))]
        {
            assert!(find("10.0.0.1,10.0.0.2", listen, advertise).is_err(), "{listen}");
        }
    }

    #[test]
    fn a_name_is_resolved_only_by_the_lookup() {
        let Ok(OwnEntry::OneOf(candidates)) = find("localhost:1,localhost:2", "127.0.0.1:2", None) else {
            panic!("decided without DNS");
        };
        assert!(matches!(candidates.look_up(), Lookup::Found(2)));
    }
}
