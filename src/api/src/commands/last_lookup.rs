//! The group that a client looked up last: a removal right behind that means this group, not one that was monitored
//! under its name since.

use cfgserver_model::{Age, GroupName, Instant, Revision};

/// An older lookup says nothing about the next request of the client.
const RECENT_MS: Age = 5_000;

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
    /// Notes that the client got this group, as of this revision.
    pub(super) fn note(&mut self, name: &GroupName, revision: Revision, at: Instant) {
        match &mut self.0 {
            Some(last) if last.name == *name => (last.revision, last.at) = (revision, at),
            last => {
                let name = name.clone();
                *last = Some(Lookup { name, revision, at });
            }
        }
    }

    /// The revision at which the client has just looked this group up.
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
