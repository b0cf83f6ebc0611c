//! Nodes that lag behind, belong to another cluster, or send malformed replies.

use std::time::Duration;

use cfgserver_test_support::{Lab, SOON, holds_for, wait_until};

use super::{Agent, FakeNode};

const HOOK: &str = "[hook]\ncommand = [\"true\"]\ngroups = [\"alpha\"]\n[pace]\nrefresh-ms = 200\n";

#[test]
fn a_reply_with_an_older_version_is_ignored_also_after_a_restart_of_the_agent() {
    let world = Lab::bare();
    let ahead = FakeNode::start(&world, "one", &[("alpha", 12, 20)]);
    let behind = FakeNode::start(&world, "one", &[("alpha", 11, 10)]);
    let mut agent = Agent::new(&world, &[ahead.port], HOOK);
    agent.start();
    agent.wait_primary("alpha", 12);
    agent.kill();
    agent.configure(&[behind.port], HOOK);
    agent.start();
    wait_until("the older version is ignored", SOON, || agent.logged(&["ignored", "outdated version", "alpha"]) == 1);
    let status = agent.wait_primary("alpha", 12);
    assert_eq!(status["groups"]["alpha"]["version"], 20);
    assert!(!agent.status().1, "an agent whose node lags behind is not up to date");
    let lookups = behind.lookups();
    wait_until("the group is looked up again", SOON, || behind.lookups() > lookups + 2);
    assert_eq!(agent.logged(&["outdated version"]), 1, "once per change");
    behind.change(|script| _ = script.groups.insert("alpha".to_owned(), (13, 21)));
    agent.wait_primary("alpha", 13);
    agent.wait_up_to_date();
}

#[test]
fn another_address_under_the_known_version_is_ignored() {
    let world = Lab::bare();
    let node = FakeNode::start(&world, "one", &[("alpha", 12, 20)]);
    let mut agent = Agent::new(&world, &[node.port], HOOK);
    agent.start();
    agent.wait_primary("alpha", 12);
    node.change(|script| _ = script.groups.insert("alpha".to_owned(), (11, 20)));
    wait_until("the contradiction is logged", SOON, || {
        agent.logged(&["a different address for the same version"]) == 1
    });
    let fault = "the node reports a different address for group alpha with the same version";
    wait_until("the status has the contradiction", SOON, || agent.status().0["faults"] == serde_json::json!([fault]));
    agent.wait_primary("alpha", 12);
    node.change(|script| _ = script.groups.insert("alpha".to_owned(), (11, 21)));
    agent.wait_primary("alpha", 11);
    agent.wait_up_to_date();
    world.expect_error("a different address for the same version");
}

#[test]
fn an_agent_without_any_group_to_follow_is_not_up_to_date() {
    let world = Lab::bare();
    let node = FakeNode::start(&world, "one", &[]);
    let rest = "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\ncheck = []\nrestart = [\"true\"]\n";
    let mut agent = Agent::new(&world, &[node.port], rest);
    let template = "p:\n  listen: 127.0.0.1:1\n  servers:\n   - 127.0.0.1:2:1\n";
    std::fs::write(agent.file("n.yml"), template).unwrap();
    agent.start();
    wait_until("the only fault is that no group is tracked", SOON, || {
        let (status, good) = agent.status();
        let server = &status["delivering"]["outlet"]["unfollowed"][0]["server"];
        let faults = status["faults"].as_array().cloned().unwrap_or_default();
        let no_group =
            |fault: &serde_json::Value| fault.as_str().is_some_and(|text| text.starts_with("no group is tracked"));
        !good && server == "p/127.0.0.1:2" && faults.len() == 1 && no_group(&faults[0])
    });
}

#[test]
fn another_cluster_is_refused_until_it_is_configured() {
    let world = Lab::bare();
    let own = FakeNode::start(&world, "one", &[("alpha", 11, 50)]);
    let other = FakeNode::start(&world, "two", &[("alpha", 12, 900)]);
    let mut agent = Agent::new(&world, &[own.port], HOOK);
    agent.start();
    agent.wait_primary("alpha", 11);
    agent.kill();
    agent.configure(&[other.port], HOOK);
    agent.start();
    wait_until("the cluster is refused", SOON, || {
        agent.logged(&["the node belongs to cluster two, but this agent tracks one"]) == 1
    });
    holds_for("no group is looked up there", Duration::from_millis(500), || other.lookups() == 0);
    let (status, good) = agent.status();
    assert!(!good);
    assert_eq!(status["groups"]["alpha"]["primary"], "127.0.0.1:11");
    agent.kill();
    agent.configure(&[other.port], &format!("cluster = \"two\"\n{HOOK}"));
    other.change(|script| _ = script.groups.insert("alpha".to_owned(), (13, 3)));
    agent.start();
    agent.wait_primary("alpha", 13);
    agent.wait_up_to_date();
    agent.kill();
    agent.configure(&[own.port], HOOK);
    agent.start();
    wait_until("the first cluster is refused now", SOON, || {
        agent.logged(&["the node belongs to cluster one, but this agent tracks two"]) == 1
    });
}

#[test]
fn the_agent_follows_another_node_after_a_malformed_reply() {
    let world = Lab::bare();
    let broken = FakeNode::start(&world, "one", &[("alpha", 11, 5)]);
    let mut agent = Agent::new(&world, &[broken.port], HOOK);
    agent.start();
    agent.wait_primary("alpha", 11);
    let malformed: [&[u8]; 9] = [
        b"*-1\r\n",
        b"+OK\r\n",
        b":7\r\n",
        b"*1\r\n$4\r\nname\r\n",
        b"*2\r\n*0\r\n*0\r\n",
        b"*999999999\r\n",
        b"$99999999999\r\n",
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        b"-NOPERM this user has no permissions\r\n",
    ];
    for bytes in malformed {
        broken.change(|script| script.malformed = Some(bytes.to_vec()));
        wait_until(&format!("{bytes:?} is a fault"), SOON, || {
            !agent.status().0["following"]["faults"].as_object().unwrap().is_empty()
        });
        broken.change(|script| script.malformed = None);
        agent.wait_up_to_date();
    }
    broken.change(|script| script.malformed = Some(b"*0\r\n".to_vec()));
    let good = FakeNode::start(&world, "one", &[("alpha", 14, 9)]);
    agent.kill();
    agent.configure(&[broken.port, good.port], HOOK);
    agent.start();
    agent.wait_primary("alpha", 14);
    let lookups = broken.lookups();
    holds_for("the broken node is avoided", Duration::from_millis(1_500), || broken.lookups() <= lookups + 1);
}

#[test]
fn nodes_that_are_silent_or_not_ready_are_not_followed() {
    let world = Lab::bare();
    let starting = FakeNode::start(&world, "one", &[("alpha", 11, 5)]);
    starting.change(|script| script.ready = false);
    let silent = FakeNode::start(&world, "one", &[("alpha", 11, 5)]);
    silent.change(|script| script.silent = true);
    let mut agent = Agent::new(&world, &[starting.port, silent.port], HOOK);
    agent.start();
    wait_until("both are refused", SOON, || {
        agent.logged(&["cannot use the node", "the node is not ready"]) == 1
            && agent.logged(&["cannot use the node", "no reply within"]) == 1
    });
    assert_eq!(starting.lookups() + silent.lookups(), 0);
    starting.change(|script| script.ready = true);
    agent.wait_primary("alpha", 11);
}

#[test]
fn a_node_without_a_leader_is_followed_only_without_a_better_one() {
    let world = Lab::bare();
    let cut_off = FakeNode::start(&world, "one", &[("alpha", 11, 5)]);
    cut_off.change(|script| script.contact_ms = -1);
    let other = FakeNode::start(&world, "one", &[("alpha", 12, 6)]);
    other.change(|script| script.ready = false);
    let mut agent = Agent::new(&world, &[cut_off.port, other.port], HOOK);
    agent.start();
    agent.wait_primary("alpha", 11);
    let (status, good) = agent.status();
    assert!(!good, "{status}");
    let text = String::from_utf8(agent.run(&["status"]).stdout).unwrap();
    assert!(text.contains("is not in contact with a leader"), "{text}");
    other.change(|script| script.ready = true);
    agent.wait_primary("alpha", 12);
    agent.wait_up_to_date();
    // The first node has a leader again, but an older version of the group.
    cut_off.change(|script| script.contact_ms = 5);
    other.hang_up();
    agent.wait_primary("alpha", 12);
    wait_until("the agent follows a node again", SOON, || agent.status().0["following"]["node"].is_string());
}

#[test]
fn a_server_of_another_pool_with_the_name_of_the_group_keeps_its_address() {
    let world = Lab::bare();
    let node = FakeNode::start(&world, "one", &[("alpha", 12, 5)]);
    let rest = "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\ncheck = []\nrestart = [\"true\"]\n";
    let mut agent = Agent::new(&world, &[node.port], rest);
    let pool =
        |name: &str, port: u16| format!("{name}:\n  listen: 127.0.0.1:1\n  servers:\n   - 127.0.0.1:{port}:1 alpha\n");
    std::fs::write(agent.file("n.yml"), pool("users", 12) + &pool("sessions", 99)).unwrap();
    let checked = |agent: &Agent| String::from_utf8(agent.run(&["check"]).stdout).unwrap();
    let before = checked(&agent);
    for (server, port) in [("users/alpha", 12), ("sessions/alpha", 99)] {
        let line = format!("{server} tracks group alpha if 127.0.0.1:{port} is or was a member");
        assert!(before.contains(&line), "{before}");
    }
    agent.start();
    agent.wait_up_to_date();
    node.change(|script| _ = script.groups.insert("alpha".to_owned(), (13, 6)));
    wait_until("the first pool follows", SOON, || {
        std::fs::read_to_string(agent.file("n.yml")).unwrap() == pool("users", 13) + &pool("sessions", 99)
    });
    agent.wait_up_to_date();
    let unfollowed = "sessions/alpha is not tracked: 127.0.0.1:99 was never a member of group alpha";
    let status = String::from_utf8(agent.run(&["status"]).stdout).unwrap();
    assert!(status.contains(unfollowed), "{status}");
    let after = checked(&agent);
    assert!(after.contains(unfollowed) && after.contains("users/alpha tracks group alpha\n"), "{after}");
}
