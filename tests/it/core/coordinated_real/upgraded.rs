//! An upgrade and a rollback of the nodes under a writing client, with a switchover at each step.

use cfgserver_test_support::{Cluster, Group, Lab, program, released};

use super::writer::{Writer, lost};
use super::{DOWN_AFTER_MS, switch};

const PREVIOUS: &str = "0.8.0";
const WRITES_PER_STEP: usize = 100;

#[test]
#[ignore = "scripts/test --all"]
fn an_upgrade_from_the_previous_release_and_its_rollback_lose_no_write() {
    let (Some(world), Some(previous)) = (Lab::open(), released(PREVIOUS)) else {
        return;
    };
    let mut cluster = Cluster::prepare(&world, 3);
    cluster.nodes.iter_mut().for_each(|node| node.run_program(&previous));
    cluster.start_all();
    let mut group = Group::start(&world, "alpha", 2);
    cluster.monitor(&group, DOWN_AFTER_MS);
    let ports = Vec::from_iter(cluster.nodes.iter().map(|node| node.port));
    let writer = Writer::with_rests(&ports, "alpha");

    let mut primary = group.members[0].port;
    for program in [program(), previous] {
        for at in 0..ports.len() {
            let node = &mut cluster.nodes[at];
            let (status, _) = node.terminate();
            assert!(status.success(), "{status}");
            writer.wait_more(WRITES_PER_STEP);
            node.run_program(&program);
            node.start();
            node.wait_ready();
            cluster.wait_healthy(&group);
            assert_eq!(cluster.nodes[at].primary_of("alpha"), primary, "the primary stays");

            let subscriber = cluster.subscribe().remove(0);
            primary = switch(&mut cluster, &mut group, &subscriber, &["COORDINATED"]);
            writer.wait_more(WRITES_PER_STEP);
        }
    }

    let written = writer.end();
    let (count, pause_ms) = (written.acknowledged.len(), written.longest_pause.as_millis());
    println!("{count} acknowledged writes, longest pause {pause_ms} ms");
    assert_eq!(lost(primary, &written.acknowledged), 0);
}
