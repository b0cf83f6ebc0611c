//! Compact storage of INFO replies, which `SENTINEL INFO-CACHE` must return byte for byte.
//!
//! Four fifths of a reply are field names, and instances with the same version and role have the
//! same ones, mostly with the same values. So a reply is stored as a shared layout, plus the values
//! that differ from those of the first reply with that layout.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum stored size of an INFO reply. Redis sends about 5 KB.
const BYTES_MAX: usize = 16 << 10;

/// The text of an INFO reply, truncated to 16 KiB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedInfo {
    /// The first reply that had the same fields.
    sample: Arc<[u8]>,
    /// One line per field: empty if the value is that of the sample, otherwise a colon and the value.
    values: Arc<[u8]>,
}

impl CachedInfo {
    /// Stores a reply that shares its layout with no other.
    pub fn new(text: &[u8]) -> Self {
        InfoLayouts::default().store(text)
    }

    /// Returns the reply as it was received.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.sample.len() + self.values.len());
        let mut values = self.values.split(|byte| *byte == b'\n');
        for line in lines(&self.sample) {
            match split_field(line) {
                Some([name, usual, end]) => {
                    let own = values.next().and_then(|value| value.strip_prefix(b":"));
                    for part in [name, own.unwrap_or(usual), end] {
                        text.extend_from_slice(part);
                    }
                }
                None => text.extend_from_slice(line),
            }
        }
        text
    }
}

/// The layouts of the stored replies. Unused ones are dropped whenever their number has doubled.
#[derive(Debug, Default)]
pub struct InfoLayouts {
    /// The sample of each layout, which is a reply without the values of its fields.
    known: BTreeMap<Box<[u8]>, Arc<[u8]>>,
    /// Number of layouts that were in use at the last cleanup.
    in_use: usize,
}

impl InfoLayouts {
    /// Stores a reply, and shares its layout with the others that have the same.
    pub fn store(&mut self, text: &[u8]) -> CachedInfo {
        let text = &text[..text.len().min(BYTES_MAX)];
        let (mut layout, mut own) = (Vec::with_capacity(text.len()), Vec::new());
        for line in lines(text) {
            match split_field(line) {
                Some([name, value, end]) => {
                    layout.extend_from_slice(name);
                    layout.extend_from_slice(end);
                    own.push(value);
                }
                None => layout.extend_from_slice(line),
            }
        }
        let sample = self.sample(&layout, text);
        let mut values = Vec::with_capacity(text.len() / 4);
        for (own, [_, usual, _]) in own.into_iter().zip(lines(&sample).filter_map(split_field)) {
            if own != usual {
                values.push(b':');
                values.extend_from_slice(own);
            }
            values.push(b'\n');
        }
        CachedInfo { sample, values: values.into() }
    }

    /// Returns the sample of a layout. `text` becomes that of a new one.
    fn sample(&mut self, layout: &[u8], text: &[u8]) -> Arc<[u8]> {
        if let Some(known) = self.known.get(layout) {
            return known.clone();
        }
        if self.known.len() > 2 * self.in_use {
            self.known.retain(|_, sample| Arc::strong_count(sample) > 1);
            self.in_use = self.known.len();
        }
        let sample: Arc<[u8]> = text.into();
        self.known.insert(layout.into(), sample.clone());
        sample
    }
}

fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'\n')
}

/// Splits a line into the name with its colon, the value, and the line end.
fn split_field(line: &[u8]) -> Option<[&[u8]; 3]> {
    let (name, rest) = line.split_at(line.iter().position(|byte| *byte == b':')? + 1);
    let value = rest.strip_suffix(b"\r\n").or(rest.strip_suffix(b"\n")).unwrap_or(rest);
    Some([name, value, &rest[value.len()..]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_text_is_returned_unchanged() {
        let (alphabet, mut layouts) = (*b"a:\r\n", InfoLayouts::default());
        // Keep the stored replies alive, so that later texts share their layouts.
        let mut stored = Vec::new();
        for length in 0..=7 {
            for number in 0..1_usize << (2 * length) {
                let text: Vec<u8> = (0..length).map(|at| alphabet[(number >> (2 * at)) & 3]).collect();
                stored.push(layouts.store(&text));
                assert_eq!(stored.last().unwrap().to_bytes(), text);
            }
        }
    }

    #[test]
    fn a_long_reply_is_truncated() {
        let text = b"name:value\r\n".repeat(2_000);
        assert_eq!(CachedInfo::new(&text).to_bytes(), text[..BYTES_MAX]);
    }

    #[test]
    fn replies_with_the_same_fields_keep_only_the_values_that_differ() {
        let mut layouts = InfoLayouts::default();
        let first = layouts.store(b"# Server\r\nrun_id:a\r\nos:Linux\r\nconfig_file:/a:b\r\n");
        let second = layouts.store(b"# Server\r\nrun_id:b\r\nos:Linux\r\nconfig_file:\r\n");
        assert!(Arc::ptr_eq(&first.sample, &second.sample));
        assert_eq!(*second.values, *b":b\n\n:\n");
    }

    #[test]
    fn unused_layouts_are_dropped() {
        let mut layouts = InfoLayouts::default();
        let kept = layouts.store(b"role:master\r\n");
        for number in 0..100 {
            layouts.store(format!("errorstat_{number}:count=1\r\n").as_bytes());
        }
        assert!(layouts.known.len() <= 3, "{}", layouts.known.len());
        assert!(Arc::ptr_eq(&layouts.store(b"role:slave\r\n").sample, &kept.sample));
    }
}
