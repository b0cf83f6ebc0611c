use std::sync::Arc;

use cfgserver_model::testing::{ADDRESSES, group, healthy_info, member, up_sighting};
use cfgserver_model::{Instant, Lineage, RunId, ServerRelease, Switch};

use super::*;
use crate::planner::testing::scene;

const PRIMARY: Address = ADDRESSES[0];
const MEMBER: Address = ADDRESSES[1];
const NOW: Timestamp = Timestamp(10_000_000);

/// A master that answers at the address of a replica, and shares no history with the group, which has 10 keys.
struct Found {
    member: Member,
    info: InstanceInfo,
    switches: Vec<Switch>,
    primary: InstanceInfo,
    histories: Vec<Arc<str>>,
    /// The group is from a backup.
    is_restored: bool,
    /// What the member reported before, oldest first.
    earlier: Vec<InstanceInfo>,
    /// What a third member reports.
    replica: Option<InstanceInfo>,
}

impl Found {
    fn new(loaded: LoadedKeys) -> Self {
        let mut info = healthy_info("another", Role::Primary);
        info.lineage = lineage("another", None);
        let mut primary = cfgserver_model::testing::healthy_info("a", Role::Primary);
        (info.loaded, info.keys, primary.keys) = (loaded, 10, 10);
        Self {
            member: member("b"),
            info,
            switches: Vec::new(),
            primary,
            histories: Vec::new(),
            is_restored: false,
            earlier: Vec::new(),
            replica: None,
        }
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// It was the primary until `ms` ago.
    fn replaced(self, ms: u64) -> Self {
        self.with(|found| {
            found.member.old = Some(StaleReason::Since(Timestamp(NOW.0 - ms)));
            found.switches.push(Switch {
                revision: 1,
                from: MEMBER,
                from_host: None,
                to: PRIMARY,
                epoch: 1,
                at: Timestamp(NOW.0 - ms),
                automatic: true,
                fork: None,
                from_run_id: Some(RunId::new("b")),
                to_run_id: None,
            });
        })
    }

    fn why(&self) -> Option<String> {
        let mut group = group();
        group.members.insert(MEMBER, self.member.clone());
        group.switches.clone_from(&self.switches);
        group.histories.clone_from(&self.histories);
        group.unproven = self.is_restored;
        let seen = [(PRIMARY, self.primary.clone()), (MEMBER, self.info.clone())];
        let mut seen = BTreeMap::from(seen.map(|(address, info)| (address, up_sighting(info, Instant(1)))));
        let history = Arc::make_mut(&mut seen.get_mut(&MEMBER).unwrap().offset_history);
        self.earlier.iter().for_each(|info| history.record(info, Instant(1)));
        if let Some(replica) = &self.replica {
            group.members.insert(ADDRESSES[2], member("c"));
            seen.insert(ADDRESSES[2], up_sighting(replica.clone(), Instant(1)));
        }
        let mut input = PlannerInput {
            group: &group,
            sightings: &seen,
            ..scene()
        };
        input.times.log = NOW;
        quarantine_reason(&input, MEMBER, &self.member, &self.info).map(|why| why.to_string())
    }

    fn is_ours(&self) -> bool {
        self.why().is_none()
    }
}

fn lineage(replid: &str, replid2: Option<&str>) -> Option<Lineage> {
    Some(Lineage {
        replid: replid.into(),
        replid2: replid2.map(Into::into),
    })
}

#[test]
fn a_master_that_was_never_a_replica_is_a_stranger_also_without_keys() {
    let listed = |keys| {
        Found::new(LoadedKeys::Unknown).with(|found| {
            (found.member, found.info.keys) = (Member::default(), keys);
        })
    };
    let why = listed(10).why().unwrap();
    assert!(why.starts_with(NEVER_FOLLOWED), "{why}");
    assert!(
        why.ends_with("redis-cli -h 10.0.0.2 -p 6379 REPLICAOF 10.0.0.1 6379"),
        "{why}"
    );
    assert!(!listed(0).is_ours());
    let follows = |found: &mut Found| found.info = healthy_info("another", Role::Replica);
    assert!(listed(10).with(follows).is_ours());
    let was_one = |found: &mut Found| found.info.lineage = lineage("another", Some("data"));
    assert!(
        listed(10).with(was_one).is_ours(),
        "restarted without its configuration"
    );
}

#[test]
fn a_member_that_was_restarted_without_its_configuration_is_ours() {
    let snapshot = Found::new(LoadedKeys::Snapshot(10));
    assert!(
        snapshot
            .with(|found| found.info.lineage = lineage("new", Some("data")))
            .is_ours()
    );
    assert!(
        Found::new(LoadedKeys::Snapshot(0))
            .with(|found| found.info.keys = 0)
            .is_ours()
    );
    assert!(Found::new(LoadedKeys::Unknown).is_ours(), "it has an append-only file");
    assert!(Found::new(LoadedKeys::AtLeast(10)).is_ours(), "before Redis 7.0");
}

/// Its snapshot is from before the last two switches.
#[test]
fn a_master_with_a_former_history_of_the_group_is_ours() {
    let old = |found: &mut Found| found.info.lineage = lineage("new", Some("long ago"));
    let found = Found::new(LoadedKeys::Snapshot(10)).with(old);
    assert!(!found.is_ours());
    assert!(found.with(|found| found.histories = vec!["long ago".into()]).is_ours());
}

/// All nodes were away, and operators have moved the primary and restarted instances meanwhile.
#[test]
fn a_master_whose_history_the_recorded_primary_has_now_is_ours() {
    let moved_on = |found: &mut Found| found.info.lineage = lineage("latest", Some("later"));
    let found = || Found::new(LoadedKeys::Unknown).with(moved_on);
    assert!(!found().is_ours());
    let follows = |found: &mut Found| found.primary.lineage = lineage("latest", Some("later"));
    assert!(found().with(follows).is_ours());
    assert!(
        found().with(|found| found.is_restored = true).is_ours(),
        "the record may be older than the last switches"
    );
}

#[test]
fn a_new_owner_of_the_address_is_known_by_its_keys() {
    assert!(
        !Found::new(LoadedKeys::Snapshot(0)).is_ours(),
        "clients have written them"
    );
    assert!(
        !Found::new(LoadedKeys::AtLeast(0)).is_ours(),
        "the same before Redis 7.0"
    );
    assert!(
        !Found::new(LoadedKeys::Snapshot(10)).is_ours(),
        "they come from no replica"
    );
    let of_others = |found: &mut Found| found.info.lineage = lineage("another", Some("theirs"));
    assert!(!Found::new(LoadedKeys::Unknown).with(of_others).is_ours());
    let has = |keys| {
        Found::new(LoadedKeys::Unknown)
            .with(|found| found.info.keys = keys)
            .is_ours()
    };
    assert_eq!([4, 5, 21, 22].map(has), [false, true, true, false]);
}

/// It was empty when it was recorded.
#[test]
fn an_instance_that_gets_keys_before_it_is_turned_keeps_them() {
    let empty = |found: &mut Found| {
        found.member.run_id = Some(found.info.run_id.clone());
        (found.member.lineage, found.member.synced) = (found.info.lineage.clone(), false);
        found.member.non_empty = false;
    };
    assert!(!Found::new(LoadedKeys::Unknown).with(empty).is_ours());
    assert!(
        Found::new(LoadedKeys::Unknown).with(empty).replaced(5_000).is_ours(),
        "of its clients"
    );
}

#[test]
fn a_stranger_stays_one_when_it_is_restarted_until_it_has_no_keys() {
    let known = |found: &mut Found| found.member.quarantine = Some(Quarantine::FOREIGN_KEYS.into());
    assert!(!Found::new(LoadedKeys::Unknown).with(known).is_ours());
    let emptied = |found: &mut Found| found.info.keys = 0;
    assert!(Found::new(LoadedKeys::Unknown).with(known).with(emptied).is_ours());
}

/// Its clients write to it until they have looked up the new primary.
#[test]
fn a_former_primary_is_ours_if_it_is_back_soon() {
    assert!(Found::new(LoadedKeys::Snapshot(0)).replaced(60_000).is_ours());
    let from = |loaded| {
        let of_others = |found: &mut Found| found.info.lineage = lineage("new", Some("before it joined"));
        Found::new(loaded).replaced(60_000).with(of_others).is_ours()
    };
    assert_eq!([0, 10].map(|keys| from(LoadedKeys::Snapshot(keys))), [true, false]);
    assert!(
        !Found::new(LoadedKeys::Snapshot(0))
            .replaced(LONG_AGO_MS + 2_000)
            .is_ours()
    );
    let followed_since = |found: &mut Found| found.member.old = None;
    assert!(
        !Found::new(LoadedKeys::Snapshot(0))
            .replaced(60_000)
            .with(followed_since)
            .is_ours()
    );
}

/// A load balancer writes to whatever reports `role:master`, sooner than the nodes can order it.
#[test]
fn a_former_primary_that_has_followed_and_restarts_empty_is_ours_with_its_first_keys() {
    let is_ours = |replaced_ms, keys, uptime_s| {
        let found = Found::new(LoadedKeys::Snapshot(0)).replaced(replaced_ms).with(|found| {
            (found.member.old, found.info.keys, found.info.uptime_s) = (None, keys, uptime_s);
        });
        found.is_ours()
    };
    assert!(is_ours(60_000, 1, 1));
    assert!(!is_ours(60_000, 500, 1));
    assert!(!is_ours(60_000, 1, 30));
    assert!(!is_ours(LONG_AGO_MS + 1, 1, 1));
}

#[test]
fn a_replica_that_gets_other_data_by_a_host_name_is_a_stranger() {
    let named = |change: fn(&mut InstanceInfo)| {
        Found::new(LoadedKeys::Unknown).with(|found| {
            found.info = healthy_info("b", Role::Replica);
            (found.info.primary, found.info.primary_host) = (None, "elsewhere".to_owned());
            (found.info.primary_port, found.info.lineage) = (6379, lineage("theirs", None));
            change(&mut found.info);
        })
    };
    let why = named(|_| {}).why().unwrap();
    assert!(
        why.starts_with("follows elsewhere:6379, which is not in this group; "),
        "{why}"
    );
    assert!(named(|info| info.lineage = lineage("data", None)).is_ours());
    assert!(
        named(|info| info.primary_link_up = false).is_ours(),
        "it has not got anything"
    );
}

#[test]
fn servers_without_replication_ids_are_known_by_their_process() {
    let old = |found: &mut Found| {
        (found.info.lineage, found.member.lineage) = (None, None);
        found.info.release = ServerRelease::redis("2.8.24");
        found.info.run_id = RunId::new("b");
    };
    assert!(Found::new(LoadedKeys::Unknown).with(old).is_ours());
}

/// A backlog was worked off while it was away.
#[test]
fn a_former_primary_with_its_own_file_is_ours_however_many_keys_it_has() {
    let with_a_backlog = || Found::new(LoadedKeys::Unknown).with(|found| found.info.keys = 1_500);
    assert!(with_a_backlog().replaced(15_000).is_ours());
    assert!(!with_a_backlog().is_ours(), "no member had so many");
}

#[test]
fn an_empty_file_of_a_dead_replica_does_not_vouch_for_keys_that_clients_wrote() {
    let in_its_directory = |loaded| {
        Found::new(LoadedKeys::Snapshot(loaded)).with(|found| found.info.lineage = lineage("new", Some("data")))
    };
    assert!(!in_its_directory(0).is_ours());
    assert!(in_its_directory(0).with(|found| found.info.keys = 0).is_ours());
    assert!(in_its_directory(0).replaced(5_000).is_ours(), "of the group's clients");
    assert!(in_its_directory(3).is_ours());
}

/// A backlog was worked off between its promotion and its death.
#[test]
fn a_former_primary_may_return_with_the_keys_that_it_had_before_its_promotion_and_no_more() {
    let is_ours = |keys_before| {
        let as_replica = InstanceInfo {
            keys: keys_before,
            ..healthy_info("b", Role::Replica)
        };
        let promoted = lineage("promoted", Some("data"));
        let as_primary = InstanceInfo {
            lineage: promoted.clone(),
            ..healthy_info("b", Role::Primary)
        };
        let found = Found::new(LoadedKeys::Snapshot(50_000)).replaced(15_000).with(|found| {
            (found.info.keys, found.member.lineage) = (50_000, promoted);
            found.earlier = vec![as_replica, as_primary];
        });
        found.is_ours()
    };
    assert!(is_ours(50_000));
    assert!(!is_ours(10));
}

/// It has restarted with a `replicaof` that names the address of a former primary.
#[test]
fn a_replica_that_has_copied_an_unrelated_server_does_not_vouch_for_it() {
    let is_ours = |source| {
        let found = Found::new(LoadedKeys::Snapshot(10)).with(|found| {
            let (lineage, primary) = (found.info.lineage.clone(), Some(source));
            found.replica = Some(InstanceInfo {
                lineage,
                primary,
                ..healthy_info("c", Role::Replica)
            });
        });
        found.is_ours()
    };
    assert!(!is_ours(MEMBER));
    assert!(is_ours(PRIMARY), "it got that history from the group");
}
