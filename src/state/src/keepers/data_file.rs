//! Parses the header of an RDB file or full resync payload, such as `REDIS0012` or `VALKEY080`.

/// Returns the `RDB_VERSION` in these first bytes, or `None` if they are not an RDB header.
pub fn rdb_version(first: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(first.get(..9)?).ok()?;
    let number = text.strip_prefix("REDIS").or_else(|| text.strip_prefix("VALKEY"))?;
    number.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_products_name_the_version_in_the_first_nine_bytes() {
        assert_eq!(rdb_version(b"REDIS0012\xfa\x09redis-ver"), Some(12));
        assert_eq!(rdb_version(b"VALKEY080\xfa"), Some(80));
        assert_eq!(rdb_version(b"REDIS001"), None);
        assert_eq!(rdb_version(b"+OK\r\n+OK\r\n"), None);
    }
}
