//! Compares the replies and events of a cluster with those of real Sentinels, in RESP2 and RESP3, before and during a failover.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_test_support::{Client, Cluster, Group, Lab, Subscriber, Value, cluster, wait_until};

use crate::program::FOLLOW;
use crate::sentinel::Sentinel;

const NAME: &str = "mymaster";
/// Lookups that return instances, and the flags of healthy ones.
const LOOKUPS: &[(&str, &str)] = &[
    ("MASTER", "master"),
    ("MASTERS", "master"),
    ("REPLICAS", "slave"),
    ("SLAVES", "slave"),
    ("SENTINELS", "sentinel"),
];
/// Events of a planned failover that client libraries use.
const EVENTS: &[&str] = &[
    "+try-failover",
    "+elected-leader",
    "+failover-state-select-slave",
    "+failover-state-send-slaveof-noone",
    "+failover-state-wait-promotion",
    "+failover-state-reconf-slaves",
    "+promoted-slave",
    "+switch-master",
    "+slave",
];

/// Two Sentinels with one group, and three nodes with another one.
struct BothSystems {
    cluster: Cluster,
    sentinels: [Sentinel; 2],
    /// The group of the Sentinels, and the group of the nodes.
    groups: [Group; 2],
}

impl BothSystems {
    fn start(world: &Lab) -> Self {
        let groups = [(); 2].map(|()| Group::start(world, NAME, 1));
        let mut nodes = Cluster::start(world, 3);
        nodes.monitor(&groups[1], 5_000);
        let sentinels = [(); 2].map(|()| Sentinel::start(world));
        let port = groups[0].members[0].port.to_string();
        for sentinel in &sentinels {
            let mut client = sentinel.client();
            let answer = client.call(&["SENTINEL", "MONITOR", NAME, "127.0.0.1", &port, "2"]);
            assert!(answer.is_ok(), "{answer}");
            cluster::set(&mut client, NAME, "down-after-milliseconds", 5_000);
        }
        let both = Self { cluster: nodes, sentinels, groups };
        for protocol in ["2", "3"] {
            for connection in [0, 1] {
                wait_until("all instances are found and healthy", FOLLOW, || {
                    let mut client = both.clients(protocol).swap_remove(connection);
                    LOOKUPS.iter().all(|(lookup, flags)| {
                        let entries = entries(&look_up(&mut client, lookup));
                        !entries.is_empty() && entries.iter().all(|entry| entry.field("flags") == Some(flags))
                    })
                });
            }
        }
        both
    }

    /// A connection to a Sentinel, and one to a node.
    fn clients(&self, protocol: &str) -> Vec<Client> {
        let mut clients = vec![self.sentinels[0].client(), self.cluster.nodes[0].client()];
        for client in &mut clients {
            client.call(&["HELLO", protocol]);
        }
        clients
    }
}

fn look_up(client: &mut Client, lookup: &str) -> Value {
    match lookup {
        "MASTERS" => client.call(&["SENTINEL", lookup]),
        _ => client.call(&["SENTINEL", lookup, NAME]),
    }
}

/// The instances in a reply, which is one of them or a list.
fn entries(reply: &Value) -> Vec<Value> {
    match reply {
        Value::Array(items) if !matches!(items.first(), Some(Value::Bulk(_))) => items.clone(),
        entry => vec![entry.clone()],
    }
}

/// The names of the fields. Checks that all names and values are bulk strings, also numbers.
fn names(entry: &Value) -> Vec<String> {
    let texts: Vec<&Value> = match entry {
        Value::Map(pairs) => pairs.iter().flat_map(|(name, value)| [name, value]).collect(),
        flat => flat.items().iter().collect(),
    };
    assert!(texts.iter().all(|text| matches!(text, Value::Bulk(_))), "{entry}");
    texts.iter().step_by(2).map(|name| name.text().to_owned()).collect()
}

#[test]
fn instances_have_the_fields_of_sentinel_in_the_same_order() {
    let Some(world) = Lab::open() else { return };
    let both = BothSystems::start(&world);
    for protocol in ["2", "3"] {
        let mut clients = both.clients(protocol);
        for (lookup, _) in LOOKUPS {
            let [theirs, ours] = [0, 1].map(|at| look_up(&mut clients[at], lookup));
            assert_eq!(matches!(theirs, Value::Map(_)), matches!(ours, Value::Map(_)), "{lookup}: {ours}");
            let wanted = names(&entries(&theirs)[0]);
            for entry in entries(&ours) {
                let maps = matches!(entry, Value::Map(_));
                assert_eq!(maps, protocol == "3", "{lookup} under protocol {protocol}: {entry}");
                let got = names(&entry);
                assert_eq!(got.get(..wanted.len()), Some(&wanted[..]), "{lookup} under protocol {protocol}");
            }
        }
    }
}

/// The published events of a group, by channel. Replaces its two ports by names, so that both systems can be compared.
fn events(subscriber: &Subscriber, [primary, replica]: [u16; 2]) -> BTreeMap<String, BTreeSet<String>> {
    let mut events: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for event in subscriber.heard() {
        let payload = event.payload.replace(&primary.to_string(), "OLD").replace(&replica.to_string(), "NEW");
        events.entry(event.channel).or_default().insert(payload);
    }
    events
}

#[test]
fn the_events_of_a_failover_are_those_of_sentinel() {
    let Some(world) = Lab::open() else { return };
    let both = BothSystems::start(&world);
    let ports = [0, 1].map(|at| [0, 1].map(|member: usize| both.groups[at].members[member].port));
    for protocol in ["2", "3"] {
        // The failover of the first protocol has exchanged primary and replica.
        let ports = if protocol == "2" { ports } else { ports.map(|[old, new]| [new, old]) };
        let subscribers: Vec<Subscriber> =
            both.clients(protocol).into_iter().map(|client| Subscriber::open(client, "*")).collect();
        for client in &mut both.clients(protocol) {
            wait_until("the failover is accepted", FOLLOW, || client.call(&["SENTINEL", "FAILOVER", NAME]).is_ok());
        }
        for subscriber in &subscribers {
            subscriber.wait("+switch-master", NAME, FOLLOW);
            subscriber.wait("+slave", "slave ", FOLLOW);
        }
        let [theirs, ours] = [0, 1].map(|at| events(&subscribers[at], ports[at]));
        for event in EVENTS {
            assert!(theirs.contains_key(*event), "Sentinel publishes {event}: {theirs:?}");
            assert_eq!(ours.get(*event), theirs.get(*event), "{event} under protocol {protocol}");
        }
        drop(subscribers);
    }
}
