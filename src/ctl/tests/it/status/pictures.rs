//! Constructed fleets: the tables, the rules, and the time that a large fleet takes.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use cfgserver_api::status::{FleetStatus, GroupHealth, Health, Kind, OLD_DATA_HINT, ReplicationState};
use cfgserver_api::view::SwitchCounts;
use cfgserver_ctl::fleet_file::PlanDetail;
use cfgserver_ctl::status::{Screen, StatusView, show, show_group};
use cfgserver_model::release::Release;
use cfgserver_model::replies::parse_info;
use cfgserver_model::{
    AutoFailover, FullSyncRequest, GroupMode, NodeWarnings, Role, Setting, Timestamp, Unlinked, WriteLoss, WriteRefusal,
};
use cfgserver_test_support::{bench_limit, now};

use super::constructed::ConstructedFleet;

/// `10.1.0.7`
const LOST_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 1, 0, 7));

/// 200 groups in three pools on twenty hosts.
fn fleet() -> ConstructedFleet {
    let pools = [("orders", 48), ("sessions", 32), ("sigma", 120)];
    ConstructedFleet::new(&pools.map(|(name, servers)| (name.to_owned(), servers)))
}

fn bad_night() -> ConstructedFleet {
    let mut fleet = fleet();
    fleet.lose_hosts(|ip| ip == LOST_HOST, 178_000);
    let until = Timestamp(fleet.wall.0 + 4 * 3_600_000);
    fleet.set("orders-server017", Setting::Automatic(AutoFailover::OffUntil(until)));
    fleet
}

/// What people read, in all views.
#[test]
fn the_tables_are_as_in_the_golden_file() {
    let mut text = String::new();
    let mut add = |title: &str, shown: String| text.push_str(&format!("==== {title}\n{shown}\n"));
    let status = fleet().status();
    add("a good night", show(&status, &StatusView::Overview, PlanDetail::Short));
    let fleet = bad_night();
    let status = fleet.status();
    add("a bad night", show(&status, &StatusView::Overview, PlanDetail::Short));
    add("hosts", show(&status, &StatusView::Hosts, PlanDetail::Short));
    add("pools", show(&status, &StatusView::Pools, PlanDetail::Short));
    add("one-copy", show(&status, &StatusView::OneCopy, PlanDetail::Full));
    add("replicas", show(&status, &StatusView::Replicas, PlanDetail::Short));
    let explained = ["state: no failure seen".to_owned()];
    add("a group", show_group(&fleet.group_status("sigma-server041"), &explained, PlanDetail::Full));
    cfgserver_test_support::golden::file("status.txt", text.as_bytes());
}

#[test]
fn every_view_fits_a_terminal_of_80_columns_and_loses_no_word() {
    let screen = Screen { width: 80, height: 24, has_colour: false };
    let mut fleet = bad_night();
    fleet.lose_primary("orders-server001", 15_000);
    let (status, group) = (fleet.status(), fleet.group_status("orders-server001"));
    let check = |format: &dyn Fn() -> String| {
        let fitted = screen.render(format);
        assert!(fitted.lines().all(|line| line.chars().count() <= 80), "{fitted}");
        let words = Vec::from_iter(fitted.split_whitespace());
        assert!(format().split_whitespace().all(|word| words.contains(&word)), "{fitted}");
    };
    for view in [StatusView::Overview, StatusView::Hosts, StatusView::OneCopy, StatusView::Replicas, StatusView::Nodes]
    {
        check(&|| show(&status, &view, PlanDetail::Short));
    }
    check(&|| show_group(&group, &[], PlanDetail::Full));
}

#[test]
fn old_data_is_offered_only_to_a_group_without_a_primary() {
    let mut fleet = fleet();
    let explained = [format!("replica 10.2.0.1:6379: its data is old{OLD_DATA_HINT}")];
    let offers = |fleet: &ConstructedFleet| {
        show_group(&fleet.group_status("orders-server001"), &explained, PlanDetail::Full).contains("--allow-old-data")
    };
    assert!(!offers(&fleet), "following the advice would replace a healthy primary");

    fleet.lose_primary("orders-server001", 15_000);
    assert!(offers(&fleet));
}

#[test]
fn a_replica_that_the_leader_has_refused_is_not_called_unknown() {
    let mut fleet = fleet();
    fleet.lose_primary("orders-server001", 15_000);
    let group = fleet.group("orders-server001");
    let replicas = group.replicas().map(|(address, _)| (*address, "down".into())).collect();
    fleet.done(cfgserver_state::Command::Outage {
        group: group.id,
        on: group.version,
        votes: 3,
        silent_ms: None,
        replicas,
    });
    let text = &fleet.status().problems[0].text;
    assert!(text.ends_with("is down; no replica is good"), "{text}");
}

#[test]
fn a_host_that_died_is_one_problem_and_its_groups_are_another() {
    let status = bad_night().status();
    assert_eq!(status.health, Health::Degraded);
    let kinds: Vec<(&str, u64)> =
        status.problems.iter().map(|problem| (problem.kind.as_str(), problem.count)).collect();
    assert_eq!(kinds, [("host-down", 1), ("one-copy", 20)]);
    assert!(status.problems[0].text.contains("its 10 primaries failed over in 3.1 s"), "{:?}", status.problems[0]);
    assert_eq!(status.notes.len(), 1, "{:?}", status.notes);
    assert_eq!((status.groups.ok, status.groups.one_copy, status.groups.total()), (180, 20, 200));
}

#[test]
fn a_group_without_primary_is_the_worst_problem_and_says_why() {
    let mut fleet = bad_night();
    fleet.set("orders-server001", Setting::Automatic(AutoFailover::Off));
    fleet.lose_primary("orders-server001", 15_000);
    let status = fleet.status();
    let worst = &status.problems[0];
    assert_eq!(worst.what, "group orders-server001");
    assert_eq!(worst.text, "has had no primary for 12 s: primary 10.1.0.1:6401 is down; automatic failover is off");
    assert_eq!(status.problems[2].text, "down for 12 s: primary of orders-server001. Start it");
    assert_eq!(status.attention[0].name, "orders-server001");
}

#[test]
fn a_group_whose_instances_are_all_down_names_each_with_its_role() {
    let mut fleet = fleet();
    fleet.lose_hosts(|ip| ip.to_string() == "10.1.0.1", 60_000);
    fleet.lose_primary("orders-server001", 15_000);
    let text = &fleet.status().problems[0].text;
    assert!(text.starts_with("has had no primary for 12 s: primary 10.2.0.1:6401 is down; "), "{text}");
    let reason = fleet.group_status("orders-server002").condition.reason;
    assert_eq!(reason, "replica 10.1.0.1:6402 down");
}

#[test]
fn the_lag_of_a_replica_is_the_same_in_all_views_and_the_worst_comes_first() {
    let mut fleet = fleet();
    fleet.in_regions();
    fleet.delay_replica("orders-server003", 5 << 20, 20_000);
    fleet.delay_replica("orders-server005", 12 << 20, 30_000);
    let cut_off = fleet.seen("sigma-server001", Role::Replica);
    Arc::make_mut(cut_off.last_info.as_mut().unwrap()).primary_link_up = false;
    let status = fleet.status();
    let rows = status.replicas.iter().take(3);
    let rows = Vec::from_iter(rows.map(|row| (row.group.as_str(), row.state, row.behind_ms)));
    let expected = [
        ("sigma-server001", ReplicationState::Disconnected, Some(0)),
        ("orders-server005", ReplicationState::Streaming, Some(30_000)),
        ("orders-server003", ReplicationState::Streaming, Some(20_000)),
    ];
    assert_eq!((rows, status.replicas.len()), (expected.to_vec(), 200));
    let region = &status.regions[1];
    assert_eq!((region.behind_bytes, region.behind_ms), (12 << 20, 30_000));
    let instance = &fleet.group_status("orders-server005").instances[1];
    assert_eq!((instance.behind_bytes, instance.behind_ms), (Some(12 << 20), Some(30_000)));
    let overview = show(&status, &StatusView::Overview, PlanDetail::Short);
    assert!(overview.contains("30 s (10.2.0.1:6405 of orders-server005): cfgserver status replicas"), "{overview}");
    let metrics = fleet.metrics(&mut SwitchCounts::default());
    for series in [
        "cfgserver_replica_lag_bytes{group=\"orders-server005\",replica=\"10.2.0.1:6405\"} 12582912\n",
        "cfgserver_replica_lag_seconds{group=\"orders-server005\",replica=\"10.2.0.1:6405\"} 30\n",
        "cfgserver_replica_streaming{group=\"sigma-server001\",replica=\"10.2.0.5:6401\"} 0\n",
    ] {
        assert!(metrics.contains(series), "{series}");
    }
}

#[test]
fn a_replica_that_its_primary_does_not_list_is_compared_by_time_and_history() {
    let (mut fleet, name) = (fleet(), "orders-server001");
    let lag = |fleet: &ConstructedFleet| fleet.group_status(name).instances[1].behind_bytes;
    let primary = fleet.seen(name, Role::Primary);
    let earlier = primary.last_info_at.unwrap().minus(8_000);
    let info = Arc::make_mut(primary.last_info.as_mut().unwrap());
    Arc::make_mut(&mut primary.offset_history).record(info, earlier);
    (info.primary_offset, info.replicas) = (9_000, Vec::new());
    assert_eq!(lag(&fleet), Some(4_000));
    fleet.seen(name, Role::Replica).last_info_at = Some(earlier);
    assert_eq!(lag(&fleet), Some(0), "it had all writes when it was asked");
    let info = Arc::make_mut(fleet.seen(name, Role::Replica).last_info.as_mut().unwrap());
    (info.primary_link_up, info.replica_offset) = (false, 70_000);
    info.lineage.as_mut().unwrap().replid = "f".repeat(40).into();
    assert_eq!(lag(&fleet), Some(9_000), "its offset is of another stream");
    Arc::make_mut(fleet.seen(name, Role::Primary).last_info.as_mut().unwrap()).primary_offset = 0;
    assert_eq!(lag(&fleet), None, "it has never been in sync");
}

#[test]
fn a_name_in_an_offered_command_is_quoted_for_a_shell() {
    let mut fleet = fleet();
    fleet.add_single_instances("cache", "$x;y");
    fleet.lose_writes("$x;y", 60_000);
    let problems = fleet.status().problems;
    let lost = problems.iter().find(|problem| problem.kind == Kind::LostWrites).unwrap();
    assert!(lost.text.ends_with("cfgserver lost '$x;y'"), "{lost:?}");
}

#[test]
fn the_view_of_proxies_lists_their_unrouted_servers() {
    let mut status = fleet().status();
    let server = r#"{"server":"s1","address":"10.1.0.1:6401","why":"no-group","group":"","fails":true}"#;
    let proxy = format!(r#"{{"address":"p:1","state":"runs","unrouted":[{server}]}}"#);
    status.add_proxies(vec![serde_json::from_str(&proxy).unwrap()]);
    let text = show(&status, &StatusView::Proxies, PlanDetail::Short);
    assert!(text.ends_with("10.1.0.1:6401  no-group, requests fail\n"), "{text}");
}

#[test]
fn a_region_cannot_take_over_groups_that_have_no_replica_there() {
    let mut fleet = fleet();
    fleet.add_single_instances("cache", "forgotten");
    fleet.in_regions();
    let text = show(&fleet.status(), &StatusView::Regions, PlanDetail::Short);
    let expected =
        "bj can take over 100 of 100 groups.\nnj can take over 100 of 102 groups; 2 groups have no replica there.\n";
    assert!(text.ends_with(expected), "{text}");
}

#[test]
fn a_zone_with_most_of_the_nodes_is_a_note() {
    let mut fleet = fleet();
    let note =
        |fleet: &ConstructedFleet| fleet.status().notes.into_iter().find(|note| note.kind == Kind::NodesInOneZone);
    assert_eq!(note(&fleet), None);
    fleet.keep_nodes(3);
    let text = note(&fleet).unwrap().text;
    assert!(text.starts_with("zone a has a majority of the nodes (2 of 3)"), "{text}");
    fleet.keep_nodes(2);
    assert_eq!(note(&fleet), None, "two nodes have a note of their own");
}

#[test]
fn a_primary_that_is_up_and_refuses_writes_is_a_problem_with_the_reason() {
    let mut fleet = fleet();
    let (used, limit) = (16 << 30, 16 << 30);
    fleet.refuse_writes("orders-server001", WriteRefusal::Memory { used, limit });
    let status = fleet.status();
    assert_eq!(status.health, Health::Degraded);
    let reason = "OOM: 16.0 of 16.0 GiB of maxmemory in use, and nothing can be evicted";
    assert_eq!(status.problems[0].text, format!("refuses writes: {reason} (raise maxmemory, or delete data)"));
    assert_eq!(status.problems[0].names, ["orders-server001"]);
    let shown = show_group(&fleet.group_status("orders-server001"), &[], PlanDetail::Full);
    assert!(shown.starts_with(&format!("orders-server001 REFUSES WRITES: {reason}")), "{shown}");
    let short = show_group(&fleet.group_status("orders-server001"), &[], PlanDetail::Short);
    assert!(short.contains("KEYS") && short.contains("MEMORY"), "{short}");

    fleet.make_replica("orders-server002");
    let status = fleet.status();
    assert_eq!(
        status.problems[0].text,
        "refuse writes (OOM, READONLY). For example, orders-server001: OOM: 16.0 of 16.0 GiB of maxmemory in use, and nothing can be evicted \
         (raise maxmemory, or delete data)"
    );
    let metrics = fleet.metrics(&mut SwitchCounts::default());
    let series = "cfgserver_groups_refusing_writes{reason=\"READONLY\"} 1";
    assert!(metrics.contains(series), "{metrics}");
}

#[test]
fn a_group_of_one_instance_is_well_only_if_the_fleet_file_wants_it_so() {
    let mut fleet = fleet();
    fleet.add_single_instances("cache", "forgotten");
    let status = fleet.status();
    let names: Vec<&str> = status.attention.iter().map(|row| row.name.as_str()).collect();
    assert_eq!(names, ["forgotten"]);
    assert_eq!(
        status.problems[0].text,
        "has no healthy replica and cannot fail over: no replica is known. Start one; if one is running, check its masterauth and the \
         primary's protected-mode. If it is meant to be alone, declare that: cfgserver export --format toml > exported.toml, then \
         cfgserver apply exported.toml"
    );
    assert_eq!((status.without_pool.ok, status.without_pool.one_copy), (1, 1));
}

#[test]
fn a_node_without_contact_says_how_old_its_picture_is() {
    let mut fleet = fleet();
    (fleet.node.leader, fleet.node.contact_ms) = (None, Some(12_000));
    let status = fleet.status();
    assert_eq!(status.health, Health::Unknown);
    let text = show(&status, &StatusView::Overview, PlanDetail::Short);
    let expected = "cluster 7f3a91c2 UNKNOWN: no leader for 12 s; node 1 shows its state as of 02:10:21";
    assert!(text.starts_with(expected), "{text}");
    // A leader that has lost its majority is none either.
    (fleet.node.leader, fleet.node.contact_ms) = (Some(1), Some(12_000));
    assert_eq!(fleet.status().health, Health::Unknown);
}

#[test]
fn a_failed_node_is_a_problem_with_what_may_still_fail() {
    let mut fleet = fleet();
    let texts = [2, 3].map(|failed| {
        fleet.node.peers[failed].down = true;
        let status = fleet.status();
        assert_eq!(status.problems[0].kind, Kind::NodeDown);
        status.problems[0].text.clone()
    });
    assert!(texts[0].ends_with("; the cluster can lose 1 more. Start it, or: cfgserver node replace 4"), "{texts:?}");
    assert!(texts[1].contains("; the cluster cannot tolerate another node failure"), "{texts:?}");
}

#[test]
fn a_node_on_a_drained_host_is_expected_to_be_away() {
    let mut fleet = fleet();
    fleet.node.peers[1].down = true;
    fleet.drain("10.2.0.13");
    let status = fleet.status();
    assert_eq!(status.problems, []);
    assert!(
        status.notes.iter().any(|note| note.text == "node 3 is offline: its host is drained"),
        "{:?}",
        status.notes
    );
}

#[test]
fn a_primary_that_does_not_reply_is_a_problem_before_it_counts_as_down() {
    let mut fleet = fleet();
    fleet.set("orders-server001", Setting::DownAfterMs(30_000));
    fleet.silence_primary("orders-server001", 8_000);
    let status = fleet.status();
    assert_eq!(kinds(&status), ["primary-silent"]);
    let expected =
        "has not replied for 8 s; failover in about 22 s. To fail over now: cfgserver failover orders-server001";
    assert!(status.problems[0].text.ends_with(expected), "{:?}", status.problems);
}

#[test]
fn a_busy_primary_is_shown_with_the_time_that_it_has_left() {
    let mut fleet = fleet();
    fleet.set("orders-server001", Setting::DownAfterMs(5_000));
    fleet.set("orders-server001", Setting::BusyDownAfterMs(30_000));
    fleet.occupy_primary("orders-server001", 8_000);
    let status = fleet.status();
    assert_eq!(kinds(&status), ["primary-silent"]);
    let text = &status.problems[0].text;
    assert!(text.contains("has been busy for 8 s") && text.contains("failover in about 22 s"), "{text}");
}

#[test]
fn a_full_disk_of_any_node_is_a_problem() {
    let mut fleet = fleet();
    (fleet.node.lacks_room, fleet.node.disk_free) = (true, Some(9 << 20));
    let status = fleet.status();
    assert_eq!((status.problems[0].kind.as_str(), status.problems[0].what.as_str()), ("disk-full", "node 1"));
    assert!(status.problems[0].text.contains("(9 MiB free)"), "{:?}", status.problems);
    fleet.node.peers[0].lacks_room = true;
    assert_eq!(fleet.status().problems[0].names, ["1", "2"]);
}

/// An alert about another node fires, so the status of this one is not green.
#[test]
fn what_any_node_says_is_wrong_with_itself_is_a_problem() {
    let mut fleet = fleet();
    fleet.node.peers[0].complaints.slow_subscribers = true;
    fleet.node.peers[1].complaints.certificate = true;
    fleet.node.complaints = NodeWarnings { slow_subscribers: true, certificate: true, ..NodeWarnings::default() };
    let status = fleet.status();
    let shown: Vec<_> = status.problems.iter().map(|one| (one.kind.as_str(), one.names.len())).collect();
    assert_eq!(status.health, Health::Degraded);
    assert_eq!(shown, [("slow-subscribers", 2), ("certificate", 1)], "its own certificates have a line each");
    fleet.node.peers[1].down = true;
    let kinds: Vec<_> = fleet.status().problems.into_iter().map(|one| String::from(one.kind)).collect();
    assert_eq!(kinds, ["node-down", "slow-subscribers"], "what it said then is no longer known");
}

#[test]
fn an_upgrade_that_has_not_reached_every_node_is_shown_and_is_no_problem() {
    let mut fleet = fleet();
    fleet.node.peers[0].release = Some(Release::OLDEST_PEER);
    assert!(
        !fleet.status().notes.is_empty(),
        "node 1 made the picture, node 2 is older, and the others have not reported their versions"
    );
    for peer in &mut fleet.node.peers {
        peer.release = Some(Release::CURRENT);
    }
    assert!(fleet.status().notes.is_empty());
    fleet.node.peers[2].release = Some(Release::OLDEST_PEER);
    let status = fleet.status();
    let expected = format!("the nodes run different versions: 0.8.0 on 4; {} on 1, 2, 3, 5", Release::CURRENT);
    assert_eq!((status.health, status.notes[0].text.as_str()), (Health::Ok, expected.as_str()));
}

#[test]
fn settings_that_hold_failovers_back_are_shown_and_are_no_problem() {
    let mut fleet = fleet();
    for group in ["orders-server001", "orders-server002"] {
        fleet.set(group, Setting::Automatic(AutoFailover::Off));
    }
    let status = fleet.status();
    assert_eq!(status.health, Health::Ok);
    assert_eq!(status.notes[0].names, ["orders-server001", "orders-server002"]);
    let quorum = Setting::Quorum(6);
    fleet.set("sigma-server001", quorum);
    let status = fleet.status();
    assert_eq!((status.health, status.problems[0].kind.as_str()), (Health::Degraded, "quorum-too-high"));
}

#[test]
fn an_observed_group_without_sentinels_is_a_problem() {
    let mut fleet = fleet();
    fleet.set("orders-server001", Setting::Mode(GroupMode::Observe));
    assert!(fleet.status().problems.is_empty(), "the node may not look for Sentinels");
    fleet.seen("orders-server001", Role::Primary).shows_sentinels = true;
    assert_eq!(fleet.status().problems[0].kind, Kind::Unmanaged);
}

#[test]
fn regions_are_shown_with_what_they_could_take_over() {
    let mut fleet = fleet();
    assert!(fleet.status().regions.is_empty());
    fleet.in_regions();
    let status = fleet.status();
    let names: Vec<&str> = status.regions.iter().map(|region| region.name.as_str()).collect();
    assert_eq!(names, ["bj", "nj"]);
    for region in &status.regions {
        assert!(region.elsewhere > 0 && region.ready == region.elsewhere, "{region:?}");
        assert_eq!(region.in_sync, region.replicas);
    }
    let groups: u64 = status.regions.iter().map(|region| region.primaries).sum();
    assert_eq!(groups, status.groups.total());
}

/// What needs attention, by its kind.
fn kinds(status: &FleetStatus) -> Vec<&str> {
    status.problems.iter().map(|problem| problem.kind.as_str()).collect()
}

#[test]
fn a_region_that_could_not_take_over_is_a_problem_unless_its_host_is_drained() {
    let mut fleet = fleet();
    let host = "10.2.0.1";
    fleet.lose_hosts(|ip| ip.to_string() == host, 60_000);
    fleet.in_regions();
    let status = fleet.status();
    assert_eq!(kinds(&status), ["host-down", "one-copy", "region-not-ready"]);
    let problem = &status.problems[2];
    assert_eq!((problem.what.as_str(), problem.count), ("region nj", 1));
    assert!(
        problem.text.starts_with("has no healthy replica of 20 groups and could not take them over"),
        "{problem:?}"
    );
    let series = "cfgserver_problems{kind=\"region-not-ready\"} 1";
    assert!(fleet.metrics(&mut SwitchCounts::default()).contains(series));
    fleet.drain(host);
    assert_eq!(fleet.status().problems, []);
}

#[test]
fn a_replica_that_a_takeover_would_not_promote_makes_no_region_ready() {
    let mut fleet = fleet();
    fleet.in_regions();
    let replica = fleet.seen("sigma-server001", Role::Replica);
    Arc::make_mut(replica.last_info.as_mut().unwrap()).priority = Some(0);
    let status = fleet.status();
    assert_eq!(status.regions.iter().map(|region| region.elsewhere - region.ready).sum::<u64>(), 1);
    let note = status.notes.iter().find(|note| note.kind == Kind::RegionIneligible).unwrap();
    assert!(note.names == ["sigma-server001"] && note.text.contains("priority"), "{note:?}");
    assert!(!kinds(&status).contains(&"region-not-ready"));
}

#[test]
fn a_lost_region_names_the_takeover() {
    let mut fleet = fleet();
    fleet.lose_first_zone();
    fleet.in_regions();
    let problems = fleet.status().problems;
    let lost = problems.iter().find(|problem| problem.kind == Kind::LostRegion).unwrap();
    assert!(lost.text.ends_with("cfgserver region takeover nj"), "{lost:?}");
}

#[test]
fn a_region_that_is_behind_names_the_replica_that_needs_an_upgrade() {
    let mut fleet = fleet();
    fleet.in_regions();
    let primary = fleet.seen("orders-server017", Role::Primary);
    let info = Arc::make_mut(primary.last_info.as_mut().unwrap());
    info.release = parse_info(b"redis_version:8.8.0\r\nrun_id:a\r\nrole:master\r\n").unwrap().release;
    (info.primary_offset, info.replicas) = (9_000, Vec::new());
    Arc::make_mut(&mut primary.offset_history).record(info, primary.last_info_at.unwrap().minus(90_000));
    let replica = fleet.seen("orders-server017", Role::Replica);
    Arc::make_mut(replica.last_info.as_mut().unwrap()).primary_link_up = false;
    let problems = fleet.status().problems;
    let behind = problems.iter().find(|problem| problem.kind == Kind::RegionBehind).unwrap();
    let cure = "runs Redis 7.0.15, which cannot load the data of 8.8.0: upgrade it";
    assert!(behind.text.ends_with(cure), "{behind:?}");
}

/// A replica that has been reported should stay so until it is in sync. But the first transfer that INFO shows looks like
/// the end of the trouble, because it is the only sign that a remedy has worked.
#[test]
fn expected_failure_a_stuck_replica_is_not_reported_just_after_its_first_visible_transfer() {
    let mut fleet = fleet();
    let primary = fleet.seen("orders-server017", Role::Primary);
    let now = primary.last_info_at.unwrap();
    let request = |seconds: u64| FullSyncRequest { at: now.minus(seconds * 1_000), offset: 0 };
    Arc::make_mut(&mut primary.trend).full_syncs = (0..30).rev().map(request).collect();
    primary.continuity.ready_at = now.minus(30_000);
    let mut is_reported = |idle_ms, failed_transfers| {
        let replica = fleet.seen("orders-server017", Role::Replica);
        Arc::make_mut(replica.last_info.as_mut().unwrap()).primary_link_up = false;
        let since = now.minus(30_000);
        let busy_at = now.minus(idle_ms);
        Arc::make_mut(&mut replica.trend).unlinked = Some(Unlinked { since, busy_at, failed_transfers });
        kinds(&fleet.status()).contains(&"replica-stuck")
    };
    assert!(is_reported(30_000, 0) && is_reported(1_000, 2));
    assert!(!is_reported(1_000, 1), "this still fails");
}

#[test]
fn the_only_instance_of_a_host_is_dead_in_all_lists() {
    let mut fleet = ConstructedFleet::new(&[("orders".to_owned(), 1)]);
    fleet.lose_hosts(|ip| ip.to_string() == "10.1.0.1", 60_000);
    let status = fleet.status();
    let dead = status.hosts.iter().filter(|host| host.down_ms.is_some()).count();
    let of_zones: Vec<u64> = status.zones.iter().map(|zone| zone.down).collect();
    assert_eq!((dead, of_zones), (1, vec![1, 0]));
    let series = "cfgserver_hosts_down{zone=\"a\"} 1";
    assert!(fleet.metrics(&mut SwitchCounts::default()).contains(series));
}

#[test]
fn a_known_loss_is_a_problem_in_every_view_and_a_doubt_in_none() {
    const GROUP: &str = "orders-server001";
    let is_problem = |reasons: &[&str]| {
        let mut fleet = fleet();
        fleet.keep_history();
        for why in reasons {
            fleet.report_loss(GROUP, WriteLoss::Unknown { why: (*why).into(), bytes_max: None });
        }
        let in_fleet = kinds(&fleet.status()) == ["lost-writes"];
        let in_group = fleet.group_status(GROUP).problems.iter().any(|problem| problem.kind == Kind::LostWrites);
        let in_metrics =
            fleet.metrics(&mut SwitchCounts::default()).contains("cfgserver_problems{kind=\"lost-writes\"} 1");
        assert_eq!([in_group, in_metrics], [in_fleet; 2]);
        in_fleet
    };
    assert!(is_problem(&[WriteLoss::EMPTIED]));
    assert!(!is_problem(&["it was restarted"]));
    assert!(is_problem(&[WriteLoss::SHRUNK, "it was restarted"]));
}

#[test]
fn a_gap_that_a_failover_has_accepted_is_a_problem() {
    let mut fleet = fleet();
    fleet.accept_gap("orders-server001", 20_000);
    let status = fleet.status();
    assert_eq!(kinds(&status), ["lost-writes"]);
    assert!(status.problems[0].text.contains("had missed at least the last 20 s"), "{:?}", status.problems);
}

#[test]
fn what_a_failover_lost_or_gave_up_is_a_problem_as_long_as_its_alert_fires() {
    let mut lossy = fleet();
    lossy.lose_writes("orders-server001", 9 * 60_000);
    let status = lossy.status();
    assert_eq!(kinds(&status), ["lost-writes"]);
    let expected = "7 writes to 5 keys were lost (924 bytes), detected 9 min ago: cfgserver lost orders-server001";
    assert_eq!(status.problems[0].text, expected);
    let mut lossy = fleet();
    lossy.lose_writes("orders-server001", 11 * 60_000);
    assert_eq!(lossy.status().problems, []);

    let mut stuck = fleet();
    stuck.keep_history();
    stuck.give_up("orders-server002", 60_000);
    let status = stuck.status();
    assert_eq!(kinds(&status), ["given-up"]);
    assert_eq!(status.problems[0].names, ["orders-server002"]);
}

#[test]
fn a_certificate_is_mentioned_a_month_before_it_expires_and_urgent_a_week_before() {
    let mut fleet = fleet();
    let mut found = |days: u64| {
        let end = Timestamp(fleet.wall.0 + days * 24 * 3_600_000);
        fleet.node.certificates.server = Some(end);
        let status = fleet.status();
        (status.problems.len(), status.notes.len())
    };
    assert_eq!([31, 30 - 1, 7 - 1, 0].map(&mut found), [(0, 0), (0, 1), (1, 0), (1, 0)]);
}

/// Programs read the document: a version that knows less must read it, and one that knows more.
#[test]
fn the_document_survives_fields_that_are_missing_or_unknown() {
    let status = bad_night().status();
    let text = serde_json::to_string(&status).unwrap();
    assert_eq!(serde_json::from_str::<FleetStatus>(&text).unwrap(), status);
    let more = text.replacen('{', "{\"later\":[1],", 1);
    assert_eq!(serde_json::from_str::<FleetStatus>(&more).unwrap(), status);
    let less: FleetStatus = serde_json::from_str("{\"revision\":5}").unwrap();
    assert_eq!((less.source.revision, less.health), (5, Health::Unknown));
}

#[test]
fn a_thousand_pools_and_ten_thousand_groups_take_less_than_a_second_timed() {
    let pools: Vec<(String, usize)> = (0..1_000).map(|number| (format!("pool{number:03}"), 10)).collect();
    // The worst for the size: every group needs attention.
    let fleet = ConstructedFleet::fresh(&pools);
    let begin = now();
    let status = fleet.status();
    let text = serde_json::to_string(&status).unwrap();
    let took = begin.elapsed();
    assert_eq!(status.groups.one_copy, 10_000);
    assert!(status.attention.iter().all(|row| row.condition.health == GroupHealth::OneCopy));
    assert_eq!(status.attention.len() as u64 + status.left_out.attention, 10_000);
    assert_eq!((status.replicas.len(), status.left_out.replicas), (2_000, 8_000));
    assert!(text.len() < 2 << 20, "{} bytes", text.len());
    // Without optimisation everything takes many times as long.
    let limit = Duration::from_secs(if cfg!(debug_assertions) { 10 } else { 1 });
    eprintln!("{took:?}, {} bytes", text.len());
    bench_limit("the status of 10,000 groups", took, limit);
}

fn kinds_and_names(fleet: &ConstructedFleet) -> Vec<(String, Vec<String>)> {
    let problems = fleet.status().problems.into_iter();
    problems.map(|one| (one.kind.into(), one.names)).collect()
}

#[test]
fn two_voting_nodes_get_a_note() {
    let has_note = |fleet: &ConstructedFleet| fleet.status().notes.iter().any(|note| note.kind == Kind::TwoNodes);
    let mut fleet = fleet();
    assert!(!has_note(&fleet));
    fleet.keep_nodes(2);
    assert!(has_note(&fleet));
}

#[test]
fn unprotected_nodes_are_a_problem_only_beside_protected_ones() {
    let mut fleet = fleet();
    fleet.node.peers[0].protected = Some(false);
    assert_eq!(kinds_and_names(&fleet), []);
    fleet.node.protected = true;
    assert_eq!(kinds_and_names(&fleet), [("protection-differs".into(), vec!["2".into()])]);
    fleet.node.peers[0].protected = Some(true);
    assert_eq!(kinds_and_names(&fleet), [], "the others are of an earlier version");
}

#[test]
fn a_quorum_that_needs_the_node_of_a_drained_host_is_a_problem() {
    let mut fleet = fleet();
    fleet.set("orders-server001", Setting::Quorum(5));
    fleet.drain("10.3.0.15");
    assert_eq!(kinds_and_names(&fleet), []);
    fleet.node.peers[3].down = true;
    let problem = ("quorum-too-high".into(), vec!["orders-server001".into()]);
    assert_eq!(kinds_and_names(&fleet), [problem]);
    let is_blocked = |name| !fleet.group_status(name).cannot_fail_over.is_empty();
    assert!(is_blocked("orders-server001") && !is_blocked("orders-server002"));
}
