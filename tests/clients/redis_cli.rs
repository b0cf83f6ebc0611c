//! redis-cli: its hints while a line is typed, which come from COMMAND DOCS, and its pipe mode.

use std::io::Write;
use std::process::{Command, Stdio};

use cfgserver_test_support::{Lab, Node, has_program};

use crate::installed::program;
use crate::sentinel::Sentinel;

/// Lines whose hints are the same from a Sentinel and from us.
const LINES: &[&str] = &[
    "PING ",
    "sentinel masters ",
    "SENTINEL MASTER ",
    "sentinel replicas ",
    "sentinel get-master-addr-by-name ",
    "sentinel ckquorum ",
    "SENTINEL FAILOVER ",
    "sentinel monitor ",
    "sentinel remove ",
    "sentinel reset ",
    "sentinel set ",
];

/// What FAILOVER takes here behind the name of the group.
const FAILOVER_HAS_MORE: &str = " [COORDINATED|ALLOW-OLD-DATA] [TO host:port]";

#[test]
fn hints_of_redis_cli_are_those_of_sentinel() {
    let Some(world) = Lab::open() else { return };
    if !has_program("python3") {
        return;
    }
    let node = Node::alone(&world);
    let sentinel = Sentinel::start(&world);
    let hints = |port: u16| {
        let mut command = Command::new("python3");
        command.arg(program("hints.py")).arg(port.to_string()).args(LINES);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let (ours, theirs) = (hints(node.port), hints(sentinel.port));
    assert_eq!(theirs.len(), LINES.len());
    for (ours, theirs) in ours.iter().zip(&theirs) {
        // FAILOVER takes more here, behind what it takes there.
        let more = ours.replace(FAILOVER_HAS_MORE, "");
        let ours = if theirs.contains("FAILOVER") { &more } else { ours };
        assert_eq!(ours, theirs);
    }
    assert_eq!(ours.len(), theirs.len());
    let failover = ours.iter().find(|line| line.contains("FAILOVER"));
    assert!(failover.is_some_and(|line| line.contains(FAILOVER_HAS_MORE)));
}

#[test]
fn many_groups_are_monitored_with_redis_cli_pipe() {
    const GROUPS: usize = 50;
    let Some(world) = Lab::open() else { return };
    let node = Node::alone(&world);
    let mut pipe = Command::new("redis-cli")
        .args(["-p", &node.port.to_string(), "--pipe"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = pipe.stdin.take().unwrap();
    for number in 0..GROUPS {
        writeln!(lines, "SENTINEL MONITOR group-{number} 127.0.0.1 {} 1", 1000 + number).unwrap();
    }
    drop(lines);
    let output = pipe.wait_with_output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}");
    assert!(printed.contains(&format!("errors: 0, replies: {GROUPS}")), "{printed}");
}
