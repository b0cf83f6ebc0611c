//! Measures what the document of a pool costs a node each time its version changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::ring::RingConfig;
use cfgserver_model::{Address, GroupName, Timestamp};
use cfgserver_state::{Command, Entry, FleetChange, NewGroup, PoolChange, State, apply};

/// Builds the document of a pool `times` times; returns the microseconds of one.
pub(crate) fn build(servers: u16, times: u32) -> u128 {
    let mut change = FleetChange::default();
    let name = PoolName::new("large").expect("a name");
    let mut listed = Vec::new();
    for number in 0..servers {
        let server = ServerName::new(&format!("server{number:05}")).expect("a name");
        let group = name.group_name_for(&server).expect("a name");
        let primary = Address::new([10, 1, 0, 1].into(), number + 1).expect("an address");
        change.groups.insert(GroupName::clone(&group), new_group(primary));
        listed.push(PoolServer { name: server, weight: 1, group });
    }
    let config = Some(Arc::new(PoolConfig::new(RingConfig::default(), listed)));
    change.pools = BTreeMap::from([(name, PoolChange { on: 0, config })]);
    let mut state = State::default();
    let command = Command::ApplyFleet { change: Box::new(change) };
    let at = Timestamp(1);
    apply(&mut state, &Entry::new(command, at));
    let pool = state.pool("large").expect("it was made");
    let started = Instant::now();
    for _ in 0..times {
        let topology = state.topology(pool);
        let document = serde_json::to_vec(&topology).expect("plain data");
        assert!(std::hint::black_box(document).len() > usize::from(servers));
    }
    started.elapsed().as_micros() / u128::from(times)
}

fn new_group(primary: Address) -> NewGroup {
    NewGroup { primary, instances: vec![(primary, None)], quorum: 1, own: Default::default() }
}
