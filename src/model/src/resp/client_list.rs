//! The lines of CLIENT LIST: one connection each, as `key=value` words.

/// One line of a `CLIENT LIST` reply.
#[derive(Clone, Copy, Debug)]
pub struct ClientLine<'a>(pub &'a str);

impl<'a> ClientLine<'a> {
    /// Splits a `CLIENT LIST` reply into lines, skipping those that are not UTF-8.
    pub fn all(list: &'a [u8]) -> impl Iterator<Item = Self> {
        let lines = list.split(|byte| *byte == b'\n');
        lines.filter_map(|line| std::str::from_utf8(line).ok().map(Self))
    }

    /// Returns the value of `key`. Matches only at the start of a word, because a client's name may
    /// look like another field.
    pub fn field(self, key: &str) -> Option<&'a str> {
        let mut words = self.0.split(' ');
        words.find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_whatever_the_client_calls_itself() {
        let list = b"id=7 addr=1.2.3.4:5 laddr=1.2.3.4:26379 name=flags=P flags=t\n\xff\nid=8 name=\n";
        let lines: Vec<_> = ClientLine::all(list).collect();
        let fields = |key| lines.iter().map(|line| line.field(key)).collect::<Vec<_>>();
        assert_eq!(fields("addr"), [Some("1.2.3.4:5"), None, None]);
        assert_eq!(fields("flags"), [Some("t"), None, None]);
        assert_eq!(fields("name"), [Some("flags=P"), Some(""), None]);
    }
}
