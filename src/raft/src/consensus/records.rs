//! Record encoding: a format byte, then MessagePack with field names.
//!
//! This is the format on disk and between nodes. Golden files (`golden`) pin it, so that an
//! openraft upgrade that changes an encoding fails a test instead of a rolling restart.

use std::io;

use cfgserver_state::{decode_exact, encode_after};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::storage::{MetaKey, Store};

/// The only format so far.
const FORMAT: u8 = 1;

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_after(&[FORMAT], value)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    match bytes.split_first() {
        Some((&FORMAT, body)) => decode_exact(body).map_err(invalid),
        Some((format, _)) => Err(invalid(format!("unknown record format {format}"))),
        None => Err(invalid("empty record".to_owned())),
    }
}

/// Decodes an optional record.
pub(crate) fn decode_some<T: DeserializeOwned>(bytes: Option<Vec<u8>>) -> io::Result<Option<T>> {
    bytes.as_deref().map(decode).transpose()
}

/// Stores a record. The future resolves when it is durable.
pub(crate) fn put_durable(
    store: &dyn Store,
    key: MetaKey,
    record: Vec<u8>,
) -> io::Result<impl Future<Output = io::Result<()>> + use<>> {
    let (done, durable) = oneshot::channel();
    store.put_durable(key, record, Box::new(move |result| _ = done.send(result)))?;
    Ok(async { durable.await.map_err(|_| io::Error::other("the store went away"))? })
}

fn invalid(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn another_format_is_refused() {
        let error = decode::<u64>(&[9, 1]).unwrap_err();
        assert_eq!(error.to_string(), "unknown record format 9");
        assert_eq!(decode::<u64>(&[]).unwrap_err().to_string(), "empty record");
    }

    #[test]
    fn a_record_ends_with_its_value() {
        assert_eq!(decode::<u64>(&[1, 7]).unwrap(), 7);
        let error = decode::<u64>(&[1, 7, 7]).unwrap_err();
        assert_eq!(error.to_string(), "it goes on behind its end");
    }
}
