//! Random commands against the state machine: whatever is committed, no invariant breaks, the same log gives the
//! same bytes, and the address of a group moves along one chain.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName, Split, SplitStage};
use cfgserver_model::ring::RingConfig;
use cfgserver_model::{
    Address, EventKind, FailoverAbortReason, FailoverKind, GroupId, GroupName, HostName, InstanceRef, Member,
    ReconfStep, RunId, Setting, SettingOverrides, SplitCandidate, Timestamp,
};
use cfgserver_state::{
    Command, CommandOutcome, Entry, FleetChange, LEVEL, MembersChange, NewGroup, PlannedWorkChange, PoolChange,
    Rejection, ResetGroup, SplitChange, State, SwitchProof, apply, check,
};
use proptest::prelude::*;

fn at(port: u16) -> Address {
    Address::parse("10.0.0.1", &port.to_string()).unwrap()
}

fn run_id(port: u16) -> RunId {
    RunId::new(port.to_string())
}

fn name(index: u8) -> GroupName {
    GroupName::new(format!("g-{index}")).unwrap()
}

/// A command in the making: `Draft::finish` fills in versions and epochs from the state, mostly right ones.
#[derive(Clone, Debug)]
struct Draft {
    kind: u8,
    group: u8,
    port: u16,
    stale: bool,
    flag: bool,
}

impl Draft {
    fn finish(&self, state: &State) -> Command {
        let name = name(self.group);
        let known = state.group_named(name.as_str());
        let group = known.map_or(GroupId(99), |group| group.id);
        let on = known.map_or(0, |group| group.version).saturating_sub(u64::from(self.stale));
        let epoch = known.map_or(0, |group| group.epoch);
        let parting = self.parting(state);
        let candidate = at(self.port);
        let proof = SwitchProof { run_id: run_id(self.port), lineage: None, fork: None };
        match self.kind {
            2 if self.flag => Command::Name {
                group,
                on,
                hosts: [(candidate, HostName::new(&format!("h{}", self.port % 2)).unwrap())].into(),
            },
            12 if self.stale => Command::Readdress {
                group,
                on: known.map_or(0, |group| group.version),
                from: known.map_or(candidate, |group| group.primary),
                to: Address {
                    ip: [10, 0, 0, 1 + (self.port % 3) as u8].into(),
                    ..known.map_or(candidate, |group| group.primary)
                },
            },
            0 if self.stale => Command::Configure {
                host: HostName::new(&format!("h{}", self.port % 2)).ok().filter(|_| self.flag),
                name,
                primary: candidate,
                quorum: u32::from(self.flag) + 1,
                settings: vec![Setting::ParallelSyncs(u32::from(self.port % 3))],
            },
            0 => Command::Monitor {
                host: HostName::new(&format!("h{}", self.port % 2)).ok().filter(|_| self.flag),
                name,
                primary: candidate,
                quorum: u32::from(self.flag) + 1,
                settings: Vec::new(),
            },
            1 => Command::Remove { name },
            2 => Command::Set { name, settings: vec![Setting::Quorum(u32::from(self.port % 3))] },
            3 => {
                let forget = [candidate].into();
                Command::Reset { groups: vec![ResetGroup { group, on, forget }] }
            }
            4 | 5 => Command::Learn { group, on, members: [(candidate, self.member())].into() },
            6 => Command::Outage { group, on, votes: 2, silent_ms: None, replicas: BTreeMap::new() },
            7 => Command::OutageOver { group, on },
            8 | 9 => {
                let kind = if self.flag { FailoverKind::Automatic } else { FailoverKind::Operator };
                Command::OpenFailover {
                    group,
                    on,
                    kind,
                    votes: 2,
                    silent_ms: None,
                    candidate,
                    run_id: run_id(self.port),
                    check: Default::default(),
                    gap_ms: None,
                    cutoffs: BTreeMap::new(),
                    why: None,
                }
            }
            10 | 11 => Command::CompletePromotion { group, on, epoch, proof },
            12 => Command::AbortFailover { group, on, epoch, fault: FailoverAbortReason::Timeout },
            13 => {
                let step = if self.flag { ReconfStep::Sent } else { ReconfStep::Done };
                Command::Reconfigured { group, on, epoch, steps: [(candidate, step)].into() }
            }
            14 => Command::EndFailover { group, on, epoch, timed_out: self.flag },
            16 => Command::ApplyFleet { change: Box::new(self.fleet_change(state)) },
            18 => Command::ApplyFleet { change: Box::new(self.new_split(state)) },
            19..=22 if parting.is_some() => parting.unwrap_or(Command::Noop),
            19 | 20 => Command::OpenSplit {
                group,
                on,
                candidate,
                run_id: run_id(self.port),
                twin: SplitCandidate { address: at(self.twin()), run_id: run_id(self.twin()) },
                why: None,
            },
            21 | 22 => Command::CompleteSplit { group, on, epoch, twin: proof.clone(), proof },
            23 => Command::Planned { change: self.split_step(state, group) },
            _ => Command::Adopt { group, on, primary: candidate, proof, why: None },
        }
    }

    /// A pool with one group or two, which may be new; or a pool or a group less.
    fn fleet_change(&self, state: &State) -> FleetChange {
        let pool = PoolName::new(format!("p-{}", self.port % 2)).unwrap();
        let on = state.pool(pool.as_str()).map_or(0, |pool| pool.changed);
        let on = on.saturating_sub(u64::from(self.stale));
        let groups = if self.flag { vec![0, 1] } else { vec![self.group] };
        let server = |group: &u8| PoolServer {
            name: ServerName::new(&format!("s{group}")).unwrap(),
            weight: 1,
            group: name(*group),
        };
        let config = PoolConfig::new(RingConfig::default(), groups.iter().map(server).collect());
        let config = (self.port != 5).then(|| config.into());
        let mut change = FleetChange::default();
        change.pools.insert(pool, PoolChange { on, config });
        match state.group_named(name(self.group).as_str()) {
            Some(group) if self.port == 5 => _ = change.removed.insert(group.name.clone(), group.created),
            Some(_) => {}
            None => {
                let new = NewGroup {
                    primary: at(self.port),
                    instances: vec![(at(self.port), None), (at(self.port + 1), Some(run_id(9)))],
                    quorum: 1,
                    own: Default::default(),
                };
                change.groups.insert(name(self.group), new);
            }
        }
        change
    }

    /// The port of the instance that leads the other half of a split.
    fn twin(&self) -> u16 {
        self.port % 5 + 1
    }

    /// The next command of a split that is pending, with two candidates that fit.
    fn parting(&self, state: &State) -> Option<Command> {
        let (.., split) = state.splits().find(|(_, _, split)| split.is_pending() && !self.stale)?;
        let group = state.group_named(split.from.as_str())?;
        let (id, on) = (group.id, group.version);
        let proof = |run_id: &RunId| SwitchProof { run_id: run_id.clone(), lineage: None, fork: None };
        if let Some(failover) = &group.failover {
            return Some(Command::CompleteSplit {
                group: id,
                on,
                epoch: group.epoch,
                proof: proof(&failover.candidate_run_id),
                twin: proof(&failover.twin.as_ref()?.run_id),
            });
        }
        let process = |address: &Address| Some((*address, group.members.get(address)?.run_id.clone()?));
        let stays = |address: &&Address| !split.instances.contains(address);
        let (candidate, run_id) = group.replicas().map(|(address, _)| address).filter(stays).find_map(process)?;
        let (address, twin) = split.instances.iter().find_map(process)?;
        Some(Command::OpenSplit {
            group: id,
            on,
            candidate,
            run_id,
            twin: SplitCandidate { address, run_id: twin },
            why: None,
        })
    }

    /// Server s0 or s1 of a pool gets a group of its own, with an instance or two that copy its old group.
    fn new_split(&self, state: &State) -> FleetChange {
        let pool = PoolName::new(format!("p-{}", self.port % 2)).unwrap();
        let from = name(self.group);
        let new = name((self.group + 1 + u8::from(self.flag)) % 3);
        let copies =
            |port: &u16| state.group_named(from.as_str()).is_some_and(|group| group.members.contains_key(&at(*port)));
        let instances = [self.twin(), self.twin() % 5 + 1];
        let split = Split {
            from: from.clone(),
            servers: BTreeSet::from([ServerName::new(&format!("s{}", self.group)).unwrap()]),
            kin: BTreeSet::from([from.clone(), new.clone()]),
            instances: instances.into_iter().filter(copies).map(at).collect(),
            quorum: 1,
            own: SettingOverrides::default(),
            names: 0,
            since: Timestamp(0),
            version: 0,
            ignored_proxies: BTreeSet::new(),
            stage: SplitStage::Copying,
            histories: BTreeMap::new(),
        };
        FleetChange { splits: BTreeMap::from([(pool, BTreeMap::from([(new, split)]))]), ..FleetChange::default() }
    }

    /// The next step of any split; or the group that is to split gives it up.
    fn split_step(&self, state: &State, group: GroupId) -> PlannedWorkChange {
        let known = state.splits().next().filter(|_| !self.stale);
        let Some((pool, new, split)) = known else {
            let change = MembersChange::Cancel;
            return PlannedWorkChange::Members { group, change };
        };
        let on = split.version;
        let change = match &split.stage {
            SplitStage::Cleaning { left } => {
                SplitChange::Cleaned { on, group: left.iter().next().unwrap_or(new).clone() }
            }
            _ => SplitChange::Followed { on },
        };
        PlannedWorkChange::Split { pool: pool.name.clone(), group: new.clone(), change }
    }

    fn member(&self) -> Member {
        Member { run_id: Some(run_id(self.port)), synced: !self.stale, ..Member::default() }
    }
}

/// What clients get that ask for these names.
fn known_primaries(state: &State, names: &[GroupName]) -> BTreeMap<GroupName, Address> {
    let group = |name: &GroupName| state.group_named(name.as_str()).or_else(|| state.group_before_split(name.as_str()));
    let known = |name: &GroupName| Some((name.clone(), group(name)?.primary));
    names.iter().filter_map(known).collect()
}

fn draft() -> impl Strategy<Value = Draft> {
    (0..24_u8, 0..3_u8, 1..6_u16, prop::bool::weighted(0.1), any::<bool>())
        .prop_map(|(kind, group, port, stale, flag)| Draft { kind, group, port, stale, flag })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_log_breaks_an_invariant(drafts in prop::collection::vec(draft(), 1..250)) {
        cfgserver_test_support::run_in_background();
        let (mut state, mut twin) = (State::default(), State::default());
        let upgraded = Entry::new(Command::Raise { level: LEVEL }, Timestamp(0));
        prop_assert_eq!(apply(&mut state, &upgraded), apply(&mut twin, &upgraded));
        let names: Vec<GroupName> = (0..3).map(name).collect();
        for (index, draft) in drafts.iter().enumerate() {
            let entry = Entry::new(draft.finish(&state), Timestamp(index as u64));
            let revision = state.revision();
            let mut told: BTreeMap<GroupName, Address> = known_primaries(&state, &names);
            let applied = apply(&mut state, &entry);
            let broken = matches!(applied.outcome, CommandOutcome::Rejected(Rejection::Broken(_)));
            prop_assert!(!broken, "{:?} by {entry:?}", applied.outcome);
            prop_assert_eq!(&applied, &apply(&mut twin, &entry));
            prop_assert_eq!(check(&state, &applied.touched), Ok(()));
            prop_assert!(state.revision() >= revision);
            prop_assert!(applied.events.is_empty() || state.revision() > revision);
            for event in &applied.events {
                prop_assert_eq!(event.revision, Some(state.revision()));
                match &event.kind {
                    EventKind::Unmonitor(InstanceRef::Primary { group, .. }) => _ = told.remove(group),
                    EventKind::Monitor {
                        primary: InstanceRef::Primary { group, address },
                        ..
                    } => _ = told.entry(group.clone()).or_insert(*address),
                    EventKind::Switch { group, from, to } => {
                        prop_assert_eq!(told.insert(group.clone(), *to), Some(*from), "a gap in the chain");
                    }
                    _ => {}
                }
            }
            for (name, primary) in known_primaries(&state, &names) {
                let told = told.get(&name).copied().unwrap_or(primary);
                prop_assert_eq!(told, primary, "the last address told is the current one");
            }
        }
        let records = state.all_records().into_iter().map(|record| (record.key, record.value.unwrap()));
        prop_assert_eq!(State::from_records(records).unwrap(), twin);
    }
}
