//! Races get repetition: nodes are replaced and moved, and leadership is transferred, again and again on real processes.
//! Meanwhile settings change, clients vanish in the middle of their requests, and so do the nodes that forward them.
//!
//! `CFGSERVER_TEST_ROUNDS` sets the number of replacements, and `CFGSERVER_TEST_SEED` the choices.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use cfgserver_test_support::chance::Chance;
use cfgserver_test_support::{
    Client, Cluster, FAILOVER, Group, Lab, Node, NodeOptions, SOON, Value, is_long_run, number_from_environment,
    wait_until,
};

const GROUP: &str = "orders";

/// What the clients know of the cluster.
struct Directory {
    ports: Mutex<Vec<u16>>,
    is_over: AtomicBool,
}

impl Directory {
    fn update(&self, cluster: &Cluster) {
        *self.ports.lock().unwrap() = cluster.nodes.iter().map(|node| node.port).collect();
    }

    /// Connects to any node that runs; `None` at the end of the test.
    fn connect(&self, chance: &mut Chance) -> Option<Client> {
        while !self.is_over.load(Ordering::Relaxed) {
            let port = *chance.pick(&self.ports.lock().unwrap());
            if let Ok(client) = Client::connect(port) {
                return Some(client);
            }
        }
        None
    }
}

/// Ends the clients, also when the test fails.
struct EndOfTest<'a>(&'a Directory);

impl Drop for EndOfTest<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

/// Changes a setting, and now and then creates a user. Returns the users that were acknowledged.
fn write(directory: &Directory, mut chance: Chance) -> Vec<String> {
    let (mut created, mut number) = (Vec::new(), 0_u64);
    while let Some(mut client) = directory.connect(&mut chance) {
        number += 1;
        _ = client.try_call(&["SENTINEL", "SET", GROUP, "parallel-syncs", &number.to_string()]);
        let name = format!("user-{number}");
        if number % 20 == 0 && client.try_call(&["ACL", "SETUSER", &name]).is_ok_and(|reply| reply.is_ok()) {
            created.push(name);
        }
        sleep(Duration::from_millis(10));
    }
    created
}

/// Sends requests, and closes the connection without waiting for their replies.
fn vanish(directory: &Directory, mut chance: Chance) {
    while let Some(mut client) = directory.connect(&mut chance) {
        let request: &[&str] = match chance.index(8) {
            0 => &["CFG", "LEADER", "TRANSFER"],
            1 => &["CFG", "STATUS"],
            _ => &["SENTINEL", "SET", GROUP, "quorum", "2"],
        };
        _ = client.send(request);
        sleep(Duration::from_millis(chance.within(0, 20)));
        drop(client);
        sleep(Duration::from_millis(100));
    }
}

struct Operator<'a> {
    lab: &'a Lab,
    cluster: Cluster,
    chance: Chance,
}

impl Operator<'_> {
    /// Repeats a request through node `via` until `is_done` accepts the reply. The node may refuse for the moment, but
    /// must answer. Now and then it is killed while it forwards the first attempt.
    fn insist(&mut self, via: usize, request: &[&str], is_done: impl Fn(&Value) -> bool) {
        let node = &mut self.cluster.nodes[via];
        if self.chance.permille(200) {
            node.client().send(request).unwrap();
            sleep(Duration::from_millis(self.chance.within(0, 30)));
            node.kill();
            node.start();
            node.wait_ready();
        }
        wait_until(&request.join(" "), FAILOVER, || {
            let mut client = node.client();
            // Longer than any timeout of a node.
            client.patience(Duration::from_secs(100));
            let reply = client.call(request);
            is_done(&reply) || {
                eprintln!("{}: {reply}", request.join(" "));
                false
            }
        });
    }

    /// Returns the places of two different nodes.
    fn pick_two(&mut self) -> (usize, usize) {
        let first = self.chance.index(3);
        (first, (first + 1 + self.chance.index(2)) % 3)
    }

    /// Replaces a node, dead or alive, by an empty one at its address.
    fn replace(&mut self, new_id: u64) {
        let (old, via) = self.pick_two();
        let is_dead = self.chance.permille(500);
        if is_dead {
            self.cluster.nodes[old].kill();
        }
        let id = self.cluster.nodes[old].id.to_string();
        let is_gone = |reply: &Value| reply.is_ok() || reply.text().ends_with(&format!("no node {id}"));
        self.insist(via, &["CFG", "NODE", "REMOVE", &id], is_gone);
        if !is_dead {
            assert_eq!(self.cluster.nodes[old].wait_ended(SOON).code(), Some(1));
        }
        std::fs::remove_dir_all(self.cluster.nodes[old].folder()).unwrap();
        let options = NodeOptions {
            id: new_id,
            port: self.cluster.nodes[old].port,
            words: vec!["--join".to_owned(), address(&self.cluster.nodes[via])],
        };
        let mut node = Node::new(self.lab, options);
        node.start();
        self.insist(via, &["CFG", "NODE", "ADD", &new_id.to_string(), &address(&node)], Value::is_ok);
        node.wait_ready();
        self.cluster.nodes[old] = node;
    }

    fn move_node(&mut self) {
        let (moved, via) = self.pick_two();
        let node = &mut self.cluster.nodes[moved];
        node.kill();
        node.move_to(self.lab.port());
        node.start();
        let (id, address) = (node.id.to_string(), address(node));
        self.insist(via, &["CFG", "NODE", "MOVE", &id, &address], Value::is_ok);
        self.cluster.nodes[moved].wait_ready();
    }

    fn transfer(&mut self) {
        let (to, via) = self.pick_two();
        let id = self.cluster.nodes[to].id.to_string();
        self.insist(via, &["CFG", "LEADER", "TRANSFER", &id], Value::is_ok);
    }
}

fn address(node: &Node) -> String {
    format!("127.0.0.1:{}", node.port)
}

#[test]
fn nodes_are_replaced_moved_and_transferred_under_writes_and_then_fail_over() {
    let Some(lab) = Lab::open() else { return };
    let rounds = number_from_environment("CFGSERVER_TEST_ROUNDS", if is_long_run() { 200 } else { 12 }) as u64;
    let seed = number_from_environment("CFGSERVER_TEST_SEED", 1) as u64;
    let mut group = Group::start(&lab, GROUP, 1);
    let mut operator = Operator { lab: &lab, cluster: Cluster::start(&lab, 3), chance: Chance::new(seed) };
    operator.cluster.monitor(&group, 3_000);
    let directory = Directory { ports: Mutex::default(), is_over: AtomicBool::new(false) };
    directory.update(&operator.cluster);
    let created = std::thread::scope(|scope| {
        let end = EndOfTest(&directory);
        let writer = scope.spawn(|| write(&directory, Chance::new(seed + 1)));
        scope.spawn(|| vanish(&directory, Chance::new(seed + 2)));
        for round in 0..rounds {
            eprintln!("round {round}");
            operator.replace(4 + round);
            operator.transfer();
            if round % 2 == 0 {
                operator.move_node();
                directory.update(&operator.cluster);
            }
        }
        drop(end);
        writer.join().unwrap()
    });

    let mut cluster = operator.cluster;
    assert!(!created.is_empty(), "no write was acknowledged");
    for node in &cluster.nodes {
        wait_until("the node has three voters, and all acknowledged writes", SOON, || {
            let (nodes, users) = (node.call(&["CFG", "NODES"]), node.call(&["ACL", "USERS"]));
            let roles: Vec<_> = nodes.items().iter().map(|row| row.field("role")).collect();
            let is_known = |name: &String| users.items().iter().any(|user| user.text() == name);
            roles == [Some("voter"); 3] && created.iter().all(is_known)
        });
    }
    cluster.wait_healthy(&group);
    let successor = group.members[1].port;
    group.members[0].kill();
    group.wait_all_follow(successor);
    cluster.wait_primary(GROUP, successor);
}
