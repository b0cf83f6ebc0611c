//! Drains after which the new primary would refuse clients.

use cfgserver_model::InstanceUsers;

use super::*;
use crate::planned_work::InstanceSettings;

/// What speaks against a drain of the primary's host, if its replica differs so.
fn against(replica: fn(&mut InstanceInfo), users: [Option<&str>; 2]) -> Vec<(DrainBlockerKind, String)> {
    let mut drained = Drained::new();
    let mut follows = healthy_info("b", Role::Replica);
    follows.primary = Some(HERE);
    replica(&mut follows);
    let follows = drained.up(follows);
    drained.seen.insert(THERE, follows);
    let settings = [HERE, THERE].into_iter().zip(users).map(|(address, user)| {
        let logins = user.map(|user| InstanceUsers::parse([user]));
        let settings = InstanceSettings { saves: true, logins, ..InstanceSettings::default() };
        (address, settings)
    });
    let (times, now) = (ClockReading::both(Timestamp(drained.now)), Instant(drained.now));
    let request = request(HERE.ip);
    let (plan, _) = check_drain(&drained.state, &request, &SeenOf(&drained), &settings.collect(), times, now);
    let rows = |refused: DrainBlocker| refused.rows.into_iter().map(move |(_, why)| (refused.kind, why));
    plan.refused.into_iter().flat_map(rows).collect()
}

#[test]
fn a_replica_that_would_refuse_writes_does_not_take_over_by_plan() {
    let full = against(|info| (info.memory.limit, info.memory.used) = (100 << 20, 99 << 20), [None; 2]);
    let why = "has a maxmemory of 100 MiB, which is less than the primary has, and uses 99.0 MiB";
    assert_eq!(full, [(DrainBlockerKind::NoReplica, format!("{THERE} {why}"))]);
    let unlogged = against(|info| info.aof_write_failed = true, [None; 2]);
    assert!(
        matches!(&unlogged[..], [(DrainBlockerKind::NoReplica, why)] if why.contains("append-only")),
        "{unlogged:?}"
    );
    let unsaved = against(|info| info.snapshot_failed = true, [None; 2]);
    assert!(
        matches!(&unsaved[..], [(DrainBlockerKind::FailedSnapshot, why)] if why.contains("snapshot")),
        "{unsaved:?}"
    );
    assert_eq!(against(|_| {}, [None; 2]), []);
}

#[test]
fn a_replica_without_a_user_of_the_primary_does_not_take_over_by_plan() {
    let app = "user app on #aa ~* +@all";
    let lacks = against(|_| {}, [Some(app), Some("user web on #bb")]);
    let why = format!("{THERE} lacks users of the primary, or has different passwords for them: app");
    assert_eq!(lacks, [(DrainBlockerKind::MissingUsers, why)]);
    let default = ["user default on #aa ~* +@all", "user default on nopass ~* +@all"].map(Some);
    let open = against(|_| {}, default);
    let why = format!("{THERE} requires no authentication, but the primary does");
    assert_eq!(open, [(DrainBlockerKind::MissingUsers, why)]);
    for unknown in [[Some(app), Some(app)], [Some(app), None], [None, Some(app)]] {
        assert_eq!(against(|_| {}, unknown), []);
    }
}
