//! The lines of a reply to INFO.

/// Iterates over the `name:value` pairs of an INFO reply.
pub fn info_fields(info: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    let lines = info.split(|byte| *byte == b'\n');
    let lines = lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    lines.filter_map(|line| std::str::from_utf8(line).ok()?.split_once(':'))
}
