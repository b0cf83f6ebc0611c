//! Decides which replicas may serve reads. The leader polls periodically and commits any changes.
//!
//! ```text
//! replica eligibility, committed sets, operator overrides -> poll -> the groups that change
//! ```
//!
//! An ineligible replica stops serving reads immediately, and resumes only after it has been
//! eligible for a while: a flapping set would restart proxies constantly. Eligibility is defined in
//! `cfgserver_model::pools`.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{Pool, PoolName, ReadEligibility, read_eligibility};
use cfgserver_model::{Address, GroupId, GroupName, Instant, Sighting, Timestamp};
use cfgserver_state::State;

/// Tracks the replicas that are waiting to serve reads again. A new leader restarts the wait.
#[derive(Debug, Default)]
pub struct ReadReplicaTracker {
    /// Since when each waiting replica has been eligible.
    fit_since: BTreeMap<PoolName, BTreeMap<Address, Instant>>,
}

/// Preference among fallback replicas, best first. Ties are broken by replication lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FallbackRank {
    /// Eligible, but not yet for long enough.
    Fit,
    /// Lagging, but currently serving reads.
    Serving,
    /// Lagging, and not serving reads.
    Unfit,
}

/// Whether a replica is to serve reads.
enum ReadRole {
    /// Serves reads.
    In,
    /// Does not serve reads.
    Out,
    /// Sheds its reads for planned work, and serves them only if no other replica does.
    Last,
    /// Serves reads only if there are too few others. Holds the rank (lowest first) and the lag in
    /// bytes.
    Spare(FallbackRank, u64),
}

impl ReadReplicaTracker {
    /// Returns the pool's groups whose set of read replicas changes, each with its new set.
    pub fn poll(
        &mut self,
        state: &State,
        pool: &Pool,
        sightings: impl Fn(GroupId) -> BTreeMap<Address, Sighting>,
        wall: Timestamp,
        now: Instant,
    ) -> BTreeMap<GroupName, BTreeSet<Address>> {
        let known_since = self.fit_since.remove(&pool.name).unwrap_or_default();
        let mut fit_since = BTreeMap::new();
        let mut changes = BTreeMap::new();
        let rules = &pool.config.reads;
        let names: BTreeSet<&GroupName> = pool.config.servers.iter().map(|server| &server.group).collect();
        let groups = names.into_iter().filter_map(|name| state.group_named(name.as_str()));
        'groups: for group in groups {
            let (committed, seen) = (pool.readable.of(&group.name), sightings(group.id));
            let (mut serving, mut spares) = (BTreeSet::new(), BTreeSet::new());
            let mut last = None;
            for (address, member) in group.replicas() {
                let decided = member.reads.as_ref().filter(|reads| reads.is_active(wall));
                let decided = decided.filter(|reads| !reads.is_before_promotion());
                let sheds = state.sheds_reads(group, *address, wall);
                let serves = committed.is_some_and(|committed| committed.contains(address));
                let place = match (decided.map(|reads| reads.serves), read_eligibility(group, *address, rules, &seen)) {
                    (Some(false), _) | (_, ReadEligibility::Unusable(_)) => ReadRole::Out,
                    (Some(true), _) => ReadRole::In,
                    // Commit no first list until every replica's eligibility is known.
                    (None, ReadEligibility::Unknown) if committed.is_none() => continue 'groups,
                    (None, ReadEligibility::Eligible) if sheds => ReadRole::Last,
                    (None, ReadEligibility::Eligible) if serves || committed.is_none() => ReadRole::In,
                    (None, ReadEligibility::Eligible) => {
                        let since = known_since.get(address).copied().unwrap_or(now);
                        fit_since.insert(*address, since);
                        if now.since(since) >= rules.read_return_after_seconds.saturating_mul(1_000) {
                            ReadRole::In
                        } else {
                            ReadRole::Spare(FallbackRank::Fit, 0)
                        }
                    }
                    (None, ReadEligibility::Unknown) if serves => ReadRole::In,
                    (None, ReadEligibility::Unknown) => ReadRole::Out,
                    (None, ReadEligibility::Lagging(bytes)) => {
                        let rank = if serves { FallbackRank::Serving } else { FallbackRank::Unfit };
                        ReadRole::Spare(rank, bytes.unwrap_or(u64::MAX))
                    }
                };
                match place {
                    ReadRole::In => _ = serving.insert(*address),
                    ReadRole::Spare(rank, behind) => _ = spares.insert((rank, behind, *address)),
                    ReadRole::Last => last = last.filter(|_| !serves).or(Some(*address)),
                    ReadRole::Out => {}
                }
            }
            // When a replica sheds its reads, an eligible one takes over without waiting for its return delay.
            let has_successor = last.is_some() && matches!(spares.first(), Some((FallbackRank::Fit, ..)));
            if serving.is_empty() && !has_successor {
                serving.extend(last);
            }
            let least = (rules.min_replicas_to_read as usize).max(has_successor.into());
            let missing = least.saturating_sub(serving.len());
            serving.extend(spares.into_iter().take(missing).map(|(.., address)| address));
            if committed != Some(&serving) {
                changes.insert(group.name.clone(), serving);
            }
        }
        if !fit_since.is_empty() {
            self.fit_since.insert(pool.name.clone(), fit_since);
        }
        changes
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use cfgserver_model::pools::{PoolConfig, PoolServer, ServerName};
    use cfgserver_model::ring::RingConfig;
    use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
    use cfgserver_model::{InstanceInfo, ReadOverride, ReplicaLine, Role, Verdict};
    use cfgserver_state::{Command, Entry, FleetChange, NewGroup, PoolChange, apply};

    use super::*;

    const PRIMARY: Address = ADDRESSES[0];
    const FIRST: Address = ADDRESSES[1];
    const SECOND: Address = ADDRESSES[2];
    const RETURN_MS: u64 = 30_000;

    /// A group with two replicas in a pool, and what the leader sees of them.
    struct Watched {
        state: State,
        watch: ReadReplicaTracker,
        seen: BTreeMap<Address, Sighting>,
        now: u64,
    }

    fn up(info: InstanceInfo) -> Sighting {
        Sighting { verdict: Verdict::Up, last_info: Some(Arc::new(info)), ..Sighting::default() }
    }

    impl Watched {
        fn new() -> Self {
            let name = group().name;
            let pool = PoolName::new("p").unwrap();
            let server = PoolServer { name: ServerName::new("server1").unwrap(), weight: 1, group: name.clone() };
            let mut config = PoolConfig::new(RingConfig::default(), vec![server]);
            config.reads.read_replicas = true;
            let new = NewGroup {
                primary: PRIMARY,
                instances: ADDRESSES.map(|address| (address, None)).into(),
                quorum: 1,
                own: Default::default(),
            };
            let config = Some(Arc::new(config));
            let change = Box::new(FleetChange {
                groups: BTreeMap::from([(name, new)]),
                pools: BTreeMap::from([(pool, PoolChange { on: 0, config })]),
                ..FleetChange::default()
            });
            let mut watched = Self {
                state: State::default(),
                watch: ReadReplicaTracker::default(),
                seen: BTreeMap::from([
                    (FIRST, up(healthy_info("b", Role::Replica))),
                    (SECOND, up(healthy_info("c", Role::Replica))),
                ]),
                now: 1_000,
            };
            watched.primary_has(100, 100);
            watched.apply(Command::ApplyFleet { change });
            let group = watched.state.groups().next().unwrap().clone();
            let members = ["a", "b", "c"].map(member);
            let members = ADDRESSES.into_iter().zip(members).collect();
            let (group, on) = (group.id, group.version);
            watched.apply(Command::Learn { group, on, members });
            watched
        }

        fn apply(&mut self, command: Command) {
            let at = Timestamp(self.now);
            let applied = apply(&mut self.state, &Entry::new(command, at));
            assert!(!matches!(applied.outcome, cfgserver_state::CommandOutcome::Rejected(_)), "{applied:?}");
        }

        /// How much the primary knows that each replica has, of 100 MB.
        fn primary_has(&mut self, first_mb: u64, second_mb: u64) {
            let line = |(address, mb): (Address, u64)| ReplicaLine { address, offset: mb << 20 };
            let mut primary = healthy_info("a", Role::Primary);
            primary.primary_offset = 100 << 20;
            primary.replicas = [(FIRST, first_mb), (SECOND, second_mb)].map(line).into();
            self.seen.insert(PRIMARY, up(primary));
        }

        fn dies(&mut self, address: Address) {
            let since = Instant(self.now);
            self.seen.get_mut(&address).unwrap().verdict = Verdict::Down { since };
        }

        /// Looks, commits, and shows which replicas may serve reads.
        fn look(&mut self) -> Vec<Address> {
            let pool = self.state.pools().next().unwrap().clone();
            let (wall, now) = (Timestamp(self.now), Instant(self.now));
            let changes = self.watch.poll(&self.state, &pool, |_| self.seen.clone(), wall, now);
            if !changes.is_empty() {
                let pools = BTreeMap::from([(pool.name.clone(), changes)]);
                self.apply(Command::SetReadable { pools });
            }
            let pool = self.state.pools().next().unwrap();
            let group = self.state.groups().next().unwrap();
            pool.readable.of(&group.name).into_iter().flatten().copied().collect()
        }

        fn version(&self) -> (u64, u64) {
            let pool = self.state.pools().next().unwrap();
            (pool.version, pool.readable.version)
        }
    }

    #[test]
    fn a_replica_that_lags_loses_its_reads_at_once_and_gets_them_back_after_a_while() {
        let mut watched = Watched::new();
        assert_eq!(watched.look(), [FIRST, SECOND], "both are fit at the first look");
        let (topology, reads) = watched.version();
        assert_eq!(watched.look(), [FIRST, SECOND]);
        assert_eq!(watched.version(), (topology, reads), "nothing has changed");
        watched.primary_has(80, 100);
        assert_eq!(watched.look(), [SECOND]);
        assert!(watched.version().1 > reads && watched.version().0 == topology);
        watched.primary_has(95, 100);
        assert_eq!(watched.look(), [SECOND], "fit, but not for long");
        watched.now += RETURN_MS - 1;
        assert_eq!(watched.look(), [SECOND]);
        watched.now += 1;
        assert_eq!(watched.look(), [FIRST, SECOND]);
    }

    #[test]
    fn the_last_replicas_keep_their_reads_unless_they_are_dead() {
        let mut watched = Watched::new();
        watched.look();
        watched.primary_has(80, 70);
        assert_eq!(watched.look(), [FIRST], "the one that is less behind");
        watched.primary_has(70, 80);
        assert_eq!(watched.look(), [FIRST], "it stays, as long as both are unfit");
        watched.dies(FIRST);
        assert_eq!(watched.look(), [SECOND]);
        watched.dies(SECOND);
        assert_eq!(watched.look(), []);
    }

    #[test]
    fn a_replica_that_waits_for_its_reads_gets_them_early_when_there_are_too_few_others() {
        let mut watched = Watched::new();
        watched.look();
        watched.primary_has(100, 70);
        watched.look();
        watched.primary_has(100, 100);
        assert_eq!(watched.look(), [FIRST]);
        watched.dies(FIRST);
        assert_eq!(watched.look(), [SECOND]);
    }

    #[test]
    fn without_its_primary_a_replica_is_not_judged_by_its_age() {
        let mut watched = Watched::new();
        watched.look();
        watched.dies(PRIMARY);
        let mut cut_off = healthy_info("b", Role::Replica);
        cut_off.primary_link_up = false;
        watched.seen.insert(FIRST, up(cut_off));
        assert_eq!(watched.look(), [FIRST, SECOND]);
        watched.seen.clear();
        assert_eq!(watched.look(), [FIRST, SECOND], "a new leader has seen nothing yet");
    }

    #[test]
    fn an_operator_overrides_what_is_found_for_a_while() {
        let mut watched = Watched::new();
        watched.look();
        let decide = |watched: &mut Watched, address, serves| {
            let reads =
                Some(ReadOverride { serves, until: Some(Timestamp(watched.now + 5_000)), reason: "tried".into() });
            let name = group().name;
            watched.apply(Command::OverrideReads { name, address, reads });
        };
        decide(&mut watched, FIRST, false);
        assert_eq!(watched.look(), [SECOND]);
        decide(&mut watched, SECOND, false);
        assert_eq!(watched.look(), [], "also the last one");
        decide(&mut watched, SECOND, true);
        watched.primary_has(100, 10);
        assert_eq!(watched.look(), [SECOND], "however far it is behind");
        watched.now += 5_000;
        assert_eq!(watched.look(), [FIRST], "the decisions are over");
    }

    #[test]
    fn a_promoted_replica_serves_no_reads_from_the_entry_on_that_promotes_it() {
        let mut watched = Watched::new();
        watched.look();
        let group = watched.state.groups().next().unwrap().clone();
        let proof =
            cfgserver_state::SwitchProof { run_id: cfgserver_model::RunId::new("b"), lineage: None, fork: None };
        watched.apply(Command::Adopt { group: group.id, on: group.version, primary: FIRST, proof, why: None });
        let pool = watched.state.pools().next().unwrap();
        assert_eq!(pool.readable.of(&group.name), Some(&BTreeSet::from([SECOND])));
        assert_eq!(pool.readable.version, pool.version);
    }
}
