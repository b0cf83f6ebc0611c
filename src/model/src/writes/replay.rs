//! Rewrites replicated commands that Redis accepts only from its primary, so that a client can send
//! them.

use bytes::Bytes;

/// Returns the arguments with which a client repeats a replicated command, or `None` if the command
/// changed nothing and must not be repeated.
///
/// - Approximate trimming of a stream is replicated with the exact length that it has reached, but
///   keeps its `LIMIT`, which a client may combine only with `~`.
/// - `XADD` is replicated with the id of its entry, but keeps `IDMP` or `IDMPAUTO`, which a client
///   may combine only with `*`. The id stays, because later commands refer to it.
/// - An `XADD` that Redis has recognized as a retry is replicated with `*`. Repeating it would add
///   the entry a second time.
pub fn client_form(mut words: Vec<Bytes>) -> Option<Vec<Bytes>> {
    let is_stream_write = |name: &Bytes| name.eq_ignore_ascii_case(b"XADD") || name.eq_ignore_ascii_case(b"XTRIM");
    if !words.first().is_some_and(is_stream_write) {
        return Some(words);
    }
    let mut at = 2;
    while let Some(option) = words.get(at) {
        let refused_words = match option.to_ascii_uppercase().as_slice() {
            b"LIMIT" | b"IDMPAUTO" => 2,
            b"IDMP" => 3,
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => {
                at += 1;
                continue;
            }
            b"MAXLEN" | b"MINID" => {
                let has_operator = words.get(at + 1).is_some_and(|word| word == "=" || word == "~");
                at += 2 + usize::from(has_operator);
                continue;
            }
            b"*" => return None,
            _ => break,
        };
        words.drain(at..words.len().min(at + refused_words));
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &'static str) -> Vec<Bytes> {
        text.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn options_that_only_a_primary_may_send_are_removed() {
        for (replicated, sent) in [
            ("XADD s MAXLEN = 5 LIMIT 9 1-1 f v", "XADD s MAXLEN = 5 1-1 f v"),
            ("xadd s nomkstream limit 9 minid = 1-0 2-1 f v", "xadd s nomkstream minid = 1-0 2-1 f v"),
            ("XTRIM s MAXLEN = 5 LIMIT 9 ACKED", "XTRIM s MAXLEN = 5 ACKED"),
            ("XADD s IDMP shop * 1-1 f v", "XADD s 1-1 f v"),
            ("XADD s MAXLEN 5 idmpauto LIMIT 1-1 f v", "XADD s MAXLEN 5 1-1 f v"),
            ("XADD s IDMP shop 7 KEEPREF MAXLEN = 5 LIMIT 9 1-1 f v", "XADD s KEEPREF MAXLEN = 5 1-1 f v"),
        ] {
            assert_eq!(client_form(words(replicated)), Some(words(sent)), "{replicated}");
        }
    }

    #[test]
    fn keys_and_fields_are_no_options() {
        for command in [
            "XADD s MAXLEN = 5 1-1 LIMIT 9",
            "XADD s MAXLEN 5 1-1 IDMPAUTO *",
            "XADD LIMIT 1-1 LIMIT 9",
            "HSET k LIMIT 9",
        ] {
            assert_eq!(client_form(words(command)), Some(words(command)), "{command}");
        }
    }

    #[test]
    fn a_retry_that_added_no_entry_is_not_repeated() {
        assert_eq!(client_form(words("XADD s IDMP shop 7 * f v")), None);
        assert_eq!(client_form(words("XADD s MAXLEN ~ 5 IDMPAUTO shop * f v")), None);
    }
}
