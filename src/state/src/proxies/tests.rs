//! Tests of the proxies that nodes and the leader know.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::ring::{CharSign, RingConfig};
use cfgserver_model::testing::{ADDRESSES, group, member};
use cfgserver_model::{Instant, NodeId, Revision, Timestamp};

use super::registry::{NODE_TIMEOUT_MS, RESTART_TIMEOUT_MS};
use super::*;
use crate::{Command, Entry, FleetChange, NewGroup, PoolChange, State, SwitchProof, apply};

fn pool() -> PoolName {
    PoolName::new("p").unwrap()
}

fn put(state: &mut State, command: Command) -> Revision {
    let at = Timestamp(1);
    apply(state, &Entry::new(command, at));
    state.pool("p").map_or(0, |pool| pool.version)
}

/// Configures the pool with one server of this weight; its version.
fn configure(state: &mut State, weight: u32) -> Revision {
    let name = group().name;
    let server = PoolServer { name: ServerName::new("server1").unwrap(), weight, group: name.clone() };
    let on = state.pool("p").map_or(0, |pool| pool.changed);
    let config = Some(Arc::new(PoolConfig::new(RingConfig::default(), vec![server])));
    let mut change =
        FleetChange { pools: BTreeMap::from([(pool(), PoolChange { on, config })]), ..FleetChange::default() };
    if on == 0 {
        let new = NewGroup {
            primary: ADDRESSES[0],
            instances: ADDRESSES.map(|address| (address, None)).into(),
            quorum: 1,
            own: Default::default(),
        };
        change.groups.insert(name, new);
    }
    let change = Box::new(change);
    put(state, Command::ApplyFleet { change })
}

fn fail_over(state: &mut State) -> Revision {
    let known = state.groups().next().unwrap().clone();
    let members = ADDRESSES.into_iter().zip(["a", "b", "c"].map(member)).collect();
    let (group, on) = (known.id, known.version);
    put(state, Command::Learn { group, on, members });
    let on = state.groups().next().unwrap().version;
    let proof = SwitchProof { run_id: cfgserver_model::RunId::new("b"), lineage: None, fork: None };
    let primary = ADDRESSES[1];
    put(state, Command::Adopt { group, on, primary, proof, why: None })
}

fn report(number: usize, state: ProxyState, version: Revision) -> ProxyReport {
    ProxyReport {
        refused: false,
        source: None,
        address: format!("10.1.9.{number}:22121"),
        kind: "nutcracker".to_owned(),
        state,
        pools: BTreeMap::from([(pool(), version)]),
        ejects: false,
        hangs: false,
        named: false,
        rings: BTreeMap::new(),
        chars: None,
        routing: Default::default(),
        requests: BTreeMap::new(),
    }
}

fn seen(report: ProxyReport, age_ms: DurationMs) -> ObservedProxy {
    let by = None;
    ObservedProxy { report, age_ms, by }
}

#[test]
fn only_bdrp_with_an_agent_can_refuse_clients() {
    let state = State::default();
    let mut registry = ProxyRegistry::default();
    let registry = registry.for_term(7, Instant(0));
    let other = PoolName::new("q").unwrap();
    let proxy = |number, kind: &str, state| {
        let mut report = report(number, state, 1);
        report.kind = kind.to_owned();
        report.pools.insert(other.clone(), 1);
        seen(report, 0)
    };
    let proxies = vec![
        proxy(1, "nutcracker", ProxyState::Runs),
        proxy(2, "bdrp", ProxyState::Runs),
        proxy(3, "bdrp", ProxyState::Waits),
        proxy(4, "bdrp", ProxyState::Connected),
    ];
    registry.merge(1, proxies, &state, Instant(0));
    let lists = registry.allowlist_support(&pool());
    assert_eq!(lists.unenforced, ["10.1.9.1:22121".to_owned()].into());
    assert_eq!(lists.shared, [(other, "10.1.9.2:22121".to_owned())].into());
    assert_eq!(registry.allowlist_support(&PoolName::new("r").unwrap()), AllowlistSupport::default());
}

#[test]
fn restarts_for_a_planned_change_are_few_at_a_time_and_end() {
    let mut state = State::default();
    let old = configure(&mut state, 1);
    let new = configure(&mut state, 2);
    let mut registry = ProxyRegistry::default();
    let registry = registry.for_term(7, Instant(0));
    let waits = |number| report(number, ProxyState::Waits, old);
    let all = |runs: usize| {
        let state = |number| {
            if number < runs { (ProxyState::Runs, new) } else { (ProxyState::Waits, old) }
        };
        (0..20).map(|number| seen(report(number, state(number).0, state(number).1), 0)).collect()
    };
    registry.merge(1, all(0), &state, Instant(0));
    assert!(
        !registry.may_restart(&waits(0), &state, Instant(RESTART_TIMEOUT_MS - 1)),
        "a former leader may have let others go"
    );
    let now = Instant(RESTART_TIMEOUT_MS);
    assert!(registry.may_restart(&waits(0), &state, now) && registry.may_restart(&waits(1), &state, now));
    assert!(!registry.may_restart(&waits(2), &state, now), "two of twenty restart already");
    assert!(registry.may_restart(&waits(0), &state, now), "asked once more");
    registry.merge(1, all(1), &state, now);
    assert!(registry.may_restart(&waits(2), &state, now), "the first is back");
    assert!(!registry.may_restart(&waits(3), &state, now));
    assert!(registry.may_restart(&waits(3), &state, now.plus(RESTART_TIMEOUT_MS)), "the others take too long");
}

#[test]
fn a_proxy_that_has_an_old_address_never_waits() {
    let mut state = State::default();
    let old = configure(&mut state, 1);
    configure(&mut state, 2);
    let moved = fail_over(&mut state);
    configure(&mut state, 3);
    let mut registry = ProxyRegistry::default();
    let registry = registry.for_term(7, Instant(0));
    let now = Instant(1);
    assert!(registry.may_restart(&report(1, ProxyState::Waits, old), &state, now));
    assert!(!registry.may_restart(&report(1, ProxyState::Waits, moved), &state, now));
}

#[test]
fn the_latest_report_counts_and_a_proxy_is_behind_since_its_version_is_old() {
    let mut state = State::default();
    let old = configure(&mut state, 1);
    let mut registry = ProxyRegistry::default();
    let registry = registry.for_term(7, Instant(0));
    let runs = |version| report(1, ProxyState::Runs, version);
    registry.merge(1, vec![seen(runs(old), 0)], &state, Instant(1_000));
    let row = |registry: &ProxyRegistry, state: &State, now| registry.list(None, state, Instant(now)).remove(0);
    assert_eq!(row(registry, &state, 1_500).pools[0].behind_ms, None);
    let new = configure(&mut state, 2);
    registry.merge(1, vec![seen(runs(old), 1_000)], &state, Instant(2_000));
    registry.merge(1, vec![seen(runs(old), 3_000)], &state, Instant(4_000));
    let behind = row(registry, &state, 5_000);
    assert_eq!((behind.silent_ms, behind.pools[0].behind_ms), (4_000, Some(3_000)));
    registry.merge(2, vec![seen(runs(new), 0)], &state, Instant(5_000));
    registry.merge(1, vec![seen(runs(old), 5_000)], &state, Instant(6_000));
    let current = row(registry, &state, 6_000);
    assert_eq!((current.node, current.pools[0].version, current.pools[0].behind_ms), (2, new, None));
    registry.merge(2, Vec::new(), &state, Instant(7_000));
    assert_eq!(
        row(registry, &state, 7_000).pools[0].version,
        new,
        "a restarted node knows no proxy, and the proxy runs on"
    );
    let other = PoolName::new("q").unwrap();
    registry.merge(1, vec![seen(runs(new), 0)], &state, Instant(8_000));
    assert!(registry.list(Some(&other), &state, Instant(8_000)).is_empty());
    assert!(registry.for_term(8, Instant(9_000)).list(None, &state, Instant(9_000)).is_empty());
}

#[test]
fn an_old_proxy_goes_with_the_node_that_it_was_connected_to() {
    let state = State::default();
    let mut registry = ProxyRegistry::default();
    let proxy = report(1, ProxyState::Connected, 0);
    registry.merge(1, vec![seen(proxy, 0)], &state, Instant(0));
    assert_eq!(registry.list(None, &state, Instant(NODE_TIMEOUT_MS - 1)).len(), 1);
    assert!(registry.list(None, &state, Instant(NODE_TIMEOUT_MS)).is_empty());
}

#[test]
fn a_node_sends_what_has_changed_at_once_and_the_rest_now_and_then() {
    let mut known = KnownProxies::default();
    assert_eq!(known.take_unsent(Instant(0)), None);
    known.report(report(1, ProxyState::Runs, 5), Instant(0));
    assert_eq!(known.take_unsent(Instant(10)).map(|seen| seen.len()), Some(1));
    known.report(report(1, ProxyState::Runs, 5), Instant(20));
    assert_eq!(known.take_unsent(Instant(1_000)), None, "the same");
    assert!(known.take_unsent(Instant(5_010)).is_some());
    known.connect(3, report(2, ProxyState::Connected, 0));
    assert_eq!(known.take_unsent(Instant(5_020)).map(|seen| seen.len()), Some(2));
    known.disconnect(3);
    assert_eq!(known.take_unsent(Instant(5_030)).map(|seen| seen.len()), Some(1));
    let day_later = Instant(24 * 3_600_000 + 20);
    assert_eq!(known.take_unsent(day_later), Some(Vec::new()), "the agent is gone");
}

#[test]
fn the_versions_of_a_restarted_proxy_count_after_its_rest_also_if_its_agent_says_no_more() {
    let sent = |known: &mut KnownProxies, ms| known.take_unsent(Instant(ms)).map(|seen| seen[0].report.clone());
    let mut known = KnownProxies::default();
    known.report_with_cooldown(report(1, ProxyState::Waits, 5), 1_000, Instant(0));
    assert_eq!(sent(&mut known, 0), Some(report(1, ProxyState::Waits, 5)), "the first");
    known.report_with_cooldown(report(1, ProxyState::Runs, 6), 1_000, Instant(100));
    assert_eq!(sent(&mut known, 100), Some(report(1, ProxyState::Runs, 5)));
    known.report_with_cooldown(report(1, ProxyState::Runs, 7), u64::MAX, Instant(200));
    assert_eq!(sent(&mut known, 1_100), None, "a later report replaces it");
    assert_eq!(sent(&mut known, 8_200), Some(report(1, ProxyState::Runs, 7)));
}

#[test]
fn numbers_of_requests_are_no_news_and_expire_with_the_report() {
    let with = |number: Option<u64>| ProxyReport {
        requests: number.map(|number| (pool(), number)).into_iter().collect(),
        ..report(1, ProxyState::Runs, 5)
    };
    let (mut known, mut registry) = (KnownProxies::default(), ProxyRegistry::default());
    known.report(with(None), Instant(0));
    assert!(known.take_unsent(Instant(0)).is_some());
    known.report(with(Some(700)), Instant(10));
    assert_eq!(known.take_unsent(Instant(1_000)), None);
    let state = State::default();
    registry.merge(1, known.take_unsent(Instant(5_010)).unwrap(), &state, Instant(5_010));
    let listed = |now| registry.list(None, &state, Instant(now))[0].pools[0].requests;
    assert_eq!(listed(5_010), Some(700));
    assert_eq!(listed(AGENT_TIMEOUT_MS + 10), None, "its agent is silent");
    let silent = registry.take_update(2, &state, Instant(AGENT_TIMEOUT_MS)).silent;
    assert_eq!(silent[0].report, with(None));
}

const DIED: Instant = Instant(3_600_000);

/// A leader that begins with what this node knows.
fn next_leader(term: u64, node: NodeId, known: &mut KnownProxies, now: Instant) -> ProxyRegistry {
    let mut registry = ProxyRegistry::default();
    registry.for_term(term, now);
    known.note_leader(1, term);
    registry.merge(node, known.take_unsent(now).unwrap_or_default(), &State::default(), now);
    registry
}

#[test]
fn a_leader_that_is_elected_again_learns_the_proxies_at_once() {
    let mut known = KnownProxies::default();
    known.report(report(1, ProxyState::Runs, 5), DIED);
    let listed = |registry: ProxyRegistry| registry.list(None, &State::default(), DIED).len();
    assert_eq!([1, 2].map(|term| listed(next_leader(term, 1, &mut known, DIED))), [1, 1]);
    known.note_leader(1, 2);
    assert_eq!(known.take_unsent(DIED), None);
}

#[test]
fn a_proxy_with_a_silent_agent_stays_known_while_nodes_and_leaders_change() {
    let mut nodes = [KnownProxies::default(), KnownProxies::default()];
    nodes[0].report(report(1, ProxyState::Runs, 5), DIED);
    let mut registry = next_leader(1, 1, &mut nodes[0], DIED);
    let pool = pool();
    let pools = BTreeSet::from([&pool]);
    let address = report(1, ProxyState::Runs, 5).address;

    let later = DIED.plus(AGENT_TIMEOUT_MS);
    assert!(registry.unreachable(&pools, later.minus(1)).is_empty());
    assert_eq!(
        registry.unreachable(&pools, later),
        [(address.clone(), ProxySilence::Unreported(AGENT_TIMEOUT_MS))].into()
    );
    let other = PoolName::new("q").unwrap();
    assert!(registry.unreachable(&BTreeSet::from([&other]), later).is_empty());
    nodes[1].apply_update(registry.take_update(2, &State::default(), later), later);
    assert_eq!((nodes[1].unreachable_count(later), nodes[1].list(later).len()), (1, 0), "counted once");

    // The node that the agent reported to restarts, and another node leads.
    let later = later.plus(1_000);
    let mut registry = next_leader(2, 2, &mut nodes[1], later);
    assert_eq!(
        registry.unreachable(&pools, later),
        [(address.clone(), ProxySilence::Unreported(AGENT_TIMEOUT_MS + 1_000))].into()
    );
    assert_eq!(registry.list(None, &State::default(), later)[0].node, 1);

    assert!(registry.forget(&address, later) && !registry.forget(&address, later));
    let copies = nodes[1].take_unsent(later.plus(5_000)).unwrap();
    registry.merge(2, copies, &State::default(), later.plus(5_000));
    assert!(registry.unreachable(&pools, later.plus(5_000)).is_empty(), "older reports are ignored");
    nodes[1].apply_update(registry.take_update(2, &State::default(), later), later);
    assert_eq!(nodes[1].unreachable_count(later), 0);
    let again = vec![seen(report(1, ProxyState::Runs, 5), 0)];
    registry.merge(1, again, &State::default(), later.plus(6_000));
    assert_eq!(registry.list(None, &State::default(), later.plus(6_000)).len(), 1, "it is back");
}

#[test]
fn a_restarted_node_remembers_the_proxies_of_all_nodes() {
    let mut known = KnownProxies::default();
    assert_eq!(known.take_unsaved(DIED), None, "there is none");
    known.report(report(1, ProxyState::Runs, 5), DIED);
    let silent = ObservedProxy { by: Some(2), ..seen(report(2, ProxyState::Runs, 4), AGENT_TIMEOUT_MS) };
    let news =
        || ProxyUpdate { subscribers: Subscribers::new(), silent: vec![silent.clone()], ..ProxyUpdate::default() };
    known.apply_update(news(), DIED);
    let saved = known.take_unsaved(DIED.plus(500)).unwrap();
    known.report(report(1, ProxyState::Runs, 5), DIED.plus(600));
    known.apply_update(news(), DIED.plus(600));
    assert_eq!(known.take_unsaved(DIED.plus(700)), None, "nothing new");
    assert!(known.take_unsaved(DIED.plus(61_000)).is_some(), "when they reported last");

    let mut later = KnownProxies::default();
    later.restore(saved.clone(), 24 * 3_600_000, DIED);
    assert_eq!(later.take_unsent(DIED), Some(Vec::new()), "forgotten after a day");
    let mut restarted = KnownProxies::default();
    restarted.report(report(3, ProxyState::Runs, 5), DIED);
    restarted.restore(saved, 3_000, DIED);
    let mut ages: Vec<_> = restarted.take_unsent(DIED).unwrap();
    ages.sort_by_key(|proxy| proxy.age_ms);
    let ages: Vec<_> = ages.iter().map(|proxy| (proxy.age_ms, proxy.by)).collect();
    assert_eq!(ages, [(0, None), (3_500, None), (AGENT_TIMEOUT_MS + 3_500, Some(2))]);
}

#[test]
fn a_proxy_whose_agent_changes_nodes_counts_once() {
    let mut nodes = [KnownProxies::default(), KnownProxies::default()];
    let mut registry = ProxyRegistry::default();
    let mut reports = |number: usize, at: u64, registry: &mut ProxyRegistry| {
        let (node, now) = (number as NodeId + 1, DIED.plus(at));
        nodes[number].report(report(1, ProxyState::Runs, 5), now);
        for (other, known) in nodes.iter_mut().enumerate() {
            if let Some(seen) = known.take_unsent(now.plus(1)) {
                registry.merge(other as NodeId + 1, seen, &State::default(), now.plus(1));
            }
        }
        for (other, known) in nodes.iter_mut().enumerate() {
            known.apply_update(registry.take_update(other as NodeId + 1, &State::default(), now.plus(2)), now.plus(2));
        }
        let listed = registry.list(None, &State::default(), now);
        assert_eq!((listed.len(), listed[0].node), (1, node));
        nodes.each_ref().map(|known| known.list(now).len())
    };
    assert_eq!(reports(0, 0, &mut registry), [1, 0]);
    assert_eq!(reports(1, 10_000, &mut registry), [0, 1]);
    assert_eq!(reports(0, 20_000, &mut registry), [1, 0]);
}

#[test]
fn a_silent_proxy_without_pools_may_use_any_group() {
    let mut registry = ProxyRegistry::default();
    let by_name = ProxyReport { pools: BTreeMap::new(), ..report(1, ProxyState::Runs, 5) };
    registry.merge(1, vec![seen(by_name, AGENT_TIMEOUT_MS)], &State::default(), DIED);
    assert_eq!(registry.unreachable(&BTreeSet::new(), DIED).len(), 1);
}

#[test]
fn a_proxy_with_a_later_ring_than_the_backup_is_known_by_that_ring() {
    let mut state = State::default();
    configure(&mut state, 1);
    let mut state = state.restored(1, Timestamp(1), Timestamp(1_000), None);
    let forgotten = state.pool("p").unwrap().version - 1;
    let mut registry = ProxyRegistry::default();
    let registry = registry.for_term(7, Instant(0));
    let same = ring_id(&state.pool("p").unwrap().config);
    let with_ring = |number, ring: &str| ProxyReport {
        rings: BTreeMap::from([(pool(), ring.to_owned())]),
        ..report(number, ProxyState::Runs, forgotten)
    };
    let reports = [
        with_ring(0, &same),
        with_ring(1, "other"),
        report(2, ProxyState::Runs, forgotten),
        report(3, ProxyState::Runs, 1),
    ];
    registry.merge(1, reports.map(|report| seen(report, 0)).into(), &state, Instant(0));
    let present = state.pool("p").unwrap().config.clone();
    let outrunning =
        |registry: &ProxyRegistry, state: &State, file| registry.ahead_of_backup(state, state.pool("p").unwrap(), file);
    assert_eq!(outrunning(registry, &state, &present), ["10.1.9.1:22121", "10.1.9.2:22121"]);
    let news = registry.take_update(2, &state, Instant(0));
    assert_eq!(news.silent.len(), 4, "every node knows them at once");
    let mut later = present.as_ref().clone();
    later.rules.hash_tag = Some(cfgserver_model::ring::HashTag::new("{}").unwrap());
    let runs_it = with_ring(1, &ring_id(&later));
    registry.merge(1, vec![seen(runs_it, 0)], &state, Instant(0));
    assert_eq!(outrunning(registry, &state, &later), ["10.1.9.2:22121"], "the other one runs the ring of the file");
    configure(&mut state, 2);
    assert!(outrunning(registry, &state, &present).is_empty(), "a file was applied");
}

#[test]
fn the_processors_of_the_proxies_are_known_if_all_say_the_same() {
    let (state, now) = (State::default(), Instant(0));
    let mut registry = ProxyRegistry::default();
    let registry = registry.for_term(7, now);
    let with = |number, chars| ProxyReport { chars, ..report(number, ProxyState::Runs, 1) };
    let ignored = BTreeSet::from(["10.1.9.2:22121".to_owned()]);
    let chars = |registry: &ProxyRegistry| {
        [&BTreeSet::new(), &ignored].map(|ignored| registry.char_sign(&pool(), ignored, now))
    };
    assert_eq!(chars(registry), [None; 2]);
    let signed = Some(CharSign::Signed);
    registry.merge(1, vec![seen(with(0, signed), 0), seen(with(1, signed), 0)], &state, now);
    assert_eq!(chars(registry), [signed; 2]);
    registry.merge(1, vec![seen(with(2, Some(CharSign::Unsigned)), 0)], &state, now);
    assert_eq!(chars(registry), [None, signed]);
    registry.merge(1, vec![seen(with(4, None), 0)], &state, now);
    assert_eq!(chars(registry), [None; 2]);
}

/// A report of a fork on host `10.1.9.1`, or with `Connected` its subscription.
fn of_fork(fork: Fork, port: u16, state: ProxyState, version: Option<Revision>) -> ObservedProxy {
    let report = ProxyReport {
        address: format!("10.1.9.1:{port}"),
        kind: fork.word().to_owned(),
        pools: version.map(|version| (pool(), version)).into_iter().collect(),
        ..report(1, state, 0)
    };
    seen(report, 0)
}

#[test]
fn a_subscription_belongs_to_an_agent_of_its_kind_on_its_host() {
    use Fork::{Bdrp, Netease};
    use ProxyState::{Connected, Runs};
    let bdrp = |port| of_fork(Bdrp, port, Connected, None);
    let netease = |port, version| of_fork(Netease, port, Connected, version);
    let agent = |fork, version| of_fork(fork, 22_121, Runs, version);
    let mut on_another_address = agent(Bdrp, Some(1));
    on_another_address.report.address = "10.7.0.1:22121".to_owned();
    on_another_address.report.source = Some("10.1.9.1".to_owned());
    for (case, proxies, rows, blocks_splits) in [
        ("alone", vec![bdrp(1)], 1, true),
        ("with its agent", vec![bdrp(1), agent(Bdrp, Some(1))], 1, false),
        ("on another address", vec![bdrp(1), on_another_address], 1, false),
        ("the agent tracks no pool", vec![bdrp(1), agent(Bdrp, None)], 1, true),
        ("one agent for two", vec![bdrp(1), bdrp(2), agent(Bdrp, Some(1))], 3, true),
        ("another kind", vec![bdrp(1), agent(Netease, Some(1))], 2, true),
        ("two pools", vec![netease(1, Some(0)), netease(2, None), agent(Netease, Some(1))], 1, false),
        ("other groups", vec![netease(1, None)], 1, false),
        ("the pool's groups", vec![netease(1, Some(0))], 1, true),
    ] {
        let (state, now, mut registry) = (State::default(), Instant(0), ProxyRegistry::default());
        registry.merge(1, proxies, &state, now);
        let is_blocked = !registry.without_agent(&pool(), now).is_empty();
        let found = (registry.list(None, &state, now).len(), is_blocked);
        assert_eq!(found, (rows, blocks_splits), "{case}");
    }
}

/// A BDRP that reaches its node through a TCP relay should belong to its agent. But BDRP says nothing of itself, so its subscription has
/// only the relay's address, and looks like that of another BDRP without an agent.
#[test]
fn expected_failure_a_bdrp_behind_a_relay_blocks_splits_despite_its_agent() {
    let (state, now, mut registry) = (State::default(), Instant(0), ProxyRegistry::default());
    let mut relayed = of_fork(Fork::Bdrp, 1, ProxyState::Connected, None);
    relayed.report.address = "10.1.0.100:40000".to_owned();
    let agent = of_fork(Fork::Bdrp, 22_121, ProxyState::Runs, Some(1));
    registry.merge(1, vec![relayed, agent], &state, now);
    let blocking = Vec::from_iter(registry.without_agent(&pool(), now).into_keys());
    assert_eq!(blocking, ["10.1.0.100"], "this no longer fails");
}

#[test]
fn a_bdrp_beside_a_node_with_a_host_name_belongs_to_its_agent_at_another_node() {
    let (state, now, mut registry) = (State::default(), Instant(0), ProxyRegistry::default());
    registry.merge(2, vec![of_fork(Fork::Bdrp, 22_121, ProxyState::Runs, Some(1))], &state, now);
    assert!(registry.list(None, &state, now)[0].unsubscribed);

    let mut local = of_fork(Fork::Bdrp, 1, ProxyState::Connected, None).report;
    local.address = "127.0.0.1:40000".to_owned();
    local.source = Some("node-1.example".to_owned());
    let mut node = KnownProxies::default();
    node.connect(1, local);
    node.take_unsent(now);
    node.note_own_address("node-1.example", "10.1.9.1".parse().unwrap());
    registry.merge(1, node.take_unsent(now).unwrap(), &state, now);
    let rows = registry.list(None, &state, now);
    assert_eq!((rows.len(), rows[0].unsubscribed), (1, false));
    assert!(registry.without_agent(&pool(), now).is_empty());
}

#[test]
fn each_fork_lacks_a_rule_that_the_other_has() {
    let rules = RingConfig { distribution: cfgserver_model::ring::Distribution::Slot, ..RingConfig::default() };
    assert!(Fork::Netease.ring_obstacle(&rules).is_some() && Fork::Bdrp.ring_obstacle(&rules).is_none());
    let rules = RingConfig { hash: cfgserver_model::ring::KeyHash::Crc32a, ..RingConfig::default() };
    assert!(Fork::Netease.ring_obstacle(&rules).is_none() && Fork::Bdrp.ring_obstacle(&rules).is_some());
}

#[test]
fn a_proxy_with_an_old_ring_holds_a_split_back_unless_it_is_ignored() {
    let (state, now, mut registry) = (State::default(), Instant(0), ProxyRegistry::default());
    let stock = seen(report(2, ProxyState::Runs, 1), 0);
    registry.merge(1, vec![of_fork(Fork::Bdrp, 7, ProxyState::Runs, Some(1)), stock], &state, now);
    let ignored = BTreeSet::from(["10.1.9.1:7", "10.1.9.2:22121"].map(str::to_owned));
    assert_eq!(registry.outdated(&pool(), 2, &BTreeSet::new(), now).len(), 2);
    assert!(registry.outdated(&pool(), 2, &ignored, now).is_empty());
}

#[test]
fn the_subscriber_of_a_dead_node_is_remembered_until_an_operator_forgets_it() {
    let (state, mut registry, mut next) = (State::default(), ProxyRegistry::default(), ProxyRegistry::default());
    let bdrp = || vec![of_fork(Fork::Bdrp, 1, ProxyState::Connected, None)];
    let blocks = |registry: &ProxyRegistry, now| registry.without_agent(&pool(), now).into_keys().eq(["10.1.9.1"]);
    registry.merge(1, bdrp(), &state, Instant(0));
    assert!(!registry.forget("10.1.9.1", Instant(0)), "it is connected");
    let later = Instant(60_000);
    next.note_subscribers(&registry.take_update(2, &state, later).subscribers);
    assert!(blocks(&registry, later));
    registry.merge(1, Vec::new(), &state, later);
    assert!(blocks(&registry, later), "its node is back after a power cut");
    assert!(registry.forget("10.1.9.1", later) && !blocks(&registry, later));

    let next = next.for_term(8, later);
    assert!(blocks(next, later), "a new leader has never heard node 1");
    assert_eq!(next.subscribers(later)[&1].len(), 1);
    next.merge(3, bdrp(), &state, later);
    next.merge(3, Vec::new(), &state, later);
    assert!(!blocks(next, later), "it has moved to node 3, and was stopped");
}

#[test]
fn a_bdrp_is_deaf_only_if_it_has_lost_its_node_and_stays_away() {
    let state = State::default();
    let bdrp = || vec![of_fork(Fork::Bdrp, 1, ProxyState::Connected, None)];
    // What the nodes report 10 s after the subscription: the node, whether it has restarted, and whether it lists the proxy.
    for (story, report, is_deaf) in [
        ("the node is lost", None, true),
        ("the node is back without it", Some((1, true, false)), true),
        ("the node is back with it", Some((1, true, true)), false),
        ("the proxy was stopped", Some((1, false, false)), false),
        ("the proxy has moved", Some((2, false, true)), false),
    ] {
        let mut registry = ProxyRegistry::default();
        registry.merge(1, bdrp(), &state, Instant(0));
        for now in (10_000..=40_000).step_by(5_000).map(Instant) {
            if let Some((node, has_restarted, lists_it)) = report {
                if has_restarted && now == Instant(10_000) {
                    registry.note_restart(node, now);
                }
                registry.merge(node, if lists_it { bdrp() } else { Vec::new() }, &state, now);
            }
            let expected = is_deaf && now >= Instant(30_000);
            let is_listed = registry
                .list(None, &state, now)
                .iter()
                .any(|row| row.state_label() == "unsubscribed" && row.silent_ms >= RESUBSCRIBE_MS);
            let blocks_moves = registry.unreachable(&BTreeSet::new(), now).contains_key("10.1.9.1");
            assert_eq!(is_listed, expected, "{story}, {now:?}");
            if now >= Instant(15_000) {
                assert_eq!(blocks_moves, is_deaf, "{story}, {now:?}");
            }
        }
        assert_eq!(registry.forget("10.1.9.1", Instant(40_000)), is_deaf, "{story}");
        assert!(registry.unreachable(&BTreeSet::new(), Instant(40_000)).is_empty());
    }
}
