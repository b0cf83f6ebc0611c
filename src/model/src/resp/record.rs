//! A string map that is RESP-encoded as it is built. The list of a thousand groups has 45,000
//! fields and is built ten times a second, so fields are written as bytes without intermediate
//! values.

use std::fmt;
use std::net::IpAddr;

use bytes::BytesMut;

use super::encode::{put_bulk, put_ip, put_number};

/// Field names and values, already encoded as bulk strings, in insertion order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedMap {
    fields: usize,
    encoded: BytesMut,
}

/// A type that can be encoded as the value of a field.
pub trait BulkValue {
    /// Appends the value as a bulk string.
    fn put(&self, out: &mut BytesMut);
}

impl EncodedMap {
    /// An empty record with room for `bytes` bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { fields: 0, encoded: BytesMut::with_capacity(bytes) }
    }

    pub fn put(&mut self, name: &'static str, value: impl BulkValue) {
        self.fields += 1;
        put_bulk(name.as_bytes(), &mut self.encoded);
        value.put(&mut self.encoded);
    }

    pub(super) fn len(&self) -> usize {
        self.fields
    }

    /// The encoded fields without a header.
    pub(super) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// The names and values, decoded.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || Some((take_bulk(&mut rest)?, take_bulk(&mut rest)?)))
    }
}

/// Takes the next bulk string out of encoded fields.
fn take_bulk<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let line = rest.iter().position(|byte| *byte == b'\r')?;
    let length: usize = std::str::from_utf8(rest.get(1..line)?).ok()?.parse().ok()?;
    let start = line + 2;
    let text = rest.get(start..start + length)?;
    *rest = rest.get(start + length + 2..)?;
    Some(text)
}

impl<T: BulkValue + ?Sized> BulkValue for &T {
    fn put(&self, out: &mut BytesMut) {
        (**self).put(out);
    }
}

impl BulkValue for str {
    fn put(&self, out: &mut BytesMut) {
        put_bulk(self.as_bytes(), out);
    }
}

impl BulkValue for String {
    fn put(&self, out: &mut BytesMut) {
        self.as_str().put(out);
    }
}

impl BulkValue for IpAddr {
    fn put(&self, out: &mut BytesMut) {
        put_ip(*self, out);
    }
}

/// Other values, by `format_args!`.
impl BulkValue for fmt::Arguments<'_> {
    fn put(&self, out: &mut BytesMut) {
        match self.as_str() {
            Some(text) => text.put(out),
            None => self.to_string().put(out),
        }
    }
}

macro_rules! numbers {
    ($($number:ty),*) => {
        $(impl BulkValue for $number {
            fn put(&self, out: &mut BytesMut) {
                match u64::try_from(*self) {
                    Ok(number) => put_number(number, out),
                    Err(_) => self.to_string().put(out),
                }
            }
        })*
    };
}

numbers!(i32, i64, u8, u16, u32, u64, usize);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Protocol, Reply, encode};

    #[test]
    fn a_record_is_a_map_of_bulk_strings() {
        let mut record = EncodedMap::default();
        record.put("name", "a\r\nb");
        record.put("ip", IpAddr::from([10, 0, 0, 1]));
        record.put("least", i64::MIN);
        record.put("most", u64::MAX);
        record.put("none", 0);
        record.put("place", format_args!("{}:{}", "h", 1));
        let pairs = [
            ("name", "a\r\nb"),
            ("ip", "10.0.0.1"),
            ("least", "-9223372036854775808"),
            ("most", "18446744073709551615"),
            ("none", "0"),
            ("place", "h:1"),
        ];
        let map = Reply::Map(pairs.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).into());
        let fields: Vec<_> = record.fields().collect();
        assert_eq!(fields, pairs.map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let bytes = |reply: &Reply| {
                let mut out = BytesMut::new();
                encode(reply, protocol, &mut out);
                out
            };
            assert_eq!(bytes(&Reply::Record(record.clone())), bytes(&map));
        }
    }
}
