//! A node with data goes by its data, whatever its `peers` or `join` say by now.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use cfgserver_test_support::{Client, Cluster, Lab, Node, Process, SOON, cfgserver, shown, wait_until};

fn run(words: &[&str]) -> (i32, String) {
    shown(&cfgserver().args(words).output().unwrap())
}

/// A node whose options give no id, like those of `cfgserver init`.
struct Host {
    port: u16,
    address: String,
    data: String,
    log: PathBuf,
}

impl Host {
    fn new(lab: &Lab, port: u16) -> Self {
        let data = lab.folder().join(format!("data-{port}"));
        Self {
            port,
            address: format!("127.0.0.1:{port}"),
            data: data.to_string_lossy().into_owned(),
            log: data.with_extension("log"),
        }
    }

    fn command(&self, verb: &str, peers: &str) -> Command {
        let mut command = cfgserver();
        command.args([verb, "--listen", &self.address, "--data-dir", &self.data, "--peers", peers]);
        command
    }

    fn start(&self, peers: &str) -> Process {
        Process::start(&mut self.command("serve", peers), &self.log)
    }

    fn await_identity(&self, id: u64) {
        let lines =
            ["raft_ready:1".to_owned(), format!("raft_node_id:{id}\r"), format!("raft_address:{}", self.address)];
        wait_until("the node has its id and address", SOON, || {
            let info = Client::connect(self.port).ok().and_then(|mut client| client.try_call(&["INFO", "raft"]).ok());
            info.is_some_and(|info| lines.iter().all(|line| info.text().contains(line)))
        });
    }
}

fn peers_of(cluster: &Cluster) -> String {
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.address().to_string()).collect();
    addresses.join(",")
}

#[test]
fn a_replaced_node_joins_and_restarts_with_the_peers_of_the_bootstrap() {
    let lab = Lab::bare();
    let mut cluster = Cluster::start(&lab, 3);
    let peers = peers_of(&cluster);
    cluster.nodes[2].kill();
    cluster.leader();
    let first = &cluster.nodes[0];
    assert!(first.call(&["CFG", "NODE", "REMOVE", "3"]).is_ok());

    // The first new node has the old one's position in `peers`, and the second has none.
    let mut running = Vec::new();
    for (id, port) in [(4, cluster.nodes[2].port), (5, lab.port())] {
        let host = Host::new(&lab, port);
        let id_text = id.to_string();
        let prepare = ["node", "prepare", "--id", &id_text, "--data-dir", &host.data];
        assert_eq!(run(&prepare).0, 0);
        let process = host.start(&peers);
        let (code, said) = first.run(&["node", "add", "--id", &id_text, &host.address]);
        assert_eq!(code, 0, "{said}");
        process.terminate(SOON);

        assert_eq!(run(&prepare).0, 1, "data is never overwritten");
        let (code, said) = shown(&host.command("serve", &peers).args(["--node-id", "3"]).output().unwrap());
        assert!(code == 1 && said.contains(&format!("belongs to node {id}, not to node 3")), "{said}");
        let (code, said) = shown(&host.command("check-config", &peers).output().unwrap());
        assert_eq!(code, 0, "{said}");
        running.push(host.start(&peers));
        host.await_identity(id);
    }
}

#[test]
fn a_restored_node_has_the_address_of_its_host_under_any_id() {
    let lab = Lab::bare();
    let mut old = Node::alone(&lab);
    let backup = lab.folder().join("backup").to_string_lossy().into_owned();
    assert_eq!(old.run(&["backup", "--output", &backup]).0, 0);
    old.kill();
    let [listed, unlisted] = [lab.port(), lab.port()].map(|port| Host::new(&lab, port));
    let peers = format!("{},{}", old.address(), listed.address);
    for host in [listed, unlisted] {
        assert_eq!(run(&["restore", &backup, "--data-dir", &host.data]).0, 0);
        let _process = host.start(&peers);
        host.await_identity(1);
    }
}

#[test]
fn outside_ports_at_the_stale_addresses_of_peers_do_not_end_a_member() {
    let lab = Lab::bare();
    let mut cluster = Cluster::prepare(&lab, 3);
    let outside = [lab.port(), lab.port(), lab.port()].map(|port| format!("127.0.0.1:{port}"));
    for (node, address) in cluster.nodes.iter_mut().zip(&outside) {
        node.add_words(&["--outside-listen", address]);
    }
    cluster.start_all();
    let node = &mut cluster.nodes[0];
    let peers = format!("1={},2={},3={}", node.address(), outside[1], outside[2]);
    node.remove_option("--peers");
    for option in [["--peers", &peers], ["--join", &outside[1]]] {
        node.terminate();
        node.add_words(&option);
        node.start();
        node.wait_ready();
        node.remove_option(option[0]);
    }
}

#[test]
fn a_removed_node_exits_although_its_options_name_no_member() {
    let lab = Lab::bare();
    let mut cluster = Cluster::start(&lab, 3);
    cluster.nodes[2].kill();
    cluster.leader();
    assert!(cluster.nodes[0].call(&["CFG", "NODE", "REMOVE", "3"]).is_ok());
    let removed = &mut cluster.nodes[2];
    removed.remove_option("--peers");
    removed.add_words(&["--join", &format!("127.0.0.1:{}", lab.port())]);
    removed.start();
    assert_eq!(removed.wait_ended(SOON).code(), Some(1));
    assert!(removed.log_text().contains("was removed"), "{}", removed.log_text());
}

#[test]
fn the_data_of_another_cluster_stays_out_and_the_node_says_why() {
    let lab = Lab::bare();
    let mut cluster = Cluster::start(&lab, 3);
    let mut other = Node::alone(&lab);
    other.terminate();
    cluster.nodes[2].kill();
    let host = Host::new(&lab, cluster.nodes[2].port);
    fs::rename(other.folder(), &host.data).unwrap();
    let _process = host.start(&peers_of(&cluster));
    host.await_identity(1);
    let log = fs::read_to_string(&host.log).unwrap();
    assert!(log.contains("belongs to another cluster than this node's data directory"), "{log}");
    wait_until("node 3 stays down", SOON, || {
        let nodes = cluster.nodes[0].call(&["CFG", "NODES"]);
        nodes.items().iter().any(|node| node.field("id") == Some("3") && node.field("down") == Some("1"))
    });
}

/// The right result is an error, but a stale address in `peers` must not stop a node, and looks the same.
#[test]
fn expected_failure_a_node_with_the_data_of_another_cluster_answers_from_it() {
    let lab = Lab::bare();
    let mut cluster = Cluster::start(&lab, 3);
    let mut other = Node::alone(&lab);
    let port = lab.port().to_string();
    assert!(other.call(&["SENTINEL", "MONITOR", "orders", "127.0.0.1", &port, "1"]).is_ok());
    other.terminate();
    cluster.nodes[2].kill();
    let host = Host::new(&lab, cluster.nodes[2].port);
    fs::rename(other.folder(), &host.data).unwrap();
    let _process = host.start(&peers_of(&cluster));
    host.await_identity(1);
    let primary = Client::connect(host.port).unwrap().call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "orders"]);
    assert_eq!(primary.items()[1].text(), port);
}

#[test]
fn empty_nodes_with_another_secret_do_not_end_a_member() {
    let lab = Lab::bare();
    let mut cluster = Cluster::prepare(&lab, 3);
    let secret = lab.secret("ours", "the secret of this cluster");
    for node in &mut cluster.nodes {
        node.add_words(&["--cluster-secret-file", &secret]);
    }
    cluster.start_all();
    cluster.nodes.iter_mut().for_each(Node::kill);
    let other = lab.secret("theirs", "the secret of another cluster");
    let nobody = format!("127.0.0.1:{}", lab.port());
    let mut strangers = Vec::new();
    for node in &cluster.nodes[1..] {
        let host = Host::new(&lab, node.port);
        let mut command = cfgserver();
        command.args(["serve", "--listen", &host.address, "--data-dir", &host.data, "--node-id", "7"]);
        strangers.push(Process::start(command.args(["--join", &nobody, "--cluster-secret-file", &other]), &host.log));
        wait_until("the stranger listens", SOON, || Client::connect(host.port).is_ok());
    }
    let member = &mut cluster.nodes[0];
    member.start();
    wait_until("the member has asked, and serves", SOON, || {
        member.log_text().contains("wrong cluster secret") && member.try_call(&["PING"]).is_some()
    });
    assert!(member.is_running());
}
