//! Rewrites replicated commands that Redis accepts only from its primary, so that a client can send
//! them.

use bytes::Bytes;

/// Returns the arguments with which a client repeats a replicated command, or `None` if it can send
/// them as they are.
///
/// Approximate trimming of a stream is replicated with the exact length that it has reached, but
/// keeps its `LIMIT`, which a client may combine only with `~`.
pub fn client_form(words: &[Bytes]) -> Option<Vec<Bytes>> {
    let is = |at: usize, names: &[&str]| {
        let word = words.get(at);
        word.is_some_and(|word| names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
    };
    if !is(0, &["XADD", "XTRIM"]) {
        return None;
    }
    let mut at = 2;
    while !is(at, &["LIMIT"]) {
        at += match words.get(at)?.to_ascii_uppercase().as_slice() {
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            b"IDMPAUTO" => 2,
            b"IDMP" => 3,
            b"MAXLEN" | b"MINID" if is(at + 1, &["="]) => 3,
            _ => return None,
        };
    }
    Some([&words[..at], words.get(at + 2..)?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_on_exact_trimming_is_removed() {
        let words = |text: &'static str| Vec::from_iter(text.split(' ').map(Bytes::from));
        for (replicated, sent) in [
            ("XADD s MAXLEN = 5 LIMIT 9 1-1 f v", Some("XADD s MAXLEN = 5 1-1 f v")),
            ("xadd s nomkstream limit 9 minid = 1-0 2-1 f v", Some("xadd s nomkstream minid = 1-0 2-1 f v")),
            ("XTRIM s MAXLEN = 5 LIMIT 9 ACKED", Some("XTRIM s MAXLEN = 5 ACKED")),
            ("XADD s MAXLEN = 5 1-1 LIMIT 9", None),
            ("XADD s MAXLEN 5 1-1 LIMIT 9", None),
            ("XADD LIMIT 1-1 LIMIT 9", None),
            ("HSET k LIMIT 9", None),
        ] {
            assert_eq!(client_form(&words(replicated)), sent.map(words), "{replicated}");
        }
    }
}
