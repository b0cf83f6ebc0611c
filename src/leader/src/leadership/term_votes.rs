//! The votes that the leader of one term has received.

use cfgserver_failover::detection::VoteTable;
use cfgserver_model::{DurationMs, Term};

/// A node's votes no longer count when it has not refreshed them for this long.
const VOTES_EXPIRE_MS: DurationMs = 1_500;

/// The votes that the leader of one term has received. A new term begins with none.
#[derive(Debug)]
pub struct TermVotes {
    term: Term,
    votes: VoteTable,
}

impl Default for TermVotes {
    fn default() -> Self {
        Self { term: 0, votes: VoteTable::new(VOTES_EXPIRE_MS) }
    }
}

impl TermVotes {
    /// Returns the vote table for `term`, dropping the votes of any other term.
    pub fn of(&mut self, term: Term) -> &mut VoteTable {
        if self.term != term {
            self.term = term;
            self.votes.clear();
        }
        &mut self.votes
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::Instant;
    use cfgserver_protocol::VoteReport;

    use super::*;

    #[test]
    fn a_new_term_begins_without_votes() {
        let mut votes = TermVotes::default();
        let report = VoteReport { sequence: 1, whole: true, votes: Vec::new() };
        let now = Instant(0);
        votes.of(1).receive(2, &report, now);
        assert!(votes.of(1).next_expiry(now).is_some());
        assert!(votes.of(2).next_expiry(now).is_none());
    }
}
