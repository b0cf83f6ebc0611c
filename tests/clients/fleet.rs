//! One cluster, and a group with a running client program for each library.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use cfgserver_test_support::{Cluster, Group, Lab, Node, Redis, SOON, Value, cluster, wait_for, wait_until};

use crate::door::Door;
use crate::haproxy::HaProxy;
use crate::installed::Installed;
use crate::program::{FOLLOW, Program, Traffic};
use crate::relay::Relay;

/// `down-after-milliseconds` of all groups.
const DOWN_AFTER_MS: u64 = 1_000;
/// Key to which the first program of each client writes.
const KEY: &str = "written";

/// A client program and its group.
pub(crate) struct ClientRun {
    pub(crate) name: &'static str,
    pub(crate) program: Program,
    pub(crate) group: Group,
    /// Port of the present primary.
    pub(crate) primary: u16,
    /// Ports that the client gets: those of the nodes, or those of its proxy.
    ports: Vec<u16>,
    _proxy: Option<HaProxy>,
    /// The outside address of each member, by its port.
    pub(crate) gates: BTreeMap<u16, Relay>,
}

/// The writes of a client since a mark.
pub(crate) struct Outcome {
    pub(crate) traffic: Traffic,
    /// Acknowledged writes that the primary does not have.
    pub(crate) lost: usize,
}

impl ClientRun {
    /// Ports of the running members.
    fn running(&mut self) -> Vec<u16> {
        let members = self.group.members.iter_mut();
        members.filter_map(|one| one.is_running().then_some(one.port)).collect()
    }

    /// Ports of the running replicas.
    fn replicas(&mut self) -> Vec<u16> {
        let mut ports = self.running();
        ports.retain(|port| *port != self.primary);
        ports
    }

    /// Makes one replica need a full resync, which the other members delay. Returns its port.
    fn hold_resync(&mut self) -> u16 {
        let (primary, replicas) = (self.primary, self.replicas());
        for port in [primary, replicas[0]] {
            set(self.group.at(port), "repl-diskless-sync", "yes");
            set(self.group.at(port), "repl-diskless-sync-delay", "3600");
        }
        let slow = self.group.at(replicas[1]);
        set(slow, "replica-priority", "0");
        // A moment as a primary gives the replica a replication id that no other member knows.
        let mut client = slow.client().unwrap();
        for request in
            [&["MULTI"][..], &["REPLICAOF", "NO", "ONE"], &["REPLICAOF", "127.0.0.1", &primary.to_string()], &["EXEC"]]
        {
            client.call(request);
        }
        replicas[1]
    }

    /// Waits until the client writes to the primary and reads from a running member. That can be the primary: a client that was
    /// disconnected from the promoted replica can reconnect to it before the failover is published, and stays there, as with
    /// Sentinel.
    #[track_caller]
    pub(crate) fn wait_traffic(&mut self, mark: usize) {
        let running = self.running();
        self.wait_reading_from(mark, &running);
    }

    /// Waits until a new client writes to the primary and reads from a replica.
    #[track_caller]
    pub(crate) fn wait_found(&mut self) {
        let replicas = self.replicas();
        self.wait_reading_from(0, &replicas);
    }

    #[track_caller]
    fn wait_reading_from(&mut self, mark: usize, ports: &[u16]) {
        self.program.wait_traffic(mark, self.primary, ports);
        let primary = self.group.at(self.primary);
        wait_until("the primary has the last acknowledged write", FOLLOW, || {
            let last = self.program.written_since(mark).last().map(u64::to_string);
            last.is_some_and(|value| primary.call(&["SISMEMBER", KEY, &value]) == Value::Integer(1))
        });
    }

    /// Compares the writes that were acknowledged since `mark` with the data of the primary.
    #[track_caller]
    pub(crate) fn outcome(&mut self, mark: usize) -> Outcome {
        let acknowledged = self.program.written_since(mark);
        let traffic = self.program.traffic(mark);
        let primary = self.primary;
        let answer = self.group.at(primary).call(&["SMEMBERS", KEY]);
        let stored: BTreeSet<u64> = answer.items().iter().filter_map(|one| one.text().parse().ok()).collect();
        Outcome { traffic, lost: acknowledged.difference(&stored).count() }
    }
}

pub(crate) struct Fleet {
    pub(crate) cluster: Cluster,
    pub(crate) clients: Vec<ClientRun>,
    installed: Installed,
    door: Door,
}

impl Fleet {
    /// Starts the cluster, the groups and the clients. Leaves out clients that are not installed.
    pub(crate) fn start(world: &Lab, clients: &[&'static str], door: Door) -> Self {
        let installed = Installed::find();
        let present = |name: &&&'static str| match **name {
            "haproxy-role" | "haproxy-lookup" => HaProxy::is_here() && installed.python("through-proxy.py").is_some(),
            name => installed.command(name).is_some(),
        };
        let clients: Vec<&'static str> = clients.iter().filter(present).copied().collect();
        let (mut cluster, nodes) = door.start(world);
        let groups = start_groups(world, &clients);
        monitor(&mut cluster, &groups);
        door.close(&cluster);
        let mut fleet = Self { cluster, clients: Vec::new(), installed, door };
        for (name, group) in clients.into_iter().zip(groups) {
            let members: Vec<u16> = group.members.iter().map(|one| one.port).collect();
            let proxy = match name {
                "haproxy-role" => Some(HaProxy::by_role(world, &members)),
                "haproxy-lookup" => Some(HaProxy::by_lookup(world, &members, &nodes, &group.name, door)),
                _ => None,
            };
            let ports = proxy.as_ref().map_or_else(|| nodes.clone(), |proxy| vec![proxy.primary, proxy.replica]);
            let gates = if door == Door::Outside { open_gates(world, &fleet.cluster, &group) } else { BTreeMap::new() };
            let mut command = fleet.command(name);
            let program = Program::start(name, arguments(&mut command, &group.name, KEY, &ports));
            fleet.clients.push(ClientRun { name, program, primary: members[0], group, ports, _proxy: proxy, gates });
        }
        fleet
    }

    fn command(&self, client: &str) -> Command {
        let command = match client {
            "haproxy-role" | "haproxy-lookup" => self.installed.python("through-proxy.py"),
            client => self.installed.command(client),
        };
        let mut command = command.expect("the client is installed");
        self.door.tell(&mut command);
        command
    }

    /// The present position in the reports of each client.
    pub(crate) fn marks(&self) -> Vec<usize> {
        self.clients.iter().map(|one| one.program.mark()).collect()
    }

    /// Requests a failover of every group from any running node, and waits for it.
    #[track_caller]
    pub(crate) fn fail_over(&mut self) {
        for client in &self.clients {
            let words = ["SENTINEL", "FAILOVER", &client.group.name];
            wait_until(&format!("{words:?} is accepted"), FOLLOW, || {
                let reply = running(&mut self.cluster).find_map(|node| node.try_call(&words));
                reply.is_some_and(|reply| reply.is_ok())
            });
        }
        self.wait_switched();
    }

    /// Kills every primary. The replica that is not promoted needs a full resync, which gets no data until the client has
    /// written to the new primary.
    #[track_caller]
    pub(crate) fn kill_primaries(&mut self) {
        let marks = self.marks();
        let slow = Vec::from_iter(self.clients.iter_mut().map(ClientRun::hold_resync));
        for client in &mut self.clients {
            let primary = client.primary;
            client.group.at(primary).kill();
        }
        self.wait_switched();
        for ((client, mark), slow) in self.clients.iter_mut().zip(marks).zip(slow) {
            let primary = client.primary;
            client.program.wait_write(mark, primary);
            for node in running(&mut self.cluster) {
                let entry = node.call(&["SENTINEL", "MASTER", &client.group.name]);
                assert_eq!(entry.field("failover-state"), Some("reconf_slaves"), "{entry}");
            }
            assert!(!client.group.at(slow).follows(primary));
            set(client.group.at(primary), "repl-diskless-sync-delay", "0");
            set(client.group.at(slow), "replica-priority", "100");
        }
    }

    /// Waits until all running nodes have a new primary for every group.
    #[track_caller]
    fn wait_switched(&mut self) {
        for client in &mut self.clients {
            let (old, name) = (client.primary, &client.group.name);
            let new = wait_for(&format!("a new primary of {name}"), FOLLOW, || {
                let port = running(&mut self.cluster).next()?.primary_of(name);
                (port != old && port != 0).then_some(port)
            });
            self.cluster.wait_primary(name, new);
            client.primary = new;
        }
    }

    /// Restarts all killed processes, and waits until the cluster and all groups are healthy.
    #[track_caller]
    pub(crate) fn restore(&mut self) {
        for client in &mut self.clients {
            for member in &mut client.group.members {
                if !member.is_running() {
                    member.restart();
                }
            }
        }
        for node in &mut self.cluster.nodes {
            if !node.is_running() {
                node.start();
                node.wait_ready();
            }
        }
        self.cluster.leader();
        for client in &mut self.clients {
            let primary = client.primary;
            client.group.wait_all_follow(primary);
            self.cluster.wait_healthy(&client.group);
        }
    }

    /// Starts a second program for each client, and waits until it has found the primary and a replica.
    #[track_caller]
    pub(crate) fn start_second_clients(&mut self) {
        let mut fresh = Vec::new();
        for client in &self.clients {
            let mut command = self.command(client.name);
            let command = arguments(&mut command, &client.group.name, "written-anew", &client.ports);
            fresh.push(Program::start(client.name, command));
        }
        for (client, mut program) in self.clients.iter_mut().zip(fresh) {
            let replicas = client.replicas();
            program.wait_traffic(0, client.primary, &replicas);
        }
    }
}

#[track_caller]
fn set(redis: &Redis, name: &str, value: &str) {
    let reply = redis.call(&["CONFIG", "SET", name, value]);
    assert!(reply.is_ok(), "{reply}");
}

fn running(cluster: &mut Cluster) -> impl Iterator<Item = &Node> {
    let nodes = cluster.nodes.iter_mut();
    nodes.filter_map(|node| node.is_running().then_some(&*node))
}

fn arguments<'a>(command: &'a mut Command, group: &str, key: &str, ports: &[u16]) -> &'a mut Command {
    command.args([group, key]).args(ports.iter().map(u16::to_string))
}

/// Starts a primary and two replicas for each client. All groups synchronise at the same time.
fn start_groups(world: &Lab, clients: &[&str]) -> Vec<Group> {
    let start = |name: &&str| {
        let primary = Redis::start(world, &[]);
        let follow = format!("replicaof 127.0.0.1 {}", primary.port);
        let replicas = [(); 2].map(|()| Redis::start(world, &[&follow]));
        Group { name: format!("of-{name}"), members: [primary].into_iter().chain(replicas).collect() }
    };
    let groups: Vec<Group> = clients.iter().map(start).collect();
    for group in &groups {
        let first = group.members[0].port;
        wait_until("the replicas are in sync", SOON, || group.members[1..].iter().all(|one| one.follows(first)));
    }
    groups
}

/// Forwards a port to each member, and waits until all nodes give those out.
fn open_gates(world: &Lab, cluster: &Cluster, group: &Group) -> BTreeMap<u16, Relay> {
    let gates: BTreeMap<u16, Relay> =
        group.members.iter().map(|one| (one.port, Relay::start(world, one.port))).collect();
    let pairs: Vec<String> =
        gates.iter().map(|(port, gate)| format!("127.0.0.1:{port}=127.0.0.1:{}", gate.port)).collect();
    assert!(cluster.nodes[0].call(&["SENTINEL", "SET", &group.name, "outside-addresses", &pairs.join(",")]).is_ok());
    for node in &cluster.nodes {
        wait_until("the node has all outside addresses", SOON, || {
            let has_group = node.run(&["group", "show", &group.name]).1.contains(&pairs[0]);
            has_group && node.run(&["status"]).0 == 0
        });
    }
    gates
}

fn monitor(cluster: &mut Cluster, groups: &[Group]) {
    let leader = cluster.leader();
    let mut client = cluster.nodes[leader].client();
    for group in groups {
        let port = group.members[0].port.to_string();
        let answer = client.call(&["SENTINEL", "MONITOR", &group.name, "127.0.0.1", &port, "2"]);
        assert!(answer.is_ok(), "{answer}");
        cluster::set(&mut client, &group.name, "down-after-milliseconds", DOWN_AFTER_MS);
    }
    for group in groups {
        cluster.wait_healthy(group);
    }
}
