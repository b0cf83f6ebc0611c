//! Debian's nutcracker with the agent, in front of real groups.

use std::path::PathBuf;
use std::time::Duration;

use cfgserver_test_support::{
    Client, Cluster, FAILOVER, Group, Lab, SOON, has_program, holds_for, now, wait_for, wait_until,
};

use super::{Agent, runs_nutcracker};

const KEYS: usize = 40;

/// Two groups, and an agent that runs nutcracker for them.
struct ProxySetup {
    groups: Vec<Group>,
    port: u16,
    cluster: Cluster,
    agent: Agent,
}

impl ProxySetup {
    fn open(world: &Lab, nodes: usize) -> Option<Self> {
        if !has_program("nutcracker") {
            return None;
        }
        let mut cluster = Cluster::start(world, nodes);
        let groups = vec![Group::start(world, "alpha", 1), Group::start(world, "beta", 1)];
        for group in &groups {
            cluster.monitor(group, 500);
        }
        let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
        let rest = format!(
            "[proxy]\nkind = \"nutcracker\"\ntemplate = \"nutcracker.yml\"\n\
             run = [\"nutcracker\", \"-c\", \"{{file}}\", \"-a\", \"127.0.0.1\", \"-s\", \"{}\", \"-o\", \"nc.log\"]\n",
            world.port()
        );
        let mut setup = Self { port: world.port(), agent: Agent::new(world, &ports, &rest), groups, cluster };
        std::fs::write(setup.file(), setup.template()).unwrap();
        setup.agent.start();
        wait_until("every shard takes writes", SOON, || (0..KEYS).all(|key| setup.write(key, "first")));
        Some(setup)
    }

    fn file(&self) -> PathBuf {
        self.agent.file("nutcracker.yml")
    }

    fn text(&self) -> String {
        std::fs::read_to_string(self.file()).unwrap()
    }

    /// The operator's template, with addresses at which nothing listens.
    fn template(&self) -> String {
        format!(
            "# the shop\nshop:\n  listen: 127.0.0.1:{}   # where clients go\n  hash: fnv1a_64\n  distribution: ketama\n  \
             redis: true\n  auto_eject_hosts: false\n  server_retry_timeout: 100\n  servers:\n   \
             - 127.0.0.1:11:1 alpha\n   # the second\n   - 127.0.0.1:12:1 beta\n",
            self.port
        )
    }

    fn write(&self, key: usize, value: &str) -> bool {
        let answer = Client::connect(self.port).and_then(|mut client| client.try_call(&["SET", &key_name(key), value]));
        answer.is_ok_and(|answer| answer.is_ok())
    }

    fn read(&self, key: usize) -> String {
        let answer = Client::connect(self.port).and_then(|mut client| client.try_call(&["GET", &key_name(key)]));
        answer.map(|answer| answer.text().to_owned()).unwrap_or_default()
    }

    /// The keys that the member with this port stores.
    fn keys_at(&mut self, group: usize, port: u16) -> Vec<usize> {
        let member = self.groups[group].at(port);
        let has = |key: &usize| !member.call(&["GET", &key_name(*key)]).text().is_empty();
        (0..KEYS).filter(has).collect()
    }

    fn primary(&self, group: &str) -> u16 {
        self.cluster.nodes[0].primary_of(group)
    }
}

fn key_name(key: usize) -> String {
    format!("key:{key}")
}

#[test]
fn a_failover_changes_one_address_in_the_file_and_no_key_moves() {
    let Some(world) = Lab::open() else { return };
    let Some(mut setup) = ProxySetup::open(&world, 3) else {
        return;
    };
    setup.agent.wait_up_to_date();
    let (alpha, beta) = (setup.primary("alpha"), setup.primary("beta"));
    let (of_alpha, of_beta) = (setup.keys_at(0, alpha), setup.keys_at(1, beta));
    assert!(!of_alpha.is_empty() && !of_beta.is_empty(), "{of_alpha:?} {of_beta:?}");
    let before = setup.text();
    setup.groups[0].at(alpha).kill();
    wait_until("the shard takes writes again", FAILOVER, || setup.write(of_alpha[0], "second"));
    let now = wait_for("the cluster has the new primary", SOON, || {
        Some(setup.primary("alpha")).filter(|port| *port != alpha)
    });
    let status = setup.agent.wait_primary("alpha", now);
    let after = setup.text();
    let expected = before.replace(&format!("127.0.0.1:{alpha}:1 alpha"), &format!("127.0.0.1:{now}:1 alpha"));
    assert_eq!(after, expected, "only one address changes");
    assert!(after.starts_with("# the shop\n") && after.contains("# where clients go"));
    wait_until("every key can be written", SOON, || (0..KEYS).all(|key| setup.write(key, "third")));
    assert_eq!(setup.keys_at(0, now), of_alpha, "ketama places keys by server names");
    assert_eq!(setup.keys_at(1, beta), of_beta);
    assert!((0..KEYS).all(|key| setup.read(key) == "third"));
    assert!(status["groups"]["alpha"]["moved"].is_u64(), "{status}");
    let status = setup.agent.wait_up_to_date();
    assert!(status["delivering"]["outlet"]["child"]["pid"].is_u64(), "{status}");
    assert_eq!(setup.agent.logged(&["moved group=", "alpha", &alpha.to_string(), &now.to_string()]), 1);
    let text = String::from_utf8(setup.agent.run(&["status"]).stdout).unwrap();
    assert!(text.contains("up to date") && text.contains(&format!("127.0.0.1:{now}")), "{text}");
}

/// Configures a proxy that writes its process id to a file and runs until it is ended.
fn sleeping_proxy(before: &str, pids: &str) -> String {
    let script = format!("{before} echo $$ >> {pids}; exec sleep 1000");
    format!(
        "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\ncheck = []\nrun = [\"sh\", \"-c\", {}]\n",
        serde_json::to_string(&script).unwrap()
    )
}

#[test]
fn the_next_agent_ends_a_proxy_whose_identity_was_not_saved() {
    let world = Lab::bare();
    let mut agent = Agent::new(&world, &[11], &sleeping_proxy("kill -9 $PPID;", "first"));
    std::fs::write(agent.file("n.yml"), "p:\n  listen: 127.0.0.1:1\n  servers:\n   - 127.0.0.1:1:1 alpha\n").unwrap();
    agent.start();
    agent.wait_ended();
    let pid = |name: &str| std::fs::read_to_string(agent.file(name)).ok()?.trim().parse::<u32>().ok();
    let first = wait_for("the proxy has started", SOON, || pid("first"));
    // With a full disk, the identity of the proxy is not saved.
    let _ = std::fs::remove_file(agent.file("cfgserver-agent/child.json"));
    let is_running = |pid: u32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    };
    assert!(is_running(first));
    agent.configure(&[11], &sleeping_proxy("", "second"));
    agent.start();
    wait_until("the new agent has started its proxy", SOON, || agent.file("second").exists());
    assert!(!is_running(first));
    agent.terminate();
}

#[test]
fn the_proxy_serves_without_nodes_and_without_its_agent() {
    let Some(world) = Lab::open() else { return };
    let Some(mut setup) = ProxySetup::open(&world, 1) else {
        return;
    };
    setup.agent.wait_up_to_date();
    setup.cluster.nodes[0].kill();
    wait_until("the agent has no node", SOON, || !setup.agent.status().1);
    assert!((0..KEYS).all(|key| setup.write(key, "alone")));
    setup.agent.kill();
    assert!((0..KEYS).all(|key| setup.write(key, "orphan")), "the proxy serves after its agent was killed");
    setup.agent.start();
    wait_until("the new agent has started the proxy without any node", SOON, || {
        setup.agent.status().0["delivering"]["begun"] == true && (0..KEYS).all(|key| setup.write(key, "again"))
    });
    setup.cluster.start_all();
    let old = wait_for("the node has the primary", SOON, || Some(setup.primary("beta")).filter(|port| *port > 0));
    setup.cluster.wait_healthy(&setup.groups[1]);
    assert!(setup.cluster.nodes[0].call(&["SENTINEL", "FAILOVER", "beta"]).is_ok());
    let now = wait_for("beta moves", FAILOVER, || Some(setup.primary("beta")).filter(|port| *port != old));
    setup.agent.wait_primary("beta", now);
    wait_until("every shard takes writes", SOON, || (0..KEYS).all(|key| setup.write(key, "last")));
    assert!(setup.text().contains(&format!("127.0.0.1:{now}:1 beta")));
    assert!(setup.agent.terminate().success());
    wait_until("the proxy ends with its agent", SOON, || Client::connect(setup.port).is_err());
}

#[test]
fn without_nodes_and_state_the_proxy_starts_with_the_template() {
    let Some(world) = Lab::open() else { return };
    if !has_program("nutcracker") {
        return;
    }
    let redis = cfgserver_test_support::Redis::start(&world, &[]);
    let (port, stats) = (world.port(), world.port());
    let rest = runs_nutcracker(stats);
    let mut agent = Agent::new(&world, &[world.port()], &rest);
    let template =
        format!("p:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n  - 127.0.0.1:{}:1 alpha\n", redis.port);
    std::fs::write(agent.file("n.yml"), &template).unwrap();
    agent.start();
    wait_until("the proxy serves", SOON, || {
        let answer = Client::connect(port).and_then(|mut client| client.try_call(&["SET", "a", "b"]));
        answer.is_ok_and(|answer| answer.is_ok())
    });
    assert_eq!(std::fs::read_to_string(agent.file("n.yml")).unwrap(), template);
}

#[test]
fn a_burst_of_failovers_causes_few_restarts() {
    let Some(world) = Lab::open() else { return };
    if !has_program("nutcracker") {
        return;
    }
    let mut cluster = Cluster::start(&world, 1);
    let names: Vec<String> = (0..10).map(|at| format!("group-{at}")).collect();
    let groups: Vec<Group> = names.iter().map(|name| Group::start(&world, name, 1)).collect();
    for group in &groups {
        cluster.monitor(group, 2_000);
    }
    let rest =
        "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\nrestart = [\"sh\", \"-c\", \"echo once >> restarts\"]\n";
    let mut agent = Agent::new(&world, &[cluster.nodes[0].port], rest);
    let servers: Vec<String> = names.iter().map(|name| format!("   - 127.0.0.1:11:1 {name}\n")).collect();
    let pool = format!("p:\n  listen: 127.0.0.1:{}\n  redis: true\n  servers:\n", world.port());
    std::fs::write(agent.file("n.yml"), pool + &servers.concat()).unwrap();
    agent.start();
    agent.wait_up_to_date();
    let restarts = || std::fs::read_to_string(agent.file("restarts")).unwrap_or_default().lines().count();
    let (before, begun) = (restarts(), now());
    // All groups fail over, all fail back, and one fails over again, so that the last state differs from the first.
    for switched in [&names[..], &names, &names[..1]] {
        let old: Vec<u16> = switched.iter().map(|name| cluster.nodes[0].primary_of(name)).collect();
        let mut client = cluster.nodes[0].client();
        for name in switched {
            client.send(&["SENTINEL", "FAILOVER", name]).unwrap();
        }
        for name in switched {
            let answer = client.read().unwrap();
            assert!(answer.is_ok(), "{name}: {answer}");
        }
        for (name, old) in switched.iter().zip(old) {
            wait_until(&format!("{name} moves"), FAILOVER, || cluster.nodes[0].primary_of(name) != old);
        }
        for group in &groups {
            cluster.wait_healthy(group);
        }
    }
    agent.wait_up_to_date();
    let right = || {
        let text = std::fs::read_to_string(agent.file("n.yml")).unwrap();
        names.iter().all(|name| text.contains(&format!(":{}:1 {name}\n", cluster.nodes[0].primary_of(name))))
    };
    wait_until("the file has all new addresses", SOON, right);
    // The restart ends after the file is written.
    agent.wait_up_to_date();
    let count = restarts() - before;
    // The agent restarts the proxy at most once a second, so slower failovers may cause more restarts.
    let most = begun.elapsed().as_secs().max(8) as usize;
    assert!((1..=most).contains(&count), "21 failovers, {count} restarts");
    holds_for("there are no further restarts", Duration::from_millis(2_500), || {
        restarts() - before == count && right()
    });
}

#[test]
fn a_new_server_is_followed_and_an_invalid_edit_is_not_overwritten() {
    let world = Lab::bare();
    if !has_program("nutcracker") {
        return;
    }
    let node = cfgserver_test_support::Node::alone(&world);
    for (name, port) in [("alpha", "11"), ("beta", "12")] {
        assert!(node.call(&["SENTINEL", "MONITOR", name, "127.0.0.1", port, "1"]).is_ok());
    }
    let rest =
        "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\nrestart = [\"true\"]\n[groups]\nsecond = \"beta\"\n";
    let mut agent = Agent::new(&world, &[node.port], rest);
    let pool = format!("p:\n  listen: 127.0.0.1:{}\n  redis: true\n  servers:\n", world.port());
    let first = format!("{pool}   - 127.0.0.1:1:1 alpha\n");
    std::fs::write(agent.file("n.yml"), &first).unwrap();
    agent.start();
    let text = || std::fs::read_to_string(agent.file("n.yml")).unwrap();
    wait_until("the file has the address of alpha", SOON, || text().contains("127.0.0.1:11:1 alpha"));
    std::fs::write(agent.file("n.yml"), text() + "   - 127.0.0.1:2:1 second  # new\n").unwrap();
    wait_until("the file has the address of the new server", SOON, || {
        text().contains("127.0.0.1:12:1 second  # new\n")
    });
    agent.wait_up_to_date();
    let good = text();
    std::fs::write(agent.file("n.yml"), good.replace("servers:", "servers: [")).unwrap();
    wait_until("the status has the fault", SOON, || {
        let (status, good) = agent.status();
        !good && status["delivering"]["outlet"]["fault"].is_string()
    });
    let broken = text();
    assert!(node.call(&["SENTINEL", "REMOVE", "alpha"]).is_ok());
    assert!(node.call(&["SENTINEL", "MONITOR", "alpha", "127.0.0.1", "13", "1"]).is_ok());
    agent.wait_primary("alpha", 13);
    assert_eq!(text(), broken, "the edit is not overwritten");
    std::fs::write(agent.file("n.yml"), good).unwrap();
    wait_until("the corrected file has the new address", SOON, || text().contains("127.0.0.1:13:1 alpha"));
    agent.wait_up_to_date();
}
