//! Finds the commands in a part of a replication stream that ends with a command, but may begin
//! anywhere, as a backlog does.
//!
//! A value can contain bytes that look like commands. So a position counts as the start of a
//! command only if reading from it arrives exactly at the end of the part. That rules out every
//! value except one whose own end is also the end of the command that it imitates.

use std::ops::Range;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";
/// Maximum length of a line such as `$512`, with its line end.
const HEADER_BYTES_MAX: usize = 16;

/// Returns the index of the first whole command, or the length of `bytes` if there is none.
pub(super) fn first_command(bytes: &[u8]) -> usize {
    Candidates::find(bytes).first_command()
}

/// Returns the index of the first whole command that is not the rest of a transaction, or the length
/// of `bytes` if there is none.
pub(super) fn first_whole_write(bytes: &[u8]) -> usize {
    let candidates = Candidates::find(bytes);
    let first = candidates.first_command();
    let mut start = first;
    while start < bytes.len() {
        let end = candidates.end_of(start);
        if bytes[start..end].eq_ignore_ascii_case(MULTI) {
            break;
        }
        if bytes[start..end].eq_ignore_ascii_case(EXEC) {
            return end;
        }
        start = end;
    }
    first
}

/// The ranges that look like a command, and are followed by such ranges up to the end.
struct Candidates {
    /// Sorted by their start, the last one first.
    ranges: Vec<Range<usize>>,
    length: usize,
}

impl Candidates {
    fn find(bytes: &[u8]) -> Self {
        let mut found = Self { ranges: Vec::new(), length: bytes.len() };
        // Without a limit, arguments that look like the starts of long commands would take quadratic time.
        let mut headers_left = bytes.len();
        for start in (0..bytes.len()).rev() {
            if bytes[start] == b'*'
                && (start == 0 || bytes[start - 1] == b'\n')
                && let Some(end) = command_end(bytes, start, &mut headers_left)
                && (end == bytes.len() || found.starting_at(end).is_some())
            {
                found.ranges.push(start..end);
            }
        }
        if headers_left == 0 {
            found.ranges.clear();
        }
        found
    }

    fn starting_at(&self, start: usize) -> Option<&Range<usize>> {
        let index = self.ranges.binary_search_by(|range| start.cmp(&range.start)).ok()?;
        self.ranges.get(index)
    }

    fn end_of(&self, start: usize) -> usize {
        self.starting_at(start).map_or(self.length, |range| range.end)
    }

    /// Returns the start of the first candidate, unless a candidate begins inside another. Values then
    /// pass for commands, and all that precedes those two may be a value too. In that case, returns
    /// the position from which both readings agree.
    fn first_command(&self) -> usize {
        let overlap = self.ranges.windows(2).rev().find(|pair| pair[0].start < pair[1].end);
        let Some([inner, outer]) = overlap else {
            return self.ranges.last().map_or(self.length, |first| first.start);
        };
        let mut one = inner.end;
        let mut other = outer.end;
        while one != other {
            if one < other {
                one = self.end_of(one);
            } else {
                other = self.end_of(other);
            }
        }
        one
    }
}

/// Returns the end of the command that begins at `start`, if the bytes have that form.
fn command_end(bytes: &[u8], start: usize, headers_left: &mut usize) -> Option<usize> {
    let (words, mut at) = header(bytes, start, b'*')?;
    for _ in 0..words {
        *headers_left = headers_left.checked_sub(1)?;
        let (length, word) = header(bytes, at, b'$')?;
        let end = word.checked_add(length)?;
        if !bytes.get(end..)?.starts_with(b"\r\n") {
            return None;
        }
        at = end + 2;
    }
    (words > 0).then_some(at)
}

/// Reads a line such as `*3` or `$512`. Returns its number, and the index after its line end.
fn header(bytes: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let rest = bytes.get(at..)?.strip_prefix(&[kind])?;
    let digits = rest.windows(2).take(HEADER_BYTES_MAX).position(|pair| pair == b"\r\n")?;
    let number = std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()?;
    Some((number, at + 1 + digits + 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::testing::stream;

    /// Cuts the stream at each byte of its first command, and expects the whole writes to be `rest`.
    #[track_caller]
    fn assert_rest(commands: &[&str], rest: &[&str]) {
        let bytes = stream(commands);
        for cut in 1..stream(&commands[..1]).len() {
            let part = &bytes[cut..];
            assert_eq!(part[first_whole_write(part)..], stream(rest), "cut at {cut}");
        }
    }

    #[test]
    fn a_command_that_is_cut_is_left_out() {
        assert_rest(&["SET a 1", "INCR b", "PING"], &["INCR b", "PING"]);
        assert_rest(&["SET a 1"], &[]);
        assert_eq!(first_whole_write(&stream(&["SET a 1"])), 0);
        assert_eq!(first_whole_write(b""), 0);
    }

    #[test]
    fn a_transaction_that_is_cut_is_left_out() {
        let rest = ["INCR c", "MULTI", "INCR d", "EXEC"];
        assert_rest(&[&["MULTI", "DECR a", "INCR b", "exec"], &rest[..]].concat(), &rest);
        assert_rest(&[&["SET a 1"], &rest[..]].concat(), &rest);
    }

    #[test]
    fn commands_inside_a_value_are_no_commands() {
        let value = "\r\n*1\r\n$8\r\nFLUSHALL\r\n".repeat(2) + "*1\r\n$8\r\nFLUSHALL\r\n";
        let set = format!("SET a {value}");
        assert_rest(&[&set, "INCR b", &set], &["INCR b", &set]);
        let unfinished = "SET a \r\n*2\r\n$3\r\nDEL\r\n$900\r\n";
        assert_rest(&[unfinished, "INCR b"], &["INCR b"]);
    }

    #[test]
    fn nothing_is_trusted_before_a_value_that_passes_for_a_command() {
        let set = "SET a \r\n*1\r\n$8\r\nFLUSHALL\r\n*1\r\n$8\r\nFLUSHALL";
        assert_rest(&[set, "INCR b", set, "INCR c", set], &["INCR c", set]);
        // This value passes for a command whose last argument is the whole next command.
        let length = stream(&["INCR b"]).len();
        let swallowing = format!("SET a \r\n*2\r\n$3\r\nDEL\r\n${length}\r\n");
        let bytes = stream(&[&swallowing, "INCR b", "INCR c"]);
        assert_eq!(bytes[1..][first_whole_write(&bytes[1..])..], stream(&["INCR c"]));
    }

    #[test]
    fn the_search_gives_up_before_it_takes_quadratic_time() {
        let bytes = stream(&[&format!("RPUSH list{}", " *99999".repeat(1_000)), "INCR b"]);
        assert_eq!(first_whole_write(&bytes), bytes.len());
    }
}
