//! Fixed values: every variant, every field filled.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{
    Address, AofSize, AutoFailover, ClusterId, Cutoff, FailoverAbortReason, FailoverKind, GroupId, GroupMode,
    GroupName, HostName, IdentityPolicy, Lineage, Member, MyId, Node, NodeRole, OrderAuthority, PlannedWorkMode,
    Quarantine, ReconfStep, ReplicationPosition, RunId, Setting, Timestamp,
};
use cfgserver_state::{
    AnnouncedAddress, Command, Entry, Relocation, ResetGroup, SharedSetting, SharedSettings, StateHeader, SwitchProof,
};
use openraft::EntryPayload;

use crate::consensus::types::{LogEntry, LogId};

pub(super) fn log_id(index: u64) -> LogId {
    LogId { leader_id: openraft::vote::leader_id_std::CommittedLeaderId::new(7), index }
}

pub(super) fn node(id: u64) -> Node {
    Node {
        address: format!("10.0.0.{id}:26379"),
        incarnation: format!("ab0{id}"),
        my_id: MyId(format!("cd0{id}").into()),
        role: if id == 1 { NodeRole::Voter } else { NodeRole::Learner },
        labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
    }
}

pub(super) fn membership() -> openraft::Membership<u64, Node> {
    openraft::Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, node(1)), (2, node(2))])).unwrap()
}

pub(super) fn entry(payload: EntryPayload<Entry, openraft::Membership<u64, Node>>) -> LogEntry {
    LogEntry { log_id: log_id(9), payload }
}

pub(super) fn normal(command: Command) -> LogEntry {
    let at = Timestamp(1_700_000_000_000);
    entry(EntryPayload::Normal(Entry::new(command, at)))
}

pub(super) fn name(text: &str) -> GroupName {
    GroupName::new(text).unwrap()
}

pub(super) fn v4(last: u8) -> Address {
    format!("10.0.0.{last}:6379").parse().unwrap()
}

pub(super) fn host() -> HostName {
    HostName::new("redis-1.example").unwrap()
}

pub(super) fn v6() -> Address {
    "[2001:db8::1]:6380".parse().unwrap()
}

pub(super) fn run_id(letter: char) -> RunId {
    RunId::new(letter.to_string().repeat(40))
}

pub(super) fn member() -> Member {
    Member {
        run_id: Some(run_id('a')),
        lineage: Some(lineage()),
        synced: true,
        non_empty: true,
        quarantine: Some("unknown process".into()),
        priority: None,
        joining: false,
        ..Member::default()
    }
}

fn held_member() -> Member {
    Member {
        quarantine: Some(Quarantine::MORE_DATA.into()),
        missed: Some(ReplicationPosition { replid: "e".repeat(40).into(), offset: 1_100 }.into()),
        cutoff: Some(Cutoff::GivenUp { keys: Some(10), offset: Some(1_000) }),
        ..member()
    }
}

fn lineage() -> Lineage {
    Lineage { replid: "e".repeat(40).into(), replid2: Some("f".repeat(40).into()) }
}

fn proof() -> SwitchProof {
    SwitchProof { run_id: run_id('b'), lineage: Some(lineage()), fork: None }
}

pub(super) fn steps() -> BTreeMap<Address, ReconfStep> {
    BTreeMap::from([
        (v4(1), ReconfStep::Waiting),
        (v4(2), ReconfStep::Sent),
        (v4(3), ReconfStep::InProgress),
        (v4(4), ReconfStep::Done),
        (v6(), ReconfStep::GivenUp),
    ])
}

fn settings() -> Vec<Setting> {
    vec![
        Setting::Quorum(2),
        Setting::DownAfterMs(30_000),
        Setting::FailoverTimeoutMs(180_000),
        Setting::ParallelSyncs(1),
        Setting::RefusedAfterMs(500),
        Setting::RebootDownAfterMs(60_000),
        Setting::Mode(GroupMode::Manage),
        Setting::Mode(GroupMode::Observe),
        Setting::Identity(IdentityPolicy::Open),
        Setting::Identity(IdentityPolicy::Strict),
        Setting::AuthUser("user".to_owned()),
        Setting::AuthPass("secret".to_owned().into()),
    ]
}

pub(super) fn later_settings() -> Vec<Setting> {
    vec![
        Setting::RenameCommand { command: "CONFIG".to_owned(), to: "secret".to_owned() },
        Setting::NotificationScript("/bin/tell".to_owned()),
        Setting::ClientReconfigScript("/bin/move".to_owned()),
    ]
}

fn maintenance() -> Vec<Setting> {
    let end = Timestamp(1_700_000_000_000);
    let all = [AutoFailover::On, AutoFailover::Off, AutoFailover::OffUntil(end)];
    all.map(Setting::Automatic).into()
}

fn faults() -> [FailoverAbortReason; 5] {
    [
        FailoverAbortReason::NoGoodReplica,
        FailoverAbortReason::Candidate("it died".into()),
        FailoverAbortReason::PrimaryBack,
        FailoverAbortReason::Timeout,
        FailoverAbortReason::Primary("did not step down in time".into()),
    ]
}

/// Every command, with every fault, kind and step.
pub(super) fn commands() -> Vec<Command> {
    let (group, on, epoch) = (GroupId(7), 300, 70_000);
    let open = |kind| Command::OpenFailover {
        group,
        on,
        kind,
        votes: 2,
        silent_ms: (kind == FailoverKind::Automatic).then_some(1_000),
        candidate: v4(2),
        run_id: run_id('b'),
        check: Default::default(),
        gap_ms: (kind == FailoverKind::Exited).then_some(20_000),
        cutoffs: BTreeMap::new(),
        why: None,
    };
    let mut commands = vec![
        Command::Noop,
        Command::Monitor { host: None, name: name("orders"), primary: v4(1), quorum: 2, settings: Vec::new() },
        Command::Remove { name: name("orders") },
        Command::Set { name: name("orders"), settings: settings() },
        Command::Reset { groups: vec![ResetGroup { group, on, forget: BTreeSet::from([v4(2), v6()]) }] },
        Command::Learn { group, on, members: BTreeMap::from([(v4(1), member()), (v6(), Member::default())]) },
        Command::Outage {
            group,
            on,
            votes: 2,
            silent_ms: None,
            replicas: BTreeMap::from([(v4(2), "never synced".into())]),
        },
        Command::OutageOver { group, on },
        open(FailoverKind::Automatic),
        open(FailoverKind::Operator),
        open(FailoverKind::Emptied),
        open(FailoverKind::Coordinated),
        open(FailoverKind::Exited),
        Command::UndoFailover { group, on, epoch, fault: FailoverAbortReason::Timeout },
        Command::CompletePromotion { group, on, epoch, proof: proof() },
    ];
    commands.extend(faults().map(|fault| Command::AbortFailover { group, on, epoch, fault }));
    commands.extend([
        Command::Reconfigured { group, on, epoch, steps: steps() },
        Command::EndFailover { group, on, epoch, timed_out: true },
        Command::Adopt { group, on, primary: v4(2), proof: proof(), why: None },
        Command::Repaired { group, on, member: v4(1), was_primary: true },
        Command::Bridge { group, on, bridges: BTreeSet::from([v4(2)]) },
        Command::Keep { keepers: BTreeMap::from([(group, Some(v4(9))), (GroupId(7), None)]) },
        Command::LoseWrites { group, lost: super::history::lost_writes() },
        Command::Nodes { nodes: BTreeMap::from([(1, node(1)), (2, node(2))]) },
        Command::Found { protected: false, defaults: Default::default(), level: 0, cluster: ClusterId("0011".into()) },
        Command::Configure { host: None, name: name("orders"), primary: v4(1), quorum: 2, settings: settings() },
        Command::Monitor {
            host: None,
            name: name("orders"),
            primary: v4(1),
            quorum: 2,
            settings: vec![Setting::DownAfterMs(5_000)],
        },
        Command::Set { name: name("orders"), settings: later_settings() },
        Command::Share {
            settings: vec![
                SharedSetting::ResolveHostnames(true),
                SharedSetting::AnnounceHostnames(false),
                SharedSetting::AnnounceHost { node: 2, host: "db".to_owned() },
                SharedSetting::AnnouncePort { node: 2, port: 26_380 },
            ],
        },
        Command::Monitor { name: name("orders"), primary: v4(1), host: Some(host()), quorum: 2, settings: Vec::new() },
        Command::Configure {
            name: name("orders"),
            primary: v4(1),
            host: Some(host()),
            quorum: 2,
            settings: Vec::new(),
        },
        Command::Name { group, on, hosts: BTreeMap::from([(v4(2), host())]) },
        Command::Readdress { group, on, from: v4(2), to: v4(3) },
        Command::Relocate {
            groups: vec![Relocation { group, on, moves: BTreeMap::from([(v4(2), Some(v4(3))), (v4(3), None)]) }],
        },
        Command::Prove { group, on },
        Command::Stand { on: OrderAuthority::Ready, next: OrderAuthority::Watches { others: "10.0.0.9".into() } },
        Command::CountOnce { group, on, address: v4(2), others: BTreeSet::from([v4(3)]) },
        Command::Set { name: name("orders"), settings: maintenance() },
        Command::Raise { level: 2 },
        Command::ApplyFleet { change: Box::new(super::fleet::change()) },
        Command::Set { name: name("orders"), settings: vec![Setting::Tls(true), Setting::TlsName("a".to_owned())] },
        Command::Set { name: name("orders"), settings: vec![Setting::OtherAuthPass("next secret".to_owned().into())] },
    ]);
    commands.push(super::history::found());
    commands.extend(super::users::commands());
    commands.extend(super::fleet::read_commands());
    commands.extend([super::planned::commands(), super::splits::commands()].concat());
    commands.extend(super::rollout::commands());
    commands.extend(super::redis_clusters::commands());
    commands.extend(super::joined::commands());
    commands.extend([
        Command::Set { name: name("orders"), settings: vec![Setting::ConfirmingReplicas(2)] },
        Command::Durability { group, on, record: Box::new(super::groups::durability()) },
        Command::Set {
            name: name("orders"),
            settings: vec![
                Setting::BusyDownAfterMs(30_000),
                Setting::ConfigRewrite(false),
                Setting::Outside(cfgserver_model::OutsideAddresses::default()),
            ],
        },
        Command::Rewritten {
            group,
            process: run_id('a'),
            error: Some("ERR Rewriting config file: Permission denied".into()),
        },
        Command::Supervised { group },
        Command::Learn { group, on, members: BTreeMap::from([(v4(1), held_member())]) },
        Command::OpenFailover {
            group,
            on,
            kind: FailoverKind::Automatic,
            votes: 2,
            silent_ms: None,
            candidate: v4(2),
            run_id: run_id('b'),
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::from([
                (v4(1), Cutoff::Left { keys: 10, snapshot_keys: Some(12) }),
                (v4(3), Cutoff::Lacking { keys: 10 }),
                (v4(4), Cutoff::Appended { keys: 10, after: AofSize { bytes: 500, omits_base: true } }),
            ]),
            why: None,
        },
        Command::Set { name: name("orders"), settings: vec![Setting::PartitionPause(false)] },
    ]);
    commands.extend(super::credentials::commands());
    commands.push(Command::NoticeLines { name: name("orders"), lines: super::noticed_lines::all() });
    commands.extend(super::merges::commands());
    commands
}

pub(super) fn header() -> StateHeader {
    StateHeader {
        cluster: Some(ClusterId("0011".into())),
        level: 1,
        founded: 0,
        revision: 300,
        now: Timestamp(1_700_000_000_000),
        next_group: 8,
        nodes: BTreeMap::from([(1, node(1)), (2, node(2))]),
        removed: BTreeSet::from([3, 4]),
        shared: SharedSettings::default(),
        fleet: None,
        planned_work: PlannedWorkMode::Off,
        generation: 0,
        standing: OrderAuthority::Acts,
        ..StateHeader::default()
    }
}

/// What is not written while nobody has set it: nodes that know nothing of it read and write the same bytes.
pub(super) fn shared() -> SharedSettings {
    SharedSettings {
        resolve_hostnames: true,
        announce_hostnames: true,
        protect_local: false,
        trusts_local: false,
        closed: false,
        outside: BTreeMap::new(),
        announced: BTreeMap::from([(2, AnnouncedAddress { host: "db".to_owned(), port: 26_380 })]),
    }
}
