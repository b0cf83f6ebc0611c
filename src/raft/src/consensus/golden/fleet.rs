//! The bytes of pools, and of what `apply` has set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::pools::{ClientRights, Pool, PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::ring::{Distribution, HashTag, KeyHash, RingConfig};
use cfgserver_model::{Group, GroupOverrides, ReadOverride, Setting, SettingOverrides, Timestamp};
use cfgserver_protocol::{Fleet, FleetGroup, FleetRequest};
use cfgserver_state::proxies::{ObservedProxy, ProxyReport, ProxyRequest, ProxyState};
use cfgserver_state::{
    AppliedFile, AppliedGroup, Command, FleetChange, NewGroup, OwnSettingsChange, PoolChange, State, StateHeader,
    decode_exact,
};
use cfgserver_test_support::golden::Book;

use super::groups::group;
use super::values::{header, host, name, run_id, v4, v6};

fn pool_config() -> PoolConfig {
    let rules = RingConfig {
        hash: KeyHash::Murmur,
        distribution: Distribution::Ketama,
        hash_tag: Some(HashTag::new("{}").unwrap()),
    };
    let server =
        |text: &str, weight| PoolServer { name: ServerName::new(text).unwrap(), weight, group: name("orders") };
    let mut config = PoolConfig::new(rules, vec![server("server1", 1), server("server2", 3)]);
    config.reads.read_replicas = true;
    config
}

fn pool() -> Pool {
    let mut pool = Pool::new(PoolName::new("sigma").unwrap(), Arc::new(pool_config()), 280);
    pool.version = 300;
    pool.own = Arc::new(own_settings());
    pool
}

/// The same, after a switch, with a replica that may serve reads.
fn pool_with_reads() -> Pool {
    let mut pool = pool();
    pool.name = PoolName::new("tau").unwrap();
    pool.moved = 300;
    Arc::make_mut(&mut pool.config).requests_per_second = 50_000;
    pool.readable.put(&name("orders"), BTreeSet::from([v4(1)]), 290);
    pool
}

fn pool_with_clients() -> Pool {
    let mut config = pool_config();
    let mut put = |range: &str, rights| assert!(config.clients.put(range.parse().unwrap(), rights));
    put("10.9.0.7", ClientRights::Read);
    put("10.1.0.0/24", ClientRights::Both);
    Pool::new(PoolName::new("upsilon").unwrap(), Arc::new(config), 295)
}

fn pool_with_a_home() -> Pool {
    let mut config = pool_config();
    "nj".clone_into(&mut config.home);
    Pool::new(PoolName::new("phi").unwrap(), Arc::new(config), 296)
}

pub(super) fn read_commands() -> [Command; 2] {
    let groups = BTreeMap::from([(name("orders"), BTreeSet::from([v4(1), v6()]))]);
    let reads =
        Some(ReadOverride { serves: false, until: Some(Timestamp(1_700_000_000_000)), reason: "a backup".into() });
    [
        Command::SetReadable { pools: BTreeMap::from([(pool().name, groups)]) },
        Command::OverrideReads { name: name("orders"), address: v4(1), reads },
    ]
}

/// What nodes ask of the leader about proxies.
pub(super) fn proxy_requests() -> [ProxyRequest; 6] {
    let report = ProxyReport {
        refused: false,
        source: None,
        address: "10.1.9.4:22121".to_owned(),
        kind: "nutcracker".to_owned(),
        state: ProxyState::Waits,
        pools: BTreeMap::from([(pool().name, 280)]),
        ejects: false,
        hangs: false,
        named: false,
        rings: BTreeMap::new(),
        chars: None,
        routing: Default::default(),
        requests: BTreeMap::new(),
    };
    let seen = ObservedProxy { report: report.clone(), age_ms: 70_000, by: None };
    let handed_over = ObservedProxy { by: Some(1), ..seen.clone() };
    [
        ProxyRequest::Seen { node: 2, proxies: vec![seen], is_first: false },
        ProxyRequest::Restart(report),
        ProxyRequest::List { pool: Some(pool().name) },
        ProxyRequest::Seen { node: 2, proxies: vec![handed_over], is_first: false },
        ProxyRequest::News { node: 2 },
        ProxyRequest::Forget { address: "10.1.9.4:22121".to_owned() },
    ]
}

fn own_settings() -> SettingOverrides {
    SettingOverrides {
        settings: vec![Setting::DownAfterMs(5_000), Setting::Inherit("quorum".into())],
        redis: BTreeMap::from([("timeout".to_owned(), "5".to_owned())]),
    }
}

pub(super) fn with_own_settings(mut group: Group) -> Group {
    group.own = GroupOverrides {
        names: Some(BTreeSet::from(["auth-pass".into(), "quorum".into()])),
        redis: BTreeMap::from([("timeout".to_owned(), "5".to_owned())]),
        changed: 290,
    };
    group
}

fn applied_group() -> AppliedGroup {
    AppliedGroup { instances: vec![v4(1), v6()], own: own_settings(), observed: true, ..AppliedGroup::default() }
}

fn applied_file() -> AppliedFile {
    AppliedFile {
        zones: BTreeMap::from([("a".to_owned(), vec!["10.1.0.0/16".to_owned()])]),
        digests: vec!["0123".to_owned()],
        defaults: own_settings(),
        ..AppliedFile::default()
    }
}

pub(super) fn change() -> FleetChange {
    let new = NewGroup {
        primary: v4(1),
        instances: vec![(v4(1), None), (v6(), Some(run_id('b')))],
        quorum: 2,
        own: vec![Setting::DownAfterMs(5_000)].into(),
    };
    let pool = |text: &str| PoolName::new(text).unwrap();
    let changed = PoolChange { on: 280, config: Some(Arc::new(pool_config())) };
    let own_change =
        OwnSettingsChange { on: 290, settings: own_settings().settings, redis: Some(own_settings().redis) };
    FleetChange {
        merges: BTreeMap::new(),
        groups: BTreeMap::from([(name("orders"), new)]),
        pools: BTreeMap::from([(pool("sigma"), changed), (pool("tau"), PoolChange { on: 3, config: None })]),
        pool_settings: BTreeMap::from([(pool("sigma"), own_settings())]),
        settings: BTreeMap::from([(name("users"), own_change)]),
        removed: BTreeMap::from([(name("old"), 7)]),
        applied: BTreeMap::from([(name("users"), applied_group())]),
        members: BTreeMap::new(),
        splits: BTreeMap::new(),
        file: Some(applied_file()),
        redis_clusters: BTreeMap::new(),
        joined: BTreeMap::new(),
        rollout: Some(super::rollout::new()),
        credentials: BTreeMap::new(),
    }
}

/// Every field is filled.
pub(super) fn request() -> FleetRequest {
    let AppliedGroup { instances, own, .. } = applied_group();
    FleetRequest {
        fleet: Fleet {
            cluster: Some("0011".to_owned()),
            zones: applied_file().zones,
            regions: applied_file().regions,
            pools: BTreeMap::from([(pool().name, pool_config())]),
            groups: BTreeMap::from([(name("orders"), FleetGroup::new(instances.into_iter().map(Into::into), own))]),
            defaults: own_settings(),
            pool_settings: BTreeMap::from([(pool().name, own_settings())]),
            redis_clusters: BTreeMap::new(),
            joined: BTreeMap::new(),
            users: Default::default(),
        },
        fill: Vec::new(),
        files: Vec::new(),
        apply: true,
        revision: Some(300),
        only: vec!["sigma".to_owned()],
        prune: Some(1),
        allow_key_moves: vec![pool().name],
        soak_ms: 600_000,
        overwrite: true,
        discard_data: Vec::new(),
        keep_foreign_keys: false,
        drop_foreign_keys: false,
        max_pause_ms: None,
        ignore_proxy: Vec::new(),
        beside_sentinels: false,
        admission: false,
    }
}

#[test]
fn records_of_pools_keep_their_bytes() {
    let mut book = Book::new("pools.txt", "Records of pools and of what apply has set: MessagePack.");
    let header = StateHeader { fleet: Some(Arc::new(applied_file())), ..header() };
    let key = |kind: &[u8]| [kind, &7_u64.to_be_bytes()].concat();
    let rollouts = super::rollout::records();
    let records = [
        ("header", b"h".to_vec(), rmp_serde::to_vec_named(&header).unwrap()),
        ("group", key(b"g"), rmp_serde::to_vec_named(&group()).unwrap()),
        ("pool", b"psigma".to_vec(), rmp_serde::to_vec_named(&pool()).unwrap()),
        ("pool with replicas for reads", b"ptau".to_vec(), rmp_serde::to_vec_named(&pool_with_reads()).unwrap()),
        ("pool with clients", b"pupsilon".to_vec(), rmp_serde::to_vec_named(&pool_with_clients()).unwrap()),
        ("pool with a home", b"pphi".to_vec(), rmp_serde::to_vec_named(&pool_with_a_home()).unwrap()),
        ("applied to a group", key(b"a"), rmp_serde::to_vec_named(&applied_group()).unwrap()),
        ("roll-out", b"r".to_vec(), rmp_serde::to_vec_named(&rollouts[2]).unwrap()),
    ];
    for (name, key, value) in records.iter().filter(|(name, ..)| *name != "group") {
        let again = |bytes: &[u8]| {
            let others = records.iter().filter(|(_, other, _)| other != key);
            let others = others.map(|(_, key, value)| (key.clone(), value.clone()));
            let state = State::from_records(others.chain([(key.clone(), bytes.to_vec())]));
            let written = state.map_err(std::io::Error::other)?.all_records();
            Ok(written.into_iter().find(|record| record.key == *key).unwrap().value.unwrap())
        };
        book.bytes(&format!("{name}, key"), key);
        book.record(name, 0, value, again);
    }
    let named = AppliedGroup { hosts: BTreeMap::from([(v4(1), host())]), ..applied_group() };
    let again = |bytes: &[u8]| {
        let applied: AppliedGroup = decode_exact(bytes).map_err(std::io::Error::other)?;
        Ok(rmp_serde::to_vec_named(&applied).unwrap())
    };
    book.record("applied with a host name", 0, &rmp_serde::to_vec_named(&named).unwrap(), again);
    book.close();
}
