//! Keepers, each for one group: what one asks an instance for, and what it offers to replicas, is the real code's to say.

use std::collections::BTreeMap;

use cfgserver_model::Address;
use cfgserver_state::keepers::{Backlog, KeeperGroupConfig, PsyncOffer, PsyncRequest, StreamExtent};

use super::{Fleet, Index, NOWHERE, Replica, Server};

/// What an instance still has of its stream for a keeper.
const BACKLOG_BYTES: u64 = 3_000;
const RETRY_MS: u64 = 200;
const RETRY_MAX_MS: u64 = 5_000;
/// Another history begins only after all instances were asked so often.
const PATIENCE: u32 = 10;
/// How often a replica without a link tries again.
const REPLICA_RETRY_MS: u64 = 1_000;
/// Shortest time between two copies for a replica.
const COPY_AGAIN_MS: u64 = 30_000;

/// What a keeper has of its group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keeping {
    /// As the nodes want it.
    pub(crate) wanted: Option<KeeperGroupConfig>,
    /// Without the bytes that have come over the present link: see [`Fleet::extent`].
    extent: StreamExtent,
    /// The truth: from which offset on its bytes came from which stream.
    parts: Vec<(u64, u32)>,
    failures: u32,
    /// Since when nothing comes.
    pub(crate) idle_since: Option<u64>,
    /// When replicas had copies.
    copied: BTreeMap<Index, u64>,
}

/// An instance or a keeper goes on in a stream behind this offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Continued {
    pub(crate) who: Index,
    pub(crate) offset: u64,
    /// The stream in which it has the last byte, and the one that it goes on with.
    pub(crate) has: u32,
    pub(crate) gets: u32,
}

impl Keeping {
    fn part(&self, offset: u64) -> Option<u32> {
        let behind = self.parts.partition_point(|(from, _)| *from <= offset);
        self.parts.get(behind.saturating_sub(1)).map(|(_, stream)| *stream)
    }
}

impl Fleet {
    pub(crate) fn add_keeper(&mut self, name: String, address: Address) -> Index {
        let lineage = self.lineages.fresh();
        let mut server = Server::new(name, address, None, lineage);
        server.follows = Some(NOWHERE);
        server.saved_follows = Some(NOWHERE);
        server.keeps = Some(Keeping::default());
        self.add(server)
    }

    fn keeping(&mut self, who: Index) -> &mut Keeping {
        self.servers[who].keeps.as_mut().expect("it is a keeper")
    }

    /// What a keeper has now.
    fn extent(&self, who: Index) -> StreamExtent {
        let extent = self.servers[who].keeps.as_ref().map(|keeps| keeps.extent.clone());
        let mut extent = extent.unwrap_or_default();
        if !extent.is_empty() {
            extent.next = self.offset(who, self.now) + 1;
        }
        extent
    }

    /// The nodes want a keeper to follow its group, or not.
    pub(crate) fn want(&mut self, who: Index, wanted: Option<KeeperGroupConfig>, now: u64) {
        let known = std::mem::replace(&mut self.keeping(who).wanted, wanted.clone());
        let sources = |group: Option<KeeperGroupConfig>| group.map(|group| group.sources);
        if wanted.is_none() {
            self.forget(who, now);
        } else if sources(known) != sources(wanted) {
            self.lose_link(who, now, 1);
        }
    }

    /// It has nothing any more.
    pub(super) fn forget(&mut self, who: Index, now: u64) {
        self.drop_replicas(who, now);
        let server = &mut self.servers[who];
        (server.replica, server.offset) = (Replica::Down, 0);
        server.generation += 1;
        let keeping = self.keeping(who);
        *keeping = Keeping { wanted: keeping.wanted.take(), ..Keeping::default() };
    }

    /// A keeper without a link asks all sources of its group, the best one first.
    pub(super) fn follow_sources(&mut self, who: Index, now: u64) {
        let Some(wanted) = self.keeping(who).wanted.clone() else {
            return;
        };
        let (has, may_begin) = (self.extent(who), self.keeping(who).failures >= PATIENCE);
        for source in wanted.sources {
            if let Some((from, request)) = self.ask(who, source, &has, may_begin, now) {
                return self.receive(who, from, has, &request, now);
            }
        }
        let keeping = self.keeping(who);
        keeping.failures += 1;
        keeping.idle_since = keeping.idle_since.or(Some(now));
        let pause = RETRY_MS * u64::from(keeping.failures);
        self.plan(who, now + pause.min(RETRY_MAX_MS));
    }

    fn ask(
        &mut self,
        who: Index,
        source: Address,
        has: &StreamExtent,
        may_begin: bool,
        now: u64,
    ) -> Option<(Index, PsyncRequest)> {
        let from = self.at(source).filter(|from| self.serves(*from, who, now))?;
        if self.copies_from(from, who) {
            return None;
        }
        let (info, next) = (self.facts(from, now), self.offset(from, now) + 1);
        let first = self.servers[from].has_backlog.then(|| next.saturating_sub(BACKLOG_BYTES).max(1));
        let request = Backlog::read(&info, first).and_then(|backlog| backlog.request(has, may_begin));
        Some((from, request.ok()?))
    }

    fn receive(&mut self, who: Index, from: Index, mut has: StreamExtent, request: &PsyncRequest, now: u64) {
        let (gets, last) = (self.servers[from].lineage, request.from - 1);
        let id = format!("{gets:040x}");
        if request.starts_new_history {
            self.marks.push("keeper: begins");
            self.drop_replicas(who, now);
            has = StreamExtent::begin(&id, request.from);
            self.keeping(who).parts.clear();
        } else {
            if let Some(had) = self.keeping(who).part(last) {
                self.continued.push(Continued { who, offset: last, has: had, gets });
            }
            let is_cut = request.from < has.next;
            has.truncate(request.from);
            if has.rename(&id) || is_cut {
                self.marks.push(if is_cut { "keeper: cut" } else { "keeper: renamed" });
                self.drop_replicas(who, now);
            }
        }
        let keeping = self.keeping(who);
        keeping.parts.retain(|(at, _)| *at < request.from);
        if keeping.parts.last().is_none_or(|(_, stream)| *stream != gets) {
            keeping.parts.push((request.from, gets));
        }
        (keeping.extent, keeping.failures, keeping.idle_since) = (has, 0, None);
        let server = &mut self.servers[who];
        (server.offset, server.lineage) = (last, gets);
        server.replica = Replica::Up { from, stalled: None };
        server.generation += 1;
    }

    /// A replica connects to a keeper.
    pub(super) fn connect_to_keeper(&mut self, who: Index, keeper: Index, now: u64) {
        let address = self.servers[who].address;
        let wanted = self.keeping(keeper).wanted.as_ref();
        let is_its = wanted.is_some_and(|group| group.instances.contains(&address));
        if !is_its || !self.flows(keeper, who, now) || self.copies_from(keeper, who) {
            return self.plan(who, now + REPLICA_RETRY_MS);
        }
        let (replica, offset) = (&self.servers[who], self.offset(who, now));
        let (has, knows_place) = (replica.lineage, offset > 0 && !replica.place_lost);
        let offer = match knows_place {
            true => self.extent(keeper).offer(&format!("{has:040x}"), offset + 1),
            false => PsyncOffer::Unavailable,
        };
        match offer {
            PsyncOffer::Continue => {
                self.marks.push("keeper: stream passed on");
                let gets = self.keeping(keeper).part(offset).unwrap_or_default();
                self.continued.push(Continued { who, offset, has, gets });
                self.stream(who, keeper);
            }
            PsyncOffer::Unavailable if self.servers[keeper].link_up() && self.may_copy(who, keeper, now) => {
                self.marks.push("keeper: copy passed on");
                let server = &mut self.servers[who];
                server.replica = Replica::Transfer { from: keeper };
                let sync_ms = server.sync_ms;
                self.plan(who, now + sync_ms);
            }
            PsyncOffer::Unavailable | PsyncOffer::Ahead => self.plan(who, now + REPLICA_RETRY_MS),
        }
    }

    fn may_copy(&mut self, who: Index, keeper: Index, now: u64) -> bool {
        let copied = &mut self.keeping(keeper).copied;
        copied.retain(|_, at| now - *at < COPY_AGAIN_MS);
        copied.insert(who, now).is_none()
    }

    /// The instance whose data a copy from here has: a keeper has none of its own.
    pub(super) fn origin(&self, mut from: Index) -> Index {
        while self.servers[from].keeps.is_some()
            && let Replica::Up { from: source, .. } = self.servers[from].replica
        {
            from = source;
        }
        from
    }

    /// Two streams are the same up to this offset.
    pub(crate) fn are_same_until(&self, one: u32, other: u32, offset: u64) -> bool {
        self.lineages.common((one, offset), (other, offset)) == offset
    }
}
