//! Replication: who copies what from whom, and what becomes of the data.

use cfgserver_redis::RedisReply;

use super::ledger::Content;
use super::server::Copied;
use super::{Fleet, Index, Keys, Overwritten, Replica};

/// How often a replica without a link tries again.
const RETRY_MS: u64 = 1_000;
/// A replica that hears nothing for this long gives its link up.
const REPL_TIMEOUT_MS: u64 = 10_000;
/// The default of `repl-diskless-sync-delay`.
const FULL_SYNC_DELAY_MS: u64 = 5_000;
/// The size of a new key in the stream.
const KEY_BYTES: u64 = 30;
/// The shortest argument of `DEL` in the replication stream.
const NAME_BYTES: u64 = 7;
/// The shortest write in a replication stream: `DEL` with a key of one byte.
const WRITE_BYTES_MIN: u64 = 20;
/// What is remembered of a primary's writes.
const WRITTEN_MAX: usize = 256;

/// Replication, one instance at a time.
impl Fleet {
    /// How much of its stream an instance has.
    pub(crate) fn offset(&self, who: Index, at: u64) -> u64 {
        let server = &self.servers[who];
        match server.replica {
            Replica::Up { from, stalled } => {
                let seen = stalled.unwrap_or(at).min(at).saturating_sub(server.lag_ms);
                server.offset.max(self.offset(from, seen))
            }
            _ if server.is_primary() => {
                let later = server.written.partition_point(|(written_at, _)| *written_at <= at);
                match later.checked_sub(1) {
                    Some(last) => server.written[last].1,
                    None => server.offset,
                }
            }
            _ => server.offset,
        }
    }

    /// How many bytes of its history another instance does not have.
    pub(crate) fn has_more_than(&self, who: Index, other: Index) -> u64 {
        let end = |of: Index| (self.servers[of].lineage, self.offset(of, self.now));
        let (its, others) = (end(who), end(other));
        its.1.saturating_sub(self.lineages.common(its, others))
    }

    /// What a replica says of that. While a copy is on its way it has no offset of its own.
    pub(super) fn offset_shown(&self, who: Index, at: u64) -> u64 {
        match &self.servers[who] {
            server if server.syncing() => 0,
            server if server.place_lost => 1,
            _ => self.offset(who, at),
        }
    }

    /// FLUSHALL: nothing is there until something is written again.
    pub(crate) fn flush(&mut self, who: Index, now: u64) -> bool {
        self.change_keys(who, 60, now, |_| Keys::default())
    }

    /// A client writes; false when it is told to go elsewhere, or waits.
    pub(crate) fn write(&mut self, who: Index, bytes: u64, now: u64) -> bool {
        let workload = self.workload;
        let before = self.content_at((self.servers[who].lineage, self.offset(who, now)));
        let keys = before.keys.aged(now - before.at);
        // Unlike a flush, a command that deletes several keys names each of them.
        let deleted = keys.count().saturating_sub(workload.apply(keys, bytes).count());
        let length = bytes.max(WRITE_BYTES_MIN) + deleted.saturating_sub(1) * NAME_BYTES;
        self.change_keys(who, length, now, |keys| workload.apply(keys, bytes))
    }

    fn change_keys(&mut self, who: Index, bytes: u64, now: u64, change: impl FnOnce(Keys) -> Keys) -> bool {
        let (server, offset) = (&self.servers[who], self.offset(who, now));
        let takes = server.alive() && !server.hung(now) && !server.loading(now) && server.is_primary();
        if !takes || server.paused_until > now || server.failing_over.is_some() || self.lacks_replicas(who, now) {
            return false;
        }
        let before = self.content_at((server.lineage, offset));
        let keys = change(before.keys.aged(now - before.at));
        let added = keys.count().saturating_sub(before.keys.count());
        let offset = offset + bytes.max(WRITE_BYTES_MIN) + added.saturating_sub(1) * KEY_BYTES;
        self.ledger.acknowledge(server.lineage, Content { offset, at: now, keys });
        let server = &mut self.servers[who];
        server.changes += keys.count().abs_diff(before.keys.count()).max(1);
        if server.written.len() == WRITTEN_MAX {
            server.offset = server.written[WRITTEN_MAX / 2 - 1].1;
            server.written.drain(..WRITTEN_MAX / 2);
        }
        server.written.push((now, offset));
        true
    }

    /// What it has now is what it has: a link is lost, or a role changes.
    pub(super) fn freeze(&mut self, who: Index, now: u64) {
        if let Replica::Up { from, stalled: Some(at) } = self.servers[who].replica
            && !self.reaches(who, from)
        {
            self.servers[from].lost_acks.push((who, at));
        }
        if self.servers[who].link_up() {
            self.servers[who].replicated_until = now;
        }
        self.servers[who].in_sync_at = self.in_sync_at(who);
        self.servers[who].offset = self.offset(who, now);
        self.servers[who].written.clear();
    }

    pub(crate) fn lose_link(&mut self, who: Index, now: u64, retry_ms: u64) {
        self.freeze(who, now);
        let server = &mut self.servers[who];
        if server.link_up() {
            (server.link_lost_at, server.disconnected_at) = (Some(now), Some(now));
        }
        if matches!(server.replica, Replica::Loading { .. }) {
            // Half a copy is worth nothing.
            server.offset = 0;
        }
        // Redis before 7.0 forgets its place when a new copy begins, and keeps the old one until the new one is there.
        let forgets = matches!(server.replica, Replica::Transfer { .. }) && !server.version.starts_with('7');
        server.place_lost |= forgets;
        (server.replica, server.awaits_copy_from) = (Replica::Down, None);
        self.plan(who, now + retry_ms.max(1));
    }

    /// Those that copy from it lose their links.
    pub(crate) fn drop_replicas(&mut self, of: Index, now: u64) {
        for who in 0..self.servers.len() {
            let copies = match self.servers[who].replica {
                Replica::Up { from, .. } | Replica::Transfer { from } => from == of,
                // The copy is there already; it is loaded, and then the link is found broken.
                Replica::Loading { .. } => false,
                Replica::Down => self.servers[who].awaits_copy_from == Some(of),
            };
            if copies {
                self.lose_link(who, now, RETRY_MS / 2);
            }
        }
    }

    pub(super) fn plan(&mut self, who: Index, at: u64) {
        let server = &mut self.servers[who];
        server.generation += 1;
        self.later.push((at, who, server.generation));
    }

    /// The network or a process stood still, or goes on: streams stall, and stalled ones go on.
    pub(crate) fn look_at_streams(&mut self, now: u64) {
        for who in 0..self.servers.len() {
            let Replica::Up { from, stalled } = self.servers[who].replica else {
                continue;
            };
            let flows = self.flows(from, who, now);
            match (flows, stalled) {
                (false, None) => {
                    self.servers[who].offset = self.offset(who, now);
                    self.servers[who].replica = Replica::Up { from, stalled: Some(now) };
                    self.plan(who, now + REPL_TIMEOUT_MS);
                }
                (true, Some(since)) => {
                    // What was sent meanwhile arrives now.
                    let has = self.offset(who, since);
                    self.servers[who].offset = has;
                    self.servers[who].replica = Replica::Up { from, stalled: None };
                    self.servers[who].generation += 1;
                }
                _ => {}
            }
        }
    }

    pub(super) fn flows(&self, from: Index, to: Index, now: u64) -> bool {
        let (source, target) = (&self.servers[from], &self.servers[to]);
        self.reaches(from, to) && !source.hung(now) && !target.hung(now) && source.running && target.running
    }

    /// What was planned for this moment.
    pub(crate) fn replicate(&mut self, who: Index, generation: u32, now: u64) {
        let server = &self.servers[who];
        if server.generation != generation || !server.running {
            return;
        }
        if server.hung(now) {
            let until = server.hung_until;
            return self.plan(who, until + 1);
        }
        if server.loading_until > now {
            let until = server.loading_until;
            return self.plan(who, until + 1);
        }
        if server.failing_over.is_some() {
            return self.go_on_failing_over(who, now);
        }
        if server.keeps.is_some() {
            return match server.replica {
                Replica::Up { stalled: None, .. } => {}
                Replica::Up { .. } => self.lose_link(who, now, 1),
                _ => self.follow_sources(who, now),
            };
        }
        let Some(from) = server.follows.and_then(|address| self.at(address)) else {
            return;
        };
        match server.replica {
            Replica::Down if self.servers[from].keeps.is_some() => self.connect_to_keeper(who, from, now),
            Replica::Down => self.connect(who, from, now),
            Replica::Transfer { from } => self.transferred(who, from, now),
            Replica::Loading { from, copy } => self.loaded(who, from, copy, now),
            Replica::Up { stalled: Some(_), .. } => self.lose_link(who, now, RETRY_MS),
            Replica::Up { .. } => {}
        }
    }

    pub(super) fn serves(&self, from: Index, to: Index, now: u64) -> bool {
        let source = &self.servers[from];
        let ready = source.is_primary() || source.link_up();
        from != to && self.flows(from, to, now) && source.host_up && !source.loading(now) && ready
    }

    fn connect(&mut self, who: Index, from: Index, now: u64) {
        let has_waited = self.servers[who].awaits_copy_from.take() == Some(from);
        if !self.serves(from, who, now) || self.copies_from(from, who) {
            return self.plan(who, now + RETRY_MS);
        }
        if self.continues(who, from, now) {
            return self.stream(who, from);
        }
        self.begin_stream(from, now);
        if self.servers[from].delays_full_sync && !has_waited {
            self.servers[who].awaits_copy_from = Some(from);
            self.marks.push("a full resync is delayed");
            return self.plan(who, now + FULL_SYNC_DELAY_MS);
        }
        let server = &mut self.servers[who];
        server.replica = Replica::Transfer { from };
        let sync_ms = server.sync_ms;
        self.plan(who, now + sync_ms);
    }

    /// The first replica has come: a primary that kept nothing of its stream begins a new one, and forgets where it came from.
    fn begin_stream(&mut self, who: Index, now: u64) {
        if self.servers[who].has_backlog || !self.servers[who].is_primary() {
            return;
        }
        let (lineage, offset) = (self.servers[who].lineage, self.offset(who, now));
        let branch = self.lineages.branch(lineage, offset);
        let server = &mut self.servers[who];
        (server.has_backlog, server.lineage, server.second_lineage) = (true, branch, None);
    }

    /// `one` copies from `other`, over whatever way.
    pub(super) fn copies_from(&self, mut one: Index, other: Index) -> bool {
        for _ in 0..self.servers.len() {
            match self.servers[one].replica {
                Replica::Up { from, .. } if from == other => return true,
                Replica::Up { from, .. } => one = from,
                _ => return false,
            }
        }
        true
    }

    /// A partial resynchronisation is possible.
    fn continues(&self, who: Index, from: Index, now: u64) -> bool {
        let (replica, source) = (&self.servers[who], &self.servers[from]);
        let offset = self.offset(who, now);
        let same = replica.lineage == source.lineage && offset <= self.offset(from, now);
        let branched = source.second_lineage == Some(replica.lineage) && offset <= source.second_offset;
        offset > 0 && source.has_backlog && !replica.place_lost && (same || branched)
    }

    pub(super) fn stream(&mut self, who: Index, from: Index) {
        let lineage = self.servers[from].lineage;
        let server = &mut self.servers[who];
        if server.lineage != lineage {
            server.second_lineage = Some(server.lineage);
            server.second_offset = server.offset;
            server.lineage = lineage;
        }
        server.place_lost = false;
        server.has_backlog = true;
        server.was_in_sync = true;
        server.replica = Replica::Up { from, stalled: None };
        server.generation += 1;
        server.link_lost_at = None;
        // What comes after is between the two of them.
        server.ordered_to_follow_at = None;
        self.pass_on(who, lineage);
    }

    /// Those further down the chain hear of the new id.
    fn pass_on(&mut self, who: Index, lineage: u32) {
        for other in 0..self.servers.len() {
            if matches!(self.servers[other].replica, Replica::Up { from, .. } if from == who)
                && self.servers[other].lineage != lineage
            {
                if self.servers[other].keeps.is_some() {
                    // Redis closes the connections of its replicas, so that they learn the new id.
                    self.lose_link(other, self.now, 1);
                    continue;
                }
                self.servers[other].lineage = lineage;
                self.pass_on(other, lineage);
            }
        }
    }

    fn transferred(&mut self, who: Index, from: Index, now: u64) {
        if !self.serves(from, who, now) {
            return self.lose_link(who, now, RETRY_MS);
        }
        let overwritten = Overwritten {
            who,
            source: self.origin(from),
            had_keys: self.keys(who) > 0,
            source_has_keys: !self.has_nothing(self.origin(from)),
            last_copies: self.last_copies(who),
            last_copies_on_disk: self.last_copies_on_disk(who),
            ordered: self.servers[who].ordered_to_follow_at.is_some(),
        };
        self.overwritten.push(overwritten);
        // Its own replicas would copy half of a copy.
        self.drop_replicas(who, now);
        let copy = self.copied(from, now);
        let server = &mut self.servers[who];
        server.replica = Replica::Loading { from, copy };
        server.was_overwritten = true;
        let load_ms = server.load_ms;
        self.plan(who, now + load_ms);
    }

    fn copied(&self, from: Index, now: u64) -> Copied {
        let source = &self.servers[from];
        Copied {
            starts: source.starts,
            home: self.servers[self.origin(from)].home,
            lineage: source.lineage,
            offset: self.offset(from, now),
        }
    }

    fn loaded(&mut self, who: Index, from: Index, copy: Copied, now: u64) {
        // What was written meanwhile has come over the same connection, which ends with the process.
        let newest = self.copied(from, now);
        let goes_on = newest.starts == copy.starts && self.serves(from, who, now);
        let copy = if goes_on { newest } else { copy };
        let keys = self.content_at((copy.lineage, copy.offset)).keys.count();
        let server = &mut self.servers[who];
        server.offset = copy.offset;
        (server.loaded_keys, server.found_file, server.is_repaired) = (keys, true, false);
        server.note_snapshot((copy.lineage, copy.offset), keys, now);
        server.last_full_sync = Some((copy.lineage, copy.offset));
        server.is_stranger &= copy.home == server.home && server.ordered_to_follow_at.is_none();
        server.lineage = copy.lineage;
        server.second_lineage = None;
        server.home = copy.home;
        if !goes_on {
            self.servers[who].replica = Replica::Up { from, stalled: None };
            self.lose_link(who, now, RETRY_MS);
            // Not what its source has now: that may be another process.
            self.servers[who].offset = copy.offset;
            return;
        }
        self.stream(who, from);
    }

    /// SLAVEOF NO ONE.
    pub(crate) fn become_primary(&mut self, who: Index, now: u64) {
        if self.servers[who].is_primary() {
            return;
        }
        if matches!(self.servers[who].replica, Replica::Loading { .. }) {
            self.lose_link(who, now, RETRY_MS);
        }
        self.freeze(who, now);
        let (lineage, offset) = (self.servers[who].lineage, self.servers[who].offset);
        let branch = self.lineages.branch(lineage, offset);
        let server = &mut self.servers[who];
        (server.follows, server.disconnected_at) = (None, None);
        server.was_overwritten = false;
        server.ordered_to_follow_at = None;
        (server.replica, server.awaits_copy_from) = (Replica::Down, None);
        server.link_lost_at = server.link_lost_at.or(Some(now));
        server.generation += 1;
        server.second_lineage = Some(lineage);
        server.second_offset = offset;
        server.lineage = branch;
        server.written.clear();
        server.place_lost = false;
        self.pass_on(who, branch);
    }

    /// SLAVEOF somebody.
    pub(crate) fn become_replica(&mut self, who: Index, of: cfgserver_model::Address, ordered: bool, now: u64) {
        if self.servers[who].follows == Some(of) {
            return;
        }
        self.drop_replicas(who, now);
        self.lose_link(who, now, 1);
        let server = &mut self.servers[who];
        server.follows = Some(of);
        server.ordered_to_follow_at = ordered.then_some(now);
        (server.promoted_by_hand, server.started_as_primary) = (false, false);
        server.link_lost_at = Some(now);
    }

    /// FAILOVER: writes are held back until the replica has told that it has everything.
    pub(crate) fn fail_over(&mut self, who: Index, target: cfgserver_model::Address, ms: u64, now: u64) -> RedisReply {
        let server = &self.servers[who];
        if !server.is_primary() {
            return RedisReply::error("ERR FAILOVER is not valid when server is a replica.");
        }
        if server.failing_over.is_some() {
            return RedisReply::error("ERR FAILOVER already in progress.");
        }
        if !self.at(target).is_some_and(|other| self.streams_to(who, other)) {
            return RedisReply::error("ERR FAILOVER target HOST and PORT is not a replica.");
        }
        self.servers[who].failing_over = Some((target, now + ms));
        // A replica tells how far it is once a second.
        self.plan(who, now + 1 + now % 1_000);
        RedisReply::OK
    }

    fn streams_to(&self, from: Index, to: Index) -> bool {
        matches!(self.servers[to].replica, Replica::Up { from: source, stalled: None } if source == from)
    }

    fn go_on_failing_over(&mut self, who: Index, now: u64) {
        let Some((target, until)) = self.servers[who].failing_over else {
            return;
        };
        if now >= until {
            self.servers[who].failing_over = None;
            return;
        }
        let equal = |other: &Index| self.streams_to(who, *other) && self.offset(*other, now) == self.offset(who, now);
        let Some(other) = self.at(target).filter(equal) else {
            return self.plan(who, now + 100);
        };
        self.servers[who].failing_over = None;
        self.become_primary(other, now);
        self.become_replica(who, target, false, now);
    }
}
