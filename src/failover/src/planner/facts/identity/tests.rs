use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member};
use cfgserver_model::{Lineage, LoadedKeys, ReplicaLine, Switch, Timestamp};
use cfgserver_state::{Command, Entry, LEVEL, State, apply};

use super::*;
use crate::planner::facts::history::has_other_data;
use crate::planner::testing::OtherGroup;

const FOREIGN: &str = "192.168.0.9:6379";

fn lineage(replid: &str) -> Option<Lineage> {
    Some(Lineage { replid: replid.into(), replid2: None })
}

fn foreign_evidence(
    group: &Group,
    elsewhere: &dyn FleetLookup,
    address: Address,
    member: &Member,
    info: &InstanceInfo,
) -> Option<Quarantine> {
    match identify(group, elsewhere, (address, member), info, &DataDir::Unknown) {
        Identity::Unrelated(why) => Some(why),
        Identity::Member | Identity::Undecided => None,
    }
}

fn why(address: Address, info: &InstanceInfo) -> Option<String> {
    foreign_evidence(&group(), &OtherGroup, address, &member("b"), info).map(|why| why.to_string())
}

#[test]
fn a_restarted_process_stays_a_member() {
    assert_eq!(why(ADDRESSES[1], &healthy_info("restarted", Role::Replica)), None);
    let mut emptied = healthy_info("restarted", Role::Replica);
    emptied.lineage = lineage("fresh");
    assert_eq!(why(ADDRESSES[1], &emptied), None);
}

#[test]
fn address_run_id_and_data_of_another_group_are_evidence() {
    let address = why(ADDRESSES[2], &healthy_info("b", Role::Replica)).unwrap();
    assert_eq!(address, "its address belongs to group 'other'");
    let run_id = why(ADDRESSES[1], &healthy_info("theirs", Role::Replica)).unwrap();
    assert_eq!(run_id, "its run id belongs to group 'other'");
    let mut data = healthy_info("b", Role::Replica);
    data.lineage = lineage("their-data");
    let data = why(ADDRESSES[1], &data).unwrap();
    assert!(data.starts_with("its data belongs to group 'other'; if it belongs to g, "));
    assert!(data.ends_with(": redis-cli -h 10.0.0.2 -p 6379 REPLICAOF 10.0.0.1 6379"), "{data}");
}

/// The other half's primary still shows the id from before the split. This half's primary has had two more since.
#[test]
fn a_snapshot_from_before_a_split_is_not_the_data_of_the_other_half() {
    let half = Group { histories: vec!["their-data".into()], ..group() };
    let mut restarted = healthy_info("restarted", Role::Replica);
    (restarted.primary, restarted.primary_link_up) = (None, false);
    restarted.lineage = lineage("their-data");
    let evidence = |group: &Group| foreign_evidence(group, &OtherGroup, ADDRESSES[1], &member("b"), &restarted);
    assert_eq!(evidence(&half), None);
    assert!(evidence(&group()).is_some(), "a group that never had this id");
}

/// An instance of another group was restarted at the address of a member.
#[test]
fn a_restarted_master_of_another_group_is_detected_by_its_second_replication_id() {
    let mut restarted = healthy_info("new", Role::Primary);
    restarted.lineage = Some(Lineage { replid: "fresh".into(), replid2: Some("their-data".into()) });
    let data = why(ADDRESSES[1], &restarted).unwrap();
    assert!(data.starts_with("its data belongs to group 'other'"), "{data}");
    assert_eq!(why(ADDRESSES[0], &restarted), None, "a primary that was split off on purpose");
}

#[test]
fn replication_with_unknown_instances_is_evidence_only_without_the_groups_lineage() {
    let unknown: Address = FOREIGN.parse().unwrap();
    let mut follower = healthy_info("b", Role::Replica);
    follower.primary = Some(unknown);
    assert_eq!(why(ADDRESSES[1], &follower), None, "the same primary under another address");
    follower.lineage = lineage("fresh");
    assert!(why(ADDRESSES[1], &follower).unwrap().starts_with("follows "));
    let mut master = healthy_info("b", Role::Primary);
    master.lineage = lineage("fresh");
    master.replicas.push(ReplicaLine { address: unknown, offset: 1 });
    assert!(why(ADDRESSES[1], &master).unwrap().starts_with("has replica "));
    assert_eq!(why(ADDRESSES[0], &master), None, "the primary's replicas are discovered");
    let mut group = group();
    let mut is_foreign = |master: &InstanceInfo, was_primary: bool| {
        group.switches = Vec::from_iter(was_primary.then(|| Switch {
            revision: 1,
            from: ADDRESSES[1],
            from_host: None,
            to: ADDRESSES[0],
            epoch: 1,
            at: Timestamp(1),
            automatic: true,
            fork: None,
            from_run_id: None,
            to_run_id: None,
            to_replid: None,
        }));
        foreign_evidence(&group, &OtherGroup, ADDRESSES[1], &member("b"), master).is_some()
    };
    assert!(is_foreign(&master, false));
    assert!(!is_foreign(&master, true), "a former primary keeps its replicas");
    (follower.primary_link_up, follower.primary_link_down_ms) = (false, None);
    assert_eq!(why(ADDRESSES[1], &follower), None, "an outdated replicaof has no link");
}

/// A replica was restarted, and Redis had saved the keeper as its primary.
#[test]
fn the_address_of_a_keeper_is_no_evidence_also_when_it_is_gone() {
    let mut state = State::default();
    let mut done = |command| _ = apply(&mut state, &Entry::new(command, Timestamp(1)));
    done(Command::Raise { level: LEVEL });
    done(Command::Monitor { name: group().name, primary: ADDRESSES[0], host: None, quorum: 1, settings: Vec::new() });
    let keeper: Address = "10.0.0.9:6390".parse().unwrap();
    let mut restarted = healthy_info("restarted", Role::Replica);
    (restarted.primary, restarted.lineage) = (Some(keeper), lineage("fresh"));
    let id = state.groups().next().unwrap().id;
    for (present, is_strange) in [(None, true), (Some(keeper), false), (None, false)] {
        let keepers = [(id, present)].into();
        apply(&mut state, &Entry::new(Command::Keep { keepers }, Timestamp(2)));
        let group = state.group(id).unwrap();
        let why = foreign_evidence(group, &state, ADDRESSES[1], &member("b"), &restarted);
        assert_eq!(why.is_some(), is_strange, "{present:?}: {why:?}");
    }
}

/// A replica was promoted by hand and restarted as a replica: it and the primary followed each other for good.
#[test]
fn a_primary_with_a_copy_of_its_own_replica_has_the_data_of_the_group() {
    let mut group = group();
    let mut promoted = member("b");
    promoted.lineage =
        Some(Lineage { replid: "promoted".into(), replid2: group.primary_lineage().map(|ours| ours.replid.clone()) });
    let mut turned = healthy_info("a", Role::Replica);
    turned.lineage = lineage("promoted");
    let copied_other = |group: &Group, address| has_other_data(group, &group.members[&address], &turned);
    assert!(copied_other(&group, ADDRESSES[0]), "of nobody here");
    group.members.insert(ADDRESSES[1], promoted.clone());
    assert!(!copied_other(&group, ADDRESSES[0]));
    group.members.insert(ADDRESSES[2], member("c"));
    assert!(copied_other(&group, ADDRESSES[2]), "another replica lacks the writes of the primary");
    promoted.synced = false;
    group.members.insert(ADDRESSES[1], promoted);
    assert!(copied_other(&group, ADDRESSES[0]), "that one had copied other data");
}

#[test]
fn a_strict_group_trusts_only_recorded_processes() {
    let mut group = group();
    group.config.identity = IdentityPolicy::Strict;
    let strict = |address, member: &Member, run_id| {
        foreign_evidence(&group, &OtherGroup, address, member, &healthy_info(run_id, Role::Replica)).is_some()
    };
    assert!(!strict(ADDRESSES[1], &member("b"), "b"));
    assert!(strict(ADDRESSES[1], &member("b"), "restarted"));
    assert!(strict(ADDRESSES[1], &Member::default(), "b"), "a discovered replica waits too");
    assert!(!strict(ADDRESSES[0], &Member::default(), "a"), "MONITOR vouched for its primary");
}

/// A master without a replication id of the group at the address of a replica, whose files are on record.
struct Occupant {
    group: Group,
    member: Member,
    info: InstanceInfo,
    dir: DataDir,
}

impl Occupant {
    fn with_files(config_file: Option<&str>, dir: &str) -> Self {
        let files = InstanceFiles { config_file: Some("/etc/redis.conf".into()), dir: "/var/lib/redis".into() };
        Self {
            group: group(),
            member: Member { files: Some(files.into()), ..member("b") },
            info: InstanceInfo {
                config_file: config_file.map(Into::into),
                lineage: lineage("fresh"),
                ..healthy_info("new", Role::Primary)
            },
            dir: DataDir::Known(dir.into()),
        }
    }

    fn unrelated() -> Self {
        Self::with_files(Some("/etc/billing.conf"), "/srv/billing")
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn identity(mut self) -> Identity {
        self.group.members.insert(ADDRESSES[1], self.member.clone());
        identify(&self.group, &OtherGroup, (ADDRESSES[1], &self.member), &self.info, &self.dir)
    }

    fn kind(self) -> Option<QuarantineKind> {
        match self.identity() {
            Identity::Unrelated(why) => Some(why.kind),
            Identity::Member | Identity::Undecided => None,
        }
    }
}

#[test]
fn files_tell_an_unrelated_server_from_a_member_and_the_number_of_keys_does_not() {
    for keys in [1, 700, 100_000_000] {
        let kind = |config_file, dir| Occupant::with_files(config_file, dir).with(|it| it.info.keys = keys).kind();
        assert_eq!(kind(Some("/etc/billing.conf"), "/srv/billing"), Some(QuarantineKind::ForeignFiles));
        assert_eq!(kind(None, "/srv/billing"), Some(QuarantineKind::ForeignFiles));
        assert_eq!(kind(Some("/etc/redis.conf"), "/mnt/new-disk"), None);
        assert_eq!(kind(Some("/etc/valkey.conf"), "/var/lib/redis"), None);
    }
}

#[test]
fn other_files_prove_nothing_while_they_are_unknown_or_other_evidence_speaks_for_the_process() {
    let is_member = |change: fn(&mut Occupant)| Occupant::unrelated().with(change).identity() == Identity::Member;
    assert!(is_member(|it| it.dir = DataDir::Unknown), "CONFIG is denied");
    assert!(is_member(|it| it.member.files = None), "recorded by an earlier release");
    assert!(is_member(|it| it.info.keys = 0), "it has nothing to lose");
    assert!(is_member(|it| it.info.lineage = lineage("data")));
    assert!(is_member(|it| (it.info.role, it.info.primary) = (Role::Replica, Some(ADDRESSES[0]))));
    let restored = Occupant::unrelated().with(|it| it.group.unproven = true);
    assert_eq!(restored.identity(), Identity::Undecided);
}

/// The queue of another application is empty now and then.
#[test]
fn a_quarantine_for_other_files_outlasts_an_empty_moment_and_ends_with_the_return_of_the_member() {
    let empty = |it: &mut Occupant| (it.member.quarantine, it.info.keys) = (Some(Quarantine::FOREIGN_FILES.into()), 0);
    assert_eq!(Occupant::unrelated().with(empty).kind(), Some(QuarantineKind::ForeignFiles));
    assert_eq!(Occupant::with_files(None, "/var/lib/redis").with(empty).kind(), None);
}

#[test]
fn a_quarantine_of_an_earlier_release_stays_until_the_instance_follows_or_is_empty() {
    let kind = |change: fn(&mut Occupant)| {
        let stored =
            "has keys that this group never had; if it belongs to g, this deletes its keys and adds it: redis-cli";
        let alike = Occupant::with_files(Some("/etc/redis.conf"), "/var/lib/redis");
        alike.with(|it| it.member.quarantine = Some(stored.into())).with(change).kind()
    };
    assert_eq!(kind(|_| {}), Some(QuarantineKind::ForeignKeys));
    let has_id_of_empty_file =
        |it: &mut Occupant| (it.info.lineage, it.info.loaded) = (lineage("data"), LoadedKeys::Snapshot(0));
    assert_eq!(kind(has_id_of_empty_file), Some(QuarantineKind::ForeignKeys));
    assert_eq!(kind(|it| it.info.keys = 0), None);
    assert_eq!(kind(|it| (it.info.role, it.info.primary) = (Role::Replica, Some(ADDRESSES[0]))), None);
}

#[test]
fn a_master_that_was_never_a_replica_or_got_keys_while_joining_is_unrelated() {
    let alike = || Occupant::with_files(Some("/etc/redis.conf"), "/var/lib/redis");
    let never_seen = alike().with(|it| (it.member, it.info.keys) = (Member::default(), 0));
    assert!(matches!(never_seen.identity(), Identity::Unrelated(why) if why.starts_with(NEVER_FOLLOWED)));
    let joining = |keys| alike().with(|it| (it.member.joining, it.member.synced, it.info.keys) = (true, false, keys));
    assert_eq!([joining(0).kind(), joining(1).kind()], [None, Some(QuarantineKind::ForeignKeys)]);
    let with_id = joining(1).with(|it| it.info.lineage = lineage("data"));
    assert_eq!(with_id.kind(), Some(QuarantineKind::ForeignKeys));
}

#[test]
fn a_replica_that_gets_other_data_by_a_host_name_is_unrelated() {
    let mut follower = healthy_info("b", Role::Replica);
    (follower.primary, follower.primary_host, follower.primary_port) = (None, "billing".to_owned(), 6379);
    assert_eq!(why(ADDRESSES[1], &follower), None, "the name leads to the primary");
    follower.lineage = lineage("other");
    assert!(why(ADDRESSES[1], &follower).unwrap().starts_with("follows billing:6379"));
    follower.sync_in_progress = true;
    assert_eq!(why(ADDRESSES[1], &follower), None, "its id is not that of its source yet");
}
