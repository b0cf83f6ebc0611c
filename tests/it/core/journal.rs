//! The log as systemd's journal gets it, and the warning about an automatic failover.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cfgserver_test_support::{Cluster, Group, Lab, Node, SOON, cfgserver, wait_until};

/// Returns the value of `JOURNAL_STREAM` that names a new file.
fn stream_of(file: &Path) -> String {
    let created = File::create(file).unwrap().metadata().unwrap();
    format!("{}:{}", created.dev(), created.ino())
}

fn warnings(node: &Node) -> Vec<String> {
    let log = node.log_text();
    log.lines().filter(|line| line.contains("automatic failover:")).map(str::to_owned).collect()
}

#[test]
fn an_automatic_failover_is_one_warning_and_only_the_journal_gets_priorities() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::prepare(&lab, 2);
    let stream = stream_of(cluster.nodes[0].log());
    for node in &mut cluster.nodes {
        let mut command = cfgserver();
        command.env("JOURNAL_STREAM", &stream);
        node.start_with(command);
    }
    cluster.nodes.iter_mut().for_each(Node::wait_ready);
    let mut group = Group::start(&lab, "alpha", 1);
    cluster.monitor(&group, 1_000);
    group.members[0].kill();
    for node in &cluster.nodes {
        node.wait_logged("+failover-end");
        wait_until("the warning", SOON, || !warnings(node).is_empty());
        let [warning] = &warnings(node)[..] else { panic!("{}", node.log_text()) };
        let promotion = format!("{} is the new primary; unavailable for ", group.members[1].address());
        assert!(warning.contains(&promotion), "{warning}");
    }
    assert!(warnings(&cluster.nodes[0])[0].starts_with("<4> WARN "));
    assert!(cluster.nodes[0].log_text().contains("\n<6> INFO "));
    let elsewhere = cluster.nodes[1].log_text();
    assert!(elsewhere.lines().all(|line| line.starts_with("20")), "{elsewhere}");
}

#[test]
fn a_fatal_error_is_an_error_in_the_journal() {
    let lab = Lab::bare();
    let file = lab.folder().join("journal");
    let mut command = cfgserver();
    command.args(["serve", "--config", "/does/not/exist"]).env("JOURNAL_STREAM", stream_of(&file));
    let status = command.stderr(File::create(&file).unwrap()).status().unwrap();
    let text = fs::read_to_string(file).unwrap();
    assert!(status.code() == Some(1) && text.starts_with("<3>cfgserver: cannot read"), "{text}");
}
