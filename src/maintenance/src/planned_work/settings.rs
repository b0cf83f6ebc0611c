//! The Redis settings that determine the impact of rebooting an instance.

use std::collections::BTreeMap;

use cfgserver_model::replies::setting_value;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Group, InstanceUsers, Instant};

use super::plan::DrainBlockerKind;

/// The settings read from an instance before its host is drained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceSettings {
    /// `save` is set: a snapshot is written at shutdown.
    pub saves: bool,
    /// `appendonly yes`
    pub appends: bool,
    /// `min-replicas-to-write`; 0 as well if `min-replicas-max-lag` is 0, which switches it off.
    pub min_replicas_to_write: u64,
    /// `repl-backlog-size`
    pub backlog_bytes: u64,
    /// `repl-backlog-ttl`; 0 means that the backlog is never freed.
    pub backlog_ttl_s: u64,
    /// `master_repl_offset`, and when it was read.
    pub offset: Option<(u64, Instant)>,
    /// The instance's ACL users; `None` if the nodes may not read them.
    pub logins: Option<InstanceUsers>,
}

impl InstanceSettings {
    /// Returns the settings of a group's successors, except those of `next`.
    pub(super) fn of_other_successors<'a>(
        group: &Group,
        next: Address,
        all: &'a BTreeMap<Address, Self>,
    ) -> Vec<&'a Self> {
        group.successors().filter(|other| *other != next).filter_map(|other| all.get(&other)).collect()
    }

    /// Returns a blocker if some of `primary`'s users could not authenticate here, or if this
    /// instance would let anyone in. `None` also if the nodes may not read the users. `others` are the further successors.
    pub fn lacks_users(&self, primary: &Self, others: &[&Self]) -> Option<String> {
        let (own, wanted) = self.logins.as_ref().zip(primary.logins.as_ref())?;
        let is_open = own.allows_unauthenticated() && !wanted.allows_unauthenticated();
        let all: Vec<_> = others.iter().filter_map(|other| other.logins.as_ref()).chain([own, wanted]).collect();
        let users =
            own.locked_out(wanted, &all).into_iter().filter(|user| !is_open || *user != InstanceUsers::DEFAULT_USER);
        let users = users.collect::<Vec<_>>().join(", ");
        let open = is_open.then(|| "requires no authentication, but the primary does".to_owned());
        let lacks = (!users.is_empty())
            .then(|| format!("lacks users of the primary, or has different passwords for them: {users}"));
        let faults: Vec<String> = open.into_iter().chain(lacks).collect();
        (!faults.is_empty()).then(|| faults.join("; "))
    }

    /// Returns the number of replicas that the instance needs as this group's primary, however many it has.
    pub fn fixed_minimum(&self, group: &Group) -> u64 {
        if group.manages_minimum() { 0 } else { self.min_replicas_to_write }
    }

    /// Returns why the instance would refuse writes or clients as a primary that needs `minimum` replicas. `copies` is the
    /// number of healthy instances, including this one.
    pub(super) fn promotion_blockers(
        &self,
        minimum: u64,
        primary: Option<&Self>,
        others: &[&Self],
        copies: u64,
    ) -> Vec<(DrainBlockerKind, String)> {
        let left = copies.saturating_sub(1);
        let too_few =
            (minimum >= copies).then(|| format!("has min-replicas-to-write {minimum}, but only {left} would be left"));
        let too_few = too_few.map(|why| (DrainBlockerKind::MinReplicas, why));
        let users = primary.and_then(|primary| self.lacks_users(primary, others));
        too_few.into_iter().chain(users.map(|why| (DrainBlockerKind::MissingUsers, why))).collect()
    }

    /// The settings to read, under the names that every Redis version accepts.
    pub const NAMES: [&'static str; 6] =
        ["save", "appendonly", "min-slaves-to-write", "min-slaves-max-lag", "repl-backlog-size", "repl-backlog-ttl"];

    /// Parses the replies to `CONFIG GET` for each of [`Self::NAMES`], to INFO and to `ACL LIST`.
    /// `None` if a setting is missing or was refused.
    pub fn read(replies: &[Reply], now: Instant) -> Option<Self> {
        let [save, appends, replicas, lag, backlog, ttl, info, users] = replies else {
            return None;
        };
        let number = |reply| setting_value(reply)?.parse::<u64>().ok();
        let offset = match info {
            Reply::Bulk(info) => info_field(info, "master_repl_offset").and_then(|offset| offset.parse().ok()),
            _ => None,
        };
        Some(Self {
            saves: !setting_value(save)?.is_empty(),
            appends: setting_value(appends)? == "yes",
            min_replicas_to_write: if number(lag)? == 0 { 0 } else { number(replicas)? },
            backlog_bytes: number(backlog)?,
            backlog_ttl_s: number(ttl)?,
            offset: offset.map(|offset| (offset, now)),
            logins: match users {
                Reply::Array(lines) => Some(InstanceUsers::parse(lines.iter().filter_map(Reply::as_text))),
                _ => None,
            },
        })
    }
}

/// Extracts a field from an INFO reply.
pub(super) fn info_field<'a>(info: &'a [u8], name: &str) -> Option<&'a str> {
    let mut lines = info.split(|byte| *byte == b'\n').filter_map(|line| std::str::from_utf8(line).ok());
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.map(|value| value.trim_end_matches('\r'))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn pair(name: &str, value: &str) -> Reply {
        Reply::Array(vec![Reply::bulk(name), Reply::bulk(value)])
    }

    #[test]
    fn settings_are_read_from_replies_and_a_refusal_is_none() {
        let mut replies = vec![
            pair("save", "3600 1"),
            pair("appendonly", "no"),
            pair("min-slaves-to-write", "1"),
            pair("min-slaves-max-lag", "10"),
            pair("repl-backlog-size", "1048576"),
            pair("repl-backlog-ttl", "3600"),
            Reply::bulk("# Replication\r\nrole:master\r\nmaster_repl_offset:77\r\n"),
            Reply::error("ERR unknown command"),
        ];
        let settings = InstanceSettings::read(&replies, Instant(5)).unwrap();
        assert!(settings.saves && !settings.appends);
        assert_eq!((settings.min_replicas_to_write, settings.backlog_bytes), (1, 1 << 20));
        assert_eq!(settings.offset, Some((77, Instant(5))));
        (replies[0], replies[3]) = (pair("save", ""), pair("min-slaves-max-lag", "0"));
        let settings = InstanceSettings::read(&replies, Instant(5)).unwrap();
        assert!(!settings.saves);
        assert_eq!(settings.min_replicas_to_write, 0, "no lag is too long");
        replies[1] = Reply::error("NOPERM");
        assert_eq!(InstanceSettings::read(&replies, Instant(5)), None);
    }
}
