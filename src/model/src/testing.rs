//! Unit test fixtures: a group, its members, and their sightings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use crate::{
    AckingReplicas, Address, AofState, FullSyncProgress, Group, GroupConfig, GroupId, GroupName, GroupOverrides,
    InstanceInfo, Instant, Lineage, LinkState, LoadedKeys, Member, MemorySizes, OriginalMonitorArgs, RequestCounts,
    Role, RunId, ServerRelease, Sighting, Verdict, WriteMinimum,
};

/// A primary and its replicas.
pub const ADDRESSES: [Address; 3] = [at(1), at(2), at(3)];

const fn at(host: u8) -> Address {
    Address { ip: IpAddr::V4(Ipv4Addr::new(10, 0, 0, host)), port: 6379 }
}

fn lineage() -> Lineage {
    Lineage { replid: "data".into(), replid2: None }
}

/// A member in sync.
pub fn member(run_id: &str) -> Member {
    Member {
        run_id: Some(RunId::new(run_id)),
        lineage: Some(lineage()),
        synced: true,
        non_empty: true,
        quarantine: None,
        priority: None,
        joining: false,
        reads: None,
        old: None,
        promoted: false,
        ephemeral: false,
        files: None,
        missed: None,
        cutoff: None,
    }
}

/// A group with a primary, run id `a`.
pub fn group() -> Group {
    let primary = ADDRESSES[0];
    Group {
        id: GroupId(1),
        name: GroupName::new("g").unwrap(),
        monitored: OriginalMonitorArgs { host: None, address: primary, quorum: 1 },
        config: GroupConfig::default(),
        own: GroupOverrides::default(),
        primary,
        members: [(primary, member("a"))].into_iter().collect(),
        hosts: BTreeMap::new(),
        other_addresses: BTreeMap::new(),
        epoch: 0,
        config_epoch: 0,
        failover: None,
        outage: None,
        switches: Vec::new(),
        abort: None,
        histories: Vec::new(),
        wish: None,
        unproven: false,
        lost: None,
        bridges: BTreeSet::new(),
        keeper: None,
        given_up: BTreeMap::new(),
        durability: None,
        failed_rewrites: BTreeMap::new(),
        is_supervised: false,
        is_closing: false,
        noticed_lines: BTreeSet::new(),
        notes: Default::default(),
        version: 1,
        created: 1,
    }
}

/// Returns the sighting of an instance that has just replied.
pub fn up_sighting(info: InstanceInfo, now: Instant) -> Sighting {
    Sighting {
        verdict: Verdict::Up,
        link: LinkState::Connected,
        ok_reply_at: now,
        reply_at: now,
        last_info: Some(Arc::new(info)),
        last_info_at: Some(now),
        ..Sighting::default()
    }
}

/// INFO of a healthy instance.
pub fn healthy_info(run_id: &str, role: Role) -> InstanceInfo {
    let primary = (role == Role::Replica).then_some(ADDRESSES[0]);
    InstanceInfo {
        run_id: RunId::new(run_id),
        release: ServerRelease::redis("7.0.15"),
        role,
        is_active_replica: false,
        cluster_enabled: false,
        lineage: Some(lineage()),
        second_offset: 0,
        primary_offset: 100,
        replica_offset: if role == Role::Replica { 100 } else { 0 },
        primary,
        primary_host: String::new(),
        primary_port: 0,
        primary_link_up: primary.is_some(),
        primary_link_down_ms: Some(0),
        sync_in_progress: false,
        sync_progress: FullSyncProgress::Nothing,
        loaded_percent: None,
        priority: (role == Role::Replica).then_some(100),
        announced: true,
        loading: false,
        keys: 1,
        volatile_keys: 0,
        loaded: LoadedKeys::Unknown,
        aof: AofState::Off,
        aof_bytes: 0,
        average_ttl_ms: 0,
        aof_base_bytes: 0,
        evicted_keys: 0,
        clients: 1,
        uptime_s: 1,
        memory: MemorySizes::default(),
        snapshot_failed: false,
        aof_write_failed: false,
        needs_replicas: false,
        write_minimum: WriteMinimum::NotRead,
        saving: None,
        acking_replicas: AckingReplicas::default(),
        module_blocks_atomic_migration: false,
        capacity: crate::Capacity::default(),
        failing_over: Some(false),
        replicas: Vec::new(),
        named_replicas: Vec::new(),
        unresponsive_replicas: Vec::new(),
        replication: Default::default(),
        config_file: None,
        primary_silent_ms: 0,
        unsaved_changes: 0,
        snapshots: crate::Snapshots::default(),
        requests: RequestCounts::default(),
    }
}
