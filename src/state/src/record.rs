//! The storage format of the state: record keys, and values encoded as MessagePack.

use std::net::IpAddr;

use cfgserver_model::access::UserName;
use cfgserver_model::pools::PoolName;
use cfgserver_model::{GroupId, RedisClusterName, Revision};
use serde::Deserialize;

use crate::decode_exact;

/// One stored key-value record of the state. A value of `None` deletes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateRecord {
    pub key: Vec<u8>,
    /// MessagePack with field names.
    pub value: Option<Vec<u8>>,
}

/// Identifies a record of the state, and defines its key on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecordKey {
    /// `h`
    Header,
    /// `g` and eight big-endian bytes.
    Group(GroupId),
    /// `u` and the name.
    User(UserName),
    /// `p` and the name.
    Pool(PoolName),
    /// `a` and eight big-endian bytes.
    Applied(GroupId),
    /// `d` and the bytes of the IP address.
    Drain(IpAddr),
    /// `m` and eight big-endian bytes.
    Membership(GroupId),
    /// `c` and the name.
    RedisCluster(RedisClusterName),
    /// `y` and eight big-endian bytes.
    History(Revision),
    /// `r`
    Rollout,
}

impl RecordKey {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Header => b"h".to_vec(),
            Self::Group(id) => [b"g".as_slice(), &id.0.to_be_bytes()].concat(),
            Self::User(name) => [b"u", name.as_str().as_bytes()].concat(),
            Self::Pool(name) => [b"p", name.as_str().as_bytes()].concat(),
            Self::Applied(id) => [b"a".as_slice(), &id.0.to_be_bytes()].concat(),
            Self::Membership(id) => [b"m".as_slice(), &id.0.to_be_bytes()].concat(),
            Self::Drain(IpAddr::V4(host)) => [b"d".as_slice(), &host.octets()].concat(),
            Self::Drain(IpAddr::V6(host)) => [b"d".as_slice(), &host.octets()].concat(),
            Self::History(revision) => [b"y".as_slice(), &revision.to_be_bytes()].concat(),
            Self::RedisCluster(name) => [b"c", name.as_str().as_bytes()].concat(),
            Self::Rollout => b"r".to_vec(),
        }
    }

    pub(super) fn parse(key: &[u8]) -> Option<Self> {
        let number = |bytes: &[u8]| Some(u64::from_be_bytes(bytes.try_into().ok()?));
        let group = |id: &[u8]| number(id).map(GroupId);
        match key {
            b"h" => Some(Self::Header),
            b"r" => Some(Self::Rollout),
            [b'g', id @ ..] => group(id).map(Self::Group),
            [b'p', name @ ..] => PoolName::new(name).ok().map(Self::Pool),
            [b'c', name @ ..] => RedisClusterName::new(name).ok().map(Self::RedisCluster),
            [b'a', id @ ..] => group(id).map(Self::Applied),
            [b'm', id @ ..] => group(id).map(Self::Membership),
            [b'd', host @ ..] => address(host).map(Self::Drain),
            [b'y', revision @ ..] => number(revision).map(Self::History),
            [b'u', name @ ..] => UserName::new(name).ok().map(Self::User),
            _ => None,
        }
    }
}

/// An IP address from its four or sixteen bytes.
fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The reason why stored records do not form a valid state.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// A key of an unknown shape.
    #[error("unknown state record key '{}'", .0.escape_ascii())]
    Key(Vec<u8>),
    /// The records are inconsistent with each other.
    #[error("state records contradict each other: {0}")]
    Contradiction(String),
    /// A value that does not decode.
    #[error("state record '{}' does not decode: {reason}", .key.escape_ascii())]
    Value {
        key: Vec<u8>,
        /// The decoder's error.
        reason: String,
    },
}

pub(super) fn decode<T: for<'de> Deserialize<'de>>(key: &[u8], value: &[u8]) -> Result<T, RecordError> {
    decode_exact(value).map_err(|reason| RecordError::Value { key: key.to_vec(), reason })
}
