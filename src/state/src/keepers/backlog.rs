//! An instance's replication backlog, and the offset in it at which a keeper resumes.

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{InstanceInfo, Role, RunId};

use super::extent::StreamExtent;

/// Maximum bytes of backlog that a keeper requests when it starts a new history.
const BEGIN_BYTES_MAX: u64 = 64 << 20;
/// Allowance for writes that arrive while a `PSYNC` request is in transit.
const ROOM_BYTES: u64 = 64 << 10;
/// Redis versions that remove `PING`s from a history which replicas have already received.
const FAULTY: [&str; 4] = ["6.0.0", "6.0.1", "6.0.2", "6.0.3"];

/// The replication ids and backlog range of an instance, from `INFO`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backlog {
    pub id: String,
    /// The previous replication id, and the first offset that does not belong to it.
    former: Option<(String, u64)>,
    /// Offset of the oldest byte in the backlog.
    first: u64,
    /// Offset of the next byte to be written.
    next: u64,
    role: Role,
    process: RunId,
    /// Whether the backlog can grow further before it discards its oldest byte.
    has_room: bool,
}

/// The arguments of a keeper's `PSYNC`, and their effect on its stored stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PsyncRequest {
    pub replid: String,
    /// The first offset to request. Bytes that the keeper has from there on are not in the
    /// instance's history.
    pub from: u64,
    /// Whether the keeper must start over, because its data is not in the instance's history or a
    /// gap separates them.
    pub starts_new_history: bool,
}

impl Backlog {
    /// Error text for an instance without a replication backlog.
    pub const MISSING: &str = "it keeps no replication backlog yet: it never had a replica";

    /// Builds a backlog from an instance's `INFO`, or explains why a keeper cannot replicate from
    /// it. `first` is the offset of the backlog's first byte, if it has one.
    pub fn read(info: &InstanceInfo, first: Option<u64>) -> Result<Self, &'static str> {
        if info.loading || (info.role == Role::Replica && !info.primary_link_up) {
            return Err("it has no link to its primary");
        }
        let lineage = info.lineage.as_ref();
        let lineage = lineage.ok_or("it is older than Redis 4.0, or shows no replication ids")?;
        if FAULTY.contains(&info.release.version()) {
            return Err("Redis 6.0.0 to 6.0.3 change their history: upgrade it");
        }
        let former = lineage.replid2.as_ref();
        Ok(Self {
            id: lineage.replid.to_string(),
            former: former.map(|former| (former.to_string(), info.second_offset)),
            first: first.ok_or(Self::MISSING)?,
            next: info.primary_offset + 1,
            role: info.role,
            process: info.run_id.clone(),
            has_room: false,
        })
    }

    /// Takes the backlog's configured size into account: it discards nothing until it is full.
    #[must_use]
    pub fn with_size(mut self, bytes: u64) -> Self {
        let held = self.next - self.first.min(self.next);
        self.has_room = held + ROOM_BYTES < bytes;
        self
    }

    /// Whether the backlog still has all bytes from `offset` on.
    pub fn covers(&self, offset: u64) -> bool {
        (self.first..=self.next).contains(&offset)
    }

    /// Whether the instance is a primary, which counts a keeper as a replica.
    pub fn is_of_primary(&self) -> bool {
        self.role == Role::Primary
    }

    /// Whether the instance is the `recorded` primary, and has another history than `has`. No other instance will go on with that one.
    pub fn has_left(&self, has: &StreamExtent, recorded: Option<&RunId>) -> bool {
        // If the keeper follows this instance's successor, it is the record that is behind.
        recorded == Some(&self.process) && self.is_of_primary() && !has.ids.has(&self.id)
    }

    /// Returns the `PSYNC` request for a keeper that holds `has`, or why this instance cannot serve
    /// it. `may_begin` allows starting over, after all instances were tried for a while; before
    /// that, one may simply not have switched to the new primary yet.
    pub fn request(&self, has: &StreamExtent, may_begin: bool) -> Result<PsyncRequest, &'static str> {
        let begin = || {
            // Leave a margin: a full backlog discards its oldest bytes while the request is in transit.
            let margin = match self.has_room {
                true => 0,
                false => (self.next - self.first.min(self.next)) / 4,
            };
            Ok(PsyncRequest {
                replid: self.id.clone(),
                from: (self.first + margin).max(self.next.saturating_sub(BEGIN_BYTES_MAX)),
                starts_new_history: true,
            })
        };
        let begin_later = || match may_begin {
            true => begin(),
            false => Err("it has another history, or only newer parts of this one"),
        };
        let behind = || match may_begin && self.role == Role::Primary {
            // The primary still has less than the keeper after all sources were tried, so it has lost that data.
            true => begin(),
            false => Err("it has less than this keeper"),
        };
        if has.is_empty() {
            return begin();
        }
        let ours = &has.ids;
        let end = self.former.as_ref().filter(|(former, _)| *former == ours.id);
        let from = match end {
            _ if self.id == ours.id && has.next > self.next => return behind(),
            _ if self.id == ours.id => has.next,
            Some(_) if defects::is_on(Mutation::KeeperKeepsAll) => has.next,
            Some((_, end)) => has.next.min(*end),
            // The instance does not replicate from the new primary yet.
            None if ours.former.as_ref().is_some_and(|(former, _)| *former == self.id) => return behind(),
            None => return begin_later(),
        };
        if from < self.first || from < has.first {
            return begin_later();
        }
        Ok(PsyncRequest { replid: ours.id.clone(), from, starts_new_history: false })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn backlog(id: &str, former: Option<(&str, u64)>, first: u64, next: u64) -> Backlog {
        Backlog {
            process: RunId::new("a"),
            id: id.to_owned(),
            former: former.map(|(former, end)| (former.to_owned(), end)),
            first,
            next,
            role: Role::Primary,
            has_room: false,
        }
    }

    /// The bytes 101 to 200 of `a`.
    fn extent() -> StreamExtent {
        StreamExtent { next: 201, ..StreamExtent::begin("a", 101) }
    }

    #[test]
    fn a_new_keeper_begins_with_the_backlog_or_most_of_a_full_one() {
        let begins_at = |first, next| {
            let backlog = backlog("a", None, first, next).with_size(1 << 20);
            let request = backlog.request(&StreamExtent::default(), false);
            let request = request.unwrap();
            assert!(request.starts_new_history);
            request.from
        };
        assert_eq!(begins_at(101, 501), 101);
        assert_eq!(begins_at(101, 101 + (1 << 20)), 101 + (1 << 18));
        assert_eq!(begins_at(1, 1 << 30), (1 << 30) - BEGIN_BYTES_MAX);
    }

    #[test]
    fn a_stream_goes_on_from_its_last_common_byte() {
        let from = |backlog: &Backlog, has: &StreamExtent| match backlog.request(has, false) {
            Ok(request) if !request.starts_new_history && request.replid == "a" => Ok(request.from),
            Ok(request) => panic!("{request:?}"),
            Err(why) => Err(why),
        };
        let has = extent();
        assert_eq!(from(&backlog("a", None, 1, 900), &has), Ok(201));
        assert_eq!(from(&backlog("b", Some(("a", 300)), 1, 900), &has), Ok(201));
        let wrote_more = backlog("b", Some(("a", 180)), 1, 900);
        assert_eq!(from(&wrote_more, &has), Ok(180), "the old primary did");
        let lags = backlog("a", None, 1, 150);
        assert!(from(&lags, &has).unwrap_err().contains("less"));
        for other in [backlog("a", None, 400, 900), backlog("c", Some(("b", 300)), 1, 900)] {
            assert!(from(&other, &has).unwrap_err().contains("another history"));
            assert!(other.request(&has, true).unwrap().starts_new_history);
        }
        let mut renamed = has;
        renamed.rename("b");
        let not_yet = backlog("a", None, 1, 900);
        assert!(from(&not_yet, &renamed).is_err(), "it does not follow the new primary yet");
        assert!(not_yet.request(&renamed, true).unwrap().starts_new_history, "nor will it");
        let replica = Backlog { role: Role::Replica, ..not_yet };
        assert!(replica.request(&renamed, true).is_err());
    }
}
