//! Replication streams for tests, from commands whose words are separated by spaces.

use bytes::BytesMut;
use cfgserver_model::resp::encode_request;

use crate::replication::{CommandReader, StreamCommand};

pub(super) fn stream(commands: &[&str]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    for command in commands {
        encode_request(&command.split(' ').collect::<Vec<_>>(), &mut bytes);
    }
    bytes.to_vec()
}

#[allow(clippy::unwrap_used)]
pub(super) fn commands(commands: &[&str]) -> Vec<StreamCommand> {
    let mut input = BytesMut::from(&stream(commands)[..]);
    let mut reader = CommandReader::new(0, None);
    std::iter::from_fn(|| reader.read(&mut input).unwrap()).collect()
}
