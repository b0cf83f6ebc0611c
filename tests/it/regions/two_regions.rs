//! Two regions of real instances. Each address of the loopback network stands for a host.

use cfgserver_api::status::FleetStatus;
use cfgserver_test_support::{FAILOVER, Lab, Node, Redis, SOON, cfgserver, shown, wait_until};

use crate::tools::status::{EAST, WEST, pair};

const REGIONS: &str = "[regions]\nbj = [\"east\"]\nnj = [\"west\"]\n";

/// Runs `cfgserver region`; the exit code, and what it printed.
fn region(node: &Node, words: &[&str]) -> (i32, String) {
    let mut command = cfgserver();
    command.arg("region").args(words);
    command.env("CFGSERVER_NODES", format!("127.0.0.1:{}", node.port));
    shown(&command.output().unwrap())
}

/// A node with one group for each pair of instances, the first of which is in bj.
fn in_regions(lab: &Lab, groups: &[&[&Redis; 2]]) -> Node {
    let node = Node::alone(lab);
    let mut text = format!(
        "[zones]\neast = \"{EAST}/32\"\nwest = \"{WEST}/32\"\n{REGIONS}[defaults]\ndown-after-milliseconds = 1000\n"
    );
    for (number, [here, there]) in groups.iter().enumerate() {
        let (here, there) = (here.port, there.port);
        text += &format!("[groups.orders-{number}]\ninstances = [\"{EAST}:{here}\", \"{WEST}:{there}\"]\n");
    }
    node.apply_fleet(&text);
    assert!(node.call(&["CFG", "CHANGES", "RESUME"]).is_ok());
    wait_until("all copies are known", SOON, || {
        let (_, json) = region(&node, &["--json"]);
        let status: FleetStatus = serde_json::from_str(&json).unwrap();
        let ready = status.regions.iter().find(|region| region.name == "nj");
        ready.is_some_and(|region| region.ready == groups.len() as u64)
    });
    node
}

/// Where the primary of a group is.
fn primary(node: &Node, group: &str) -> String {
    let address = node.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", group]);
    address.items()[0].text().to_owned()
}

#[test]
fn primaries_switch_to_another_region_and_back_without_losing_a_write() {
    let Some(lab) = Lab::open() else { return };
    let groups = [pair(&lab, EAST, WEST), pair(&lab, EAST, WEST)];
    let [[one, its], [other, others]] = &groups;
    let node = in_regions(&lab, &[&[one, its], &[other, others]]);
    let (_, table) = region(&node, &[]);
    assert!(table.contains("nj can take over 2 of 2 groups."), "{table}");

    let (code, text) = region(&node, &["switch", "nj", "--check"]);
    assert!(code == 2 && text.contains("2 groups move their primaries to nj"), "{code} {text}");
    one.call(&["SET", "last", "write"]);
    let (code, text) = region(&node, &["switch", "nj", "--yes", "--reason", "rehearsal"]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(["orders-0", "orders-1"].map(|group| primary(&node, group)), [WEST, WEST]);
    assert_eq!(its.call(&["GET", "last"]).text(), "write");
    its.call(&["SET", "there", "too"]);

    wait_until("the old primaries follow", SOON, || {
        region(&node, &["switch", "bj", "--check"]).1.contains("2 groups move")
    });
    let (code, text) = region(&node, &["switch", "bj", "--group", "orders-0", "--yes"]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(["orders-0", "orders-1"].map(|group| primary(&node, group)), [EAST, WEST]);
    assert_eq!(one.call(&["GET", "there"]).text(), "too");
    let (code, text) = region(&node, &["switch", "sh", "--yes"]);
    assert!(code == 1 && text.contains("there is no region sh, but bj, nj"), "{code} {text}");
}

#[test]
fn a_region_that_is_lost_is_taken_over_when_an_operator_says_so() {
    let Some(lab) = Lab::open() else { return };
    let [mut one, its] = pair(&lab, EAST, WEST);
    let node = in_regions(&lab, &[&[&one, &its]]);
    assert!(node.call(&["SENTINEL", "SET", "orders-0", "failover-region", "same"]).is_ok());
    let (code, text) = region(&node, &["takeover", "nj", "--lost", "bj"]);
    assert!(code == 1 && text.contains("cfgserver region switch nj"), "{code} {text}");

    one.kill();
    wait_until("the failover waits for an operator", FAILOVER, || {
        let explained = format!("{:?}", node.call(&["CFG", "EXPLAIN", "orders-0"]));
        let is_down = explained.contains("the primary is down");
        is_down && explained.contains("stands in region nj, and the primary stays in bj")
    });
    assert_eq!(primary(&node, "orders-0"), EAST);
    for view in [&["status"][..], &["status", "orders-0"], &["region"]] {
        let text = node.run(view).1.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.contains(&format!("region takeover --node {} nj", node.address())), "{text}");
    }
    let (code, text) = region(&node, &["takeover", "nj"]);
    assert!(code == 64 && text.contains("needs --lost bj"), "{code} {text}");
    let (code, text) = region(&node, &["takeover", "nj", "--lost", "bj", "--reason", "fire"]);
    assert!(code == 0 && text.contains("1 group promoted in nj"), "{code} {text}");
    assert_eq!(primary(&node, "orders-0"), WEST);
    assert_eq!(its.call(&["GET", "k"]).text(), "v");
}

#[test]
fn each_pool_returns_to_its_home_by_one_command_or_by_a_failover() {
    let Some(lab) = Lab::open() else { return };
    let groups = [pair(&lab, EAST, WEST), pair(&lab, EAST, WEST)];
    let node = in_regions(&lab, &groups.each_ref().map(<[Redis; 2]>::each_ref).each_ref());
    let (code, text) = region(&node, &["home", "--yes"]);
    assert!(code == 1 && text.contains("no pool has a home region"), "{code} {text}");
    let pool = |home: &str, group: &str| {
        format!("[pools.carts-{home}]\nhome = \"{home}\"\nservers = [{{ name = \"s1\", group = \"{group}\" }}]\n")
    };
    let zones = format!("[zones]\neast = \"{EAST}/32\"\nwest = \"{WEST}/32\"\n");
    node.apply_fleet(&[zones, REGIONS.to_owned(), pool("bj", "orders-0"), pool("nj", "orders-1")].concat());
    let primaries = || ["orders-0", "orders-1"].map(|group| primary(&node, group));
    let (_, table) = region(&node, &[]);
    assert!(table.contains("1 group is outside home region nj"), "{table}");

    // Both are away now, and return in opposite directions.
    let (code, text) = region(&node, &["switch", "nj", "--pool", "carts-bj", "--yes"]);
    assert_eq!(code, 0, "{text}");
    wait_until("the old primary follows", SOON, || region(&node, &["home", "--check"]).1.contains("2 groups move"));
    groups[0][1].call(&["SET", "last", "write"]);
    let (code, text) = region(&node, &["home", "--yes"]);
    assert_eq!((code, primaries()), (0, [EAST, WEST].map(str::to_owned)), "{text}");
    assert_eq!(groups[0][0].call(&["GET", "last"]).text(), "write");
    assert_eq!(region(&node, &["home"]), (0, "all primaries are in the home region\n".to_owned()));

    wait_until("the switch away is possible", SOON, || region(&node, &["switch", "bj", "--yes"]).0 == 0);
    assert_eq!(primaries(), [EAST, EAST]);
    assert!(node.call(&["CFG", "STATUS"]).text().contains("away-from-home"));
    wait_until("a failover by an operator leads home", FAILOVER, || {
        let is_home = primaries() == [EAST, WEST];
        _ = is_home || node.call(&["SENTINEL", "FAILOVER", "orders-1"]).is_ok();
        is_home
    });
}
