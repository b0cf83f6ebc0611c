//! Tracks the group that a client looked up last, so that a removal right afterwards targets that
//! group and not a newer one with the same name.

use cfgserver_model::{DurationMs, GroupName, Instant, Revision};

/// Age at which a lookup no longer applies to the client's next request.
const RECENT_MS: DurationMs = 5_000;

/// A client's last lookup by name that found a group.
#[derive(Debug, Default)]
pub(super) struct LastLookup(Option<Lookup>);

#[derive(Debug)]
struct Lookup {
    name: GroupName,
    revision: Revision,
    at: Instant,
}

impl LastLookup {
    /// Records that the client looked up this group at `revision`.
    pub(super) fn note(&mut self, name: &GroupName, revision: Revision, at: Instant) {
        match &mut self.0 {
            Some(last) if last.name == *name => (last.revision, last.at) = (revision, at),
            last => {
                let name = name.clone();
                *last = Some(Lookup { name, revision, at });
            }
        }
    }

    /// Returns the revision of the last lookup, if it was recent and for this group.
    pub(super) fn revision(&self, name: &GroupName, now: Instant) -> Option<Revision> {
        let last = self.0.as_ref().filter(|last| last.name == *name)?;
        (now.since(last.at) < RECENT_MS).then_some(last.revision)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_name_counts_and_not_for_long() {
        let name = |text: &str| GroupName::new(text).unwrap();
        let mut last = LastLookup::default();
        assert_eq!(last.revision(&name("a"), Instant(0)), None);
        last.note(&name("a"), 3, Instant(0));
        last.note(&name("a"), 4, Instant(10));
        assert_eq!(last.revision(&name("a"), Instant(9 + RECENT_MS)), Some(4));
        assert_eq!(last.revision(&name("a"), Instant(10 + RECENT_MS)), None);
        last.note(&name("b"), 5, Instant(20));
        assert_eq!(last.revision(&name("a"), Instant(21)), None);
    }
}
