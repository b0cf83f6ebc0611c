//! Clients and proxies read from the replicas in their own region. Each address of the loopback network stands for a host.

use std::collections::BTreeSet;

use cfgserver_test_support::{FAILOVER, Lab, Node, Redis, SOON, wait_until};

use crate::proxies::agent::Agent;
use crate::tools::status::{EAST, WEST, pair, start};

/// Where the clients of these tests connect from.
const CLIENTS: &str = "127.0.0.1";

/// A host in no region.
const NOWHERE: &str = "127.0.1.9";

/// A group with its primary and a replica in bj, and another replica in nj.
struct Shard {
    primary: Redis,
    in_bj: Redis,
    in_nj: Redis,
}

impl Shard {
    fn start(lab: &Lab) -> Self {
        let [primary, in_nj] = pair(lab, EAST, WEST);
        let in_bj = start(lab, EAST, &[&format!("replicaof {EAST} {}", primary.port)]);
        Self { primary, in_bj, in_nj }
    }

    /// Applies a fleet file with the shard in the pool `sigma`, and the clients in the region of `host`.
    fn apply(&self, node: &Node, host: &str) {
        let zone = |own: &str| match own == host {
            true => format!("[\"{own}/32\", \"{CLIENTS}/32\"]"),
            false => format!("\"{own}/32\""),
        };
        let [primary, in_bj, in_nj] = [&self.primary, &self.in_bj, &self.in_nj].map(|redis| redis.port);
        node.apply_fleet(&format!(
            "[zones]\neast = {}\nwest = {}\n[regions]\nbj = [\"east\"]\nnj = [\"west\"]\n\
             [defaults]\ndown-after-milliseconds = 1000\nreplicas-listed = \"near\"\n\
             [pools.sigma]\nread-replicas = true\nread-return-after-seconds = 1\n\
             servers = [{{ name = \"server1\", instances = [\"{EAST}:{primary}\", \"{EAST}:{in_bj}\", \"{WEST}:{in_nj}\"] }}]\n",
            zone(EAST),
            zone(WEST)
        ));
    }
}

/// The ports that `SENTINEL REPLICAS` lists.
fn listed(node: &Node, command: &str) -> BTreeSet<u16> {
    let reply = node.call(&["SENTINEL", command, "sigma-server1"]);
    let port = |replica: &cfgserver_test_support::Value| replica.field("port")?.parse().ok();
    reply.items().iter().filter_map(port).collect()
}

#[test]
fn clients_of_sentinel_are_shown_the_replicas_of_their_region_while_one_is_in_sync() {
    let Some(lab) = Lab::open() else { return };
    let mut shard = Shard::start(&lab);
    let node = Node::alone(&lab);
    shard.apply(&node, EAST);
    let (in_bj, in_nj) = (shard.in_bj.port, shard.in_nj.port);
    wait_until("only the replica in bj is listed", SOON, || {
        listed(&node, "REPLICAS") == [in_bj].into() && listed(&node, "SLAVES") == [in_bj].into()
    });
    let mut agent = node.client();
    agent.call(&["INFO", "raft"]);
    let complete = agent.call(&["SENTINEL", "REPLICAS", "sigma-server1"]);
    assert_eq!(complete.items().len(), 2, "agents need all members");

    shard.in_bj.kill();
    wait_until("all are listed while none in bj is in sync", FAILOVER, || {
        listed(&node, "REPLICAS") == [in_bj, in_nj].into()
    });
    shard.apply(&node, WEST);
    wait_until("clients in nj are shown its replica", SOON, || listed(&node, "REPLICAS") == [in_nj].into());
    assert!(node.call(&["SENTINEL", "SET", "sigma-server1", "replicas-listed", "all"]).is_ok());
    assert_eq!(listed(&node, "REPLICAS"), [in_bj, in_nj].into());
    assert!(node.call(&["SENTINEL", "SET", "sigma-server1", "replicas-listed", "near"]).is_ok());
    assert_eq!(listed(&node, "REPLICAS"), [in_nj].into());
    shard.apply(&node, NOWHERE);
    assert_eq!(listed(&node, "REPLICAS"), [in_bj, in_nj].into(), "clients of no region");
}

#[test]
fn bdrp_reads_from_the_replicas_of_its_region() {
    let Some(lab) = Lab::open() else { return };
    let shard = Shard::start(&lab);
    let node = Node::alone(&lab);
    shard.apply(&node, EAST);
    wait_until("both replicas serve reads", SOON, || {
        let document = node.call(&["CFG", "TOPOLOGY", "sigma"]);
        ["bj", "nj"].iter().all(|region| document.text().contains(&format!("\"region\":\"{region}\"}}")))
    });
    let proxy = "[proxy]\nkind = \"bdrp\"\ntemplate = \"b.yml\"\noutput = \"live.yml\"\nrun = [\"sleep\", \"1000\"]\n\
                 [pools]\nallow-key-moves = [\"sigma\"]\n";
    let replicas =
        [("", format!("{EAST}:{}", shard.in_bj.port)), ("region = \"nj\"\n", format!("{WEST}:{}", shard.in_nj.port))];
    for (region, replica) in replicas {
        let mut agent = Agent::new(&lab, &[node.port], &format!("{region}{proxy}"));
        std::fs::write(agent.file("b.yml"), "sigma:\n  listen: 127.0.0.1:1\n  redis: true\n").unwrap();
        let checked = String::from_utf8(agent.run(&["check"]).stdout).unwrap();
        assert!(checked.contains("reads go to replicas in region"), "{checked}");
        agent.start();
        let expected = format!("   - server1\n     {EAST}:{}:1\n     {replica}:1\n", shard.primary.port);
        wait_until("the proxy reads from the replica of its region", SOON, || {
            std::fs::read_to_string(agent.file("live.yml")).is_ok_and(|file| file.ends_with(&expected))
        });
        agent.wait_up_to_date();
    }
}
