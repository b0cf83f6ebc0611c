//! The list of `--peers`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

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
}

impl FromStr for Peers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut addresses, has_ids) = (BTreeMap::new(), text.contains('='));
        for (position, entry) in (1..).zip(text.split(',').map(str::trim)) {
            let (id, address) = match entry.split_once('=') {
                Some((id, address)) => {
                    let number = id.parse::<NodeId>().ok().filter(|id| *id > 0);
                    (number.ok_or_else(|| format!("'{id}' is not a node id of 1 or more"))?, address)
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
