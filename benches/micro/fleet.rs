//! Test data: a replicated state with many groups, and healthy sightings of all instances.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

use cfgserver_api::view::{Clients, LocalKnowledge};
use cfgserver_failover::detection::Tally;
use cfgserver_failover::planner::{Action, PlannerInput, PlannerState, plan};
use cfgserver_model::replies::parse_info;
use cfgserver_model::{
    Address, ClockReading, Group, GroupId, GroupName, Instant, LinkState, MyId, Node, NodeId, Sighting, Sightings,
    Timestamp, Verdict,
};
use cfgserver_state::{Command, Entry, State, apply};

/// Monotonic time of all benchmarks.
pub(crate) const NOW: Instant = Instant(1_000_000);
/// Wall-clock time of all benchmarks.
pub(crate) const WALL: Timestamp = Timestamp(1_700_000_000_000);
/// Number of replicas in each group.
const REPLICAS: u32 = 1;

/// A replicated state, and the sightings of its instances.
pub(crate) struct Fleet {
    pub(crate) state: Arc<State>,
    pub(crate) sightings: BTreeMap<GroupId, BTreeMap<Address, Sighting>>,
}

/// Address of member `member` of group `number`. Member 0 is the primary.
pub(crate) fn address(number: u32, member: u32) -> Address {
    let [net, host] = [number / 250, number % 250 + 1];
    format!("10.{member}.{net}.{host}:6379").parse().unwrap()
}

fn run_id(number: u32, member: u32) -> String {
    format!("{number:032x}{member:08x}")
}

/// The INFO reply of a primary.
fn info_of_primary(number: u32) -> String {
    let mut text = format!(
        "# Server\r\nredis_version:7.0.15\r\nrun_id:{}\r\nuptime_in_seconds:1000\r\n# Replication\r\nrole:master\r\n\
         connected_slaves:{REPLICAS}\r\n",
        run_id(number, 0)
    );
    for member in 1..=REPLICAS {
        let Address { ip, port } = address(number, member);
        let index = member - 1;
        writeln!(text, "slave{index}:ip={ip},port={port},state=online,offset=5000,lag=0\r").unwrap();
    }
    write!(
        text,
        "master_replid:{:040x}\r\nmaster_replid2:{:040}\r\nmaster_repl_offset:5000\r\n# Keyspace\r\ndb0:keys=1,expires=0\r\n",
        number + 1,
        0
    )
    .unwrap();
    text
}

/// The INFO reply of the first replica of group `number`, as long as one of a real Redis.
pub(crate) fn info_of_replica(primary: &str, number: u32) -> String {
    let mut text =
        format!("# Server\r\nredis_version:7.0.15\r\nrun_id:{}\r\nuptime_in_seconds:1000\r\n", run_id(number, 1));
    for line in 0..150 {
        writeln!(text, "some_counter_of_no_interest_{line}:1234567\r").unwrap();
    }
    write!(
        text,
        "# Replication\r\nrole:slave\r\nmaster_host:{primary}\r\nmaster_port:6379\r\nmaster_link_status:up\r\n\
         master_sync_in_progress:0\r\nslave_repl_offset:5000\r\nslave_priority:100\r\nslave_read_only:1\r\n\
         master_replid:{:040x}\r\nmaster_replid2:{:040}\r\nmaster_repl_offset:5000\r\n# Keyspace\r\ndb0:keys=1,expires=0\r\n",
        number + 1,
        0
    )
    .unwrap();
    text
}

impl Fleet {
    /// Creates healthy groups. The planner has recorded their members, so that it has nothing left to do.
    pub(crate) fn healthy(groups: u32) -> Self {
        let mut state = empty();
        let mut seen = BTreeMap::new();
        for number in 0..groups {
            apply(&mut state, &monitor(number));
            let group = state.group_named(&name(number)).unwrap().clone();
            seen.insert(group.id, sightings(&group, number));
            let mut memory = PlannerState::new(NOW);
            while let Some(command) = proposal(&state, group.id, &seen[&group.id], &mut memory) {
                assert!(matches!(command, Command::Learn { .. }), "{command:?}");
                apply(&mut state, &at(command));
            }
        }
        Self { state: Arc::new(state), sightings: seen }
    }
}

/// The command that the planner proposes for a group.
fn proposal(
    state: &State,
    id: GroupId,
    sightings: &BTreeMap<Address, Sighting>,
    memory: &mut PlannerState,
) -> Option<Command> {
    let scene = PlannerInput {
        group: state.group(id)?,
        sightings,
        tally: &Tally::default(),
        fleet: state,
        node: 1,
        times: ClockReading::both(WALL),
    };
    memory.observe(&scene, NOW);
    let actions = plan(&scene, memory, NOW).actions;
    actions.into_iter().find_map(|action| match action {
        Action::Propose(command) => Some(command),
        _ => None,
    })
}

fn empty() -> State {
    let node = |id: NodeId| Node {
        address: format!("10.9.9.{id}:26379"),
        my_id: MyId(format!("{id:040x}").into()),
        ..Node::default()
    };
    let nodes = (1..=3).map(|id| (id, node(id))).collect();
    let mut state = State::default();
    apply(&mut state, &at(Command::Nodes { nodes }));
    state
}

/// The name of group `number`.
pub(crate) fn name(number: u32) -> String {
    format!("fleet-{number:05}")
}

/// A log entry with this command.
pub(crate) fn at(command: Command) -> Entry {
    Entry::new(command, WALL)
}

/// The log entry that creates group `number`.
pub(crate) fn monitor(number: u32) -> Entry {
    at(Command::Monitor {
        name: GroupName::new(name(number)).unwrap(),
        primary: address(number, 0),
        host: None,
        quorum: 2,
        settings: Vec::new(),
    })
}

fn sightings(group: &Group, number: u32) -> BTreeMap<Address, Sighting> {
    let primary = info_of_primary(number);
    let replica = info_of_replica(&group.primary.ip.to_string(), number);
    let seen = |text: &str| Sighting {
        verdict: Verdict::Up,
        link: LinkState::Connected,
        last_info: Some(Arc::new(parse_info(text.as_bytes()).unwrap())),
        last_info_at: Some(NOW),
        raw_info: Some(cfgserver_model::CachedInfo::new(text.as_bytes())),
        ok_reply_at: NOW,
        reply_at: NOW,
        ..Sighting::default()
    };
    BTreeMap::from([(address(number, 0), seen(&primary)), (address(number, 1), seen(&replica))])
}

impl Sightings for Fleet {
    fn sighting(&self, group: GroupId, address: Address) -> Option<Sighting> {
        self.sightings.get(&group)?.get(&address).cloned()
    }
}

impl LocalKnowledge for Fleet {}

impl Clients for Fleet {
    fn list(&self) -> String {
        String::new()
    }

    fn count(&self) -> u64 {
        1
    }

    fn max(&self) -> u64 {
        0
    }

    fn subscribers(&self) -> u64 {
        0
    }
}
