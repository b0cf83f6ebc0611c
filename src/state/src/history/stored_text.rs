//! Parses the parts of a [`ChangedValue`] that encode meaning in text. No other module parses them.

use cfgserver_model::{ShardNumber, Timestamp};

use super::{ChangedValue, ObjectKind};

const RESET: &str = "reset";
const PRIMARY_OF_SHARD: &str = "primary of shard ";
const FAILOVER: &str = " (failover)";
const UNTIL: &str = "until ";
/// Smallest number taken for a Unix time (in 2001). Smaller ones are a year, or part of an
/// operator's reason.
const UNIX_SECONDS_MIN: u64 = 1_000_000_000;

/// The kind of change that a [`ChangedValue`] records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The objects were added or removed.
    Object,
    /// `SENTINEL RESET`.
    Reset,
    /// The cluster moved a shard's primary as planned work.
    ShardMove(ShardNumber),
    /// A shard got another primary in any other way.
    ShardFailover(ShardNumber),
    /// An option got another value.
    Value,
}

/// A stored value with a Unix time in it: `off until 1773468000 "backup"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedValue<'a> {
    pub head: &'a str,
    pub until: Timestamp,
    pub tail: &'a str,
}

impl ChangeKind {
    /// Returns the stored [`option`](ChangedValue::option) for this kind; empty if it has no fixed
    /// one.
    pub(super) fn option(self) -> String {
        match self {
            Self::Object | Self::Value => String::new(),
            Self::Reset => RESET.to_owned(),
            Self::ShardMove(shard) => format!("{PRIMARY_OF_SHARD}{shard}"),
            Self::ShardFailover(shard) => format!("{PRIMARY_OF_SHARD}{shard}{FAILOVER}"),
        }
    }

    fn of_shard(option: &str) -> Option<Self> {
        let shard = option.strip_prefix(PRIMARY_OF_SHARD)?;
        match shard.strip_suffix(FAILOVER) {
            Some(shard) => shard.parse().ok().map(Self::ShardFailover),
            None => shard.parse().ok().map(Self::ShardMove),
        }
    }
}

impl ChangedValue {
    /// Decodes the stored option.
    pub fn change_kind(&self) -> ChangeKind {
        match (&*self.option, self.kind) {
            ("", _) => ChangeKind::Object,
            (RESET, _) => ChangeKind::Reset,
            (option, ObjectKind::RedisCluster) => ChangeKind::of_shard(option).unwrap_or(ChangeKind::Value),
            _ => ChangeKind::Value,
        }
    }
}

impl<'a> TimedValue<'a> {
    /// Decodes a stored value; `None` if it has no Unix time.
    pub fn parse(value: &'a str) -> Option<Self> {
        let (head, rest) = value.split_at(value.find(UNTIL)? + UNTIL.len());
        let digits = rest.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(rest.len());
        let (seconds, tail) = rest.split_at(digits);
        let seconds = seconds.parse::<u64>().ok().filter(|seconds| *seconds >= UNIX_SECONDS_MIN)?;
        let until = Timestamp(seconds.checked_mul(1_000)?);
        Some(Self { head, until, tail })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_stored_by_earlier_releases_have_their_kind() {
        let decoded = |kind, option: &str| {
            let value = ChangedValue { kind, option: option.into(), before: None, after: None, names: Vec::new() };
            value.change_kind()
        };
        for (object, option, kind) in [
            (ObjectKind::Pool, "", ChangeKind::Object),
            (ObjectKind::Group, "reset", ChangeKind::Reset),
            (ObjectKind::RedisCluster, "primary of shard 2", ChangeKind::ShardMove(2)),
            (ObjectKind::RedisCluster, "primary of shard 12 (failover)", ChangeKind::ShardFailover(12)),
        ] {
            assert_eq!(decoded(object, option), kind);
            assert_eq!(kind.option(), option);
        }
        assert_eq!(decoded(ObjectKind::RedisCluster, "nodes"), ChangeKind::Value);
    }
}
