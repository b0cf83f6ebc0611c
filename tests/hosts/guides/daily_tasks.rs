//! Mistakes and daily tasks on the cluster of the *Production checklist*, from a node and from an operator's machine, without `redis-cli`.

use std::net::Ipv4Addr;

use serde_json::Value;

use super::{Machine, start_nodes};

/// The commands that a person types once, up to the rehearsed switchover.
const COMMANDS_MAX: usize = 6;

fn document(machine: &Machine, line: &str) -> Value {
    serde_json::from_str(&machine.types(&format!("{line} --json 2>/dev/null"))).unwrap()
}

#[track_caller]
fn is_refused(machine: &Machine, line: &str, why: &str) {
    let (code, said) = machine.tries(line);
    assert!(code == Some(1) && said.contains(why), "{line}: {code:?} {said}");
}

pub(crate) fn follow() {
    let nodes = [1, 2, 3].map(|id| Machine::new(&format!("node-{id}"), Ipv4Addr::new(10, 0, 0, id)));
    let servers = [1, 2].map(|id| Machine::new(&format!("redis-{id}"), Ipv4Addr::new(10, 0, 1, id)));
    let laptop = Machine::new("laptop", Ipv4Addr::new(10, 0, 2, 1));
    for port in [6_379, 6_380, 6_381] {
        servers.iter().for_each(|server| server.starts_redis(port));
    }
    servers[0].types(
        "redis-cli CONFIG SET repl-diskless-sync-delay 0; redis-cli -p 6380 CONFIG SET repl-diskless-sync-delay 0",
    );
    servers[0].types("redis-cli -p 6381 CONFIG SET repl-diskless-sync-delay 0");
    servers[1].types("redis-cli REPLICAOF 10.0.1.1 6379");
    servers[1].until("redis-cli INFO replication", "master_link_status:up");

    let mut page = start_nodes(&nodes, 26_379);
    let typed =
        ["cfgserver group add orders", "cfgserver switchover orders", "cfgserver status"].map(|line| page.take(line));
    assert!(typed.len() < COMMANDS_MAX, "init is one more");
    let [add, switchover, status] = typed;
    // Redis has no password here, and hosts of its own, from which the nodes refuse changes.
    let add = add.replace("10.0.0.1", "10.0.1.1").replace(" --auth-pass-file redis.password", "");
    is_refused(&nodes[0], "cfgserver group add local 127.0.0.1:6379", "several hosts");
    is_refused(&nodes[0], "cfgserver group add local 0.0.0.0:6379", "several hosts");
    nodes[0].types("echo sentinel monitor local 127.0.0.1 6379 2 > local.conf");
    is_refused(&nodes[0], "cfgserver import local.conf --apply", "several hosts");
    nodes[0].types("cfgserver call SENTINEL MONITOR local 127.0.0.1 6379 2");
    nodes[1].until("cfgserver status --json || true", "loopback-address");
    nodes[0].types("cfgserver group remove local --yes");
    let said = nodes[0].types(&add);
    for part in [
        "quorum 2",
        "down-after-milliseconds=5000",
        "refused-after-milliseconds=1000",
        "busy-down-after-milliseconds=30000",
    ] {
        assert!(said.contains(part), "{said}");
    }
    nodes[0].until(&status, " OK");
    nodes[0].types(&switchover);
    nodes[0].until(&status, " OK");
    nodes[2].until("redis-cli -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME orders", "10.0.1.2");
    assert!(nodes[0].types(&add).contains("exists"), "a repeated command must not undo the switchover");
    nodes[0].types("cfgserver drain 10.0.1.1 --dry-run");
    assert_eq!(document(&nodes[0], "cfgserver maintenance pause --dry-run")["dry-run"], true);
    assert!(!nodes[0].types(&status).contains("paused"));
    // The applications log in as `default`.
    let reset = "cfgserver reset-password --data-dir /var/lib/cfgserver";
    is_refused(&nodes[0], reset, "--user admin");
    let (code, said) = nodes[0].tries("cfgserver group set orders quorum=5 --dry-run");
    assert!(code == Some(2) && said.contains("cannot fail over"), "{said}");

    is_refused(&laptop, "cfgserver group pause orders --node 10.0.0.1", "client.toml");
    for name in ["client.toml", "admin.password"] {
        let path = format!("cfgserver-cluster/{name}");
        laptop.write(&path, &nodes[0].types(&format!("cat {path}")));
    }
    laptop.types(&page.take("install -D"));

    daily_tasks(&nodes[1], ("carts", 6_380), (3, &nodes[2]), 4);
    daily_tasks(&laptop, ("stock", 6_381), (1, &nodes[0]), 5);
    // Nodes that have joined are protected too.
    is_refused(&servers[0], "cfgserver group pause orders --node 10.0.0.1", "client.toml");
    laptop.types("cfgserver node transfer");
    let users = laptop.types("cfgserver user list");
    let has = |words: [&str; 2]| users.lines().any(|line| line.split_whitespace().take(2).eq(words));
    assert!(has(["admin", "admin"]) && has(["carts", "app"]) && has(["stock", "app"]), "{users}");
    laptop.types("cfgserver user remove carts --yes && cfgserver group remove carts --yes");
    is_refused(&laptop, "cfgserver group show carts", "no group carts");
    // The nodes go on without their first user, and do not create it again.
    nodes[1]
        .types("cfgserver user remove stock --yes && cfgserver user remove admin --yes && systemctl restart cfgserver");
    assert!(!nodes[1].until("cfgserver user list", "default").contains("admin  admin"));
    nodes[2].until("cfgserver status", " OK");
    is_refused(&laptop, "cfgserver group pause orders", "rejected");
}

fn daily_tasks(person: &Machine, (group, port): (&str, u16), (old_id, host): (u64, &Machine), new_id: u64) {
    person.types(&format!("cfgserver group add {group} 10.0.1.1:{port} --reason 'a new service'"));
    person.types(&format!("cfgserver replica add {group} 10.0.1.2:{port}"));
    is_refused(person, &format!("cfgserver group set {group} quorum=many --dry-run"), "many");
    person.types(&format!("cfgserver group set {group} down-after-milliseconds=4000 --dry-run"));
    assert!(!person.types(&format!("cfgserver group show {group} || true")).contains("=4000"));
    person.types(&format!("cfgserver group set {group} down-after-milliseconds=4000"));
    person.until(&format!("cfgserver group show {group}"), "down-after-milliseconds=4000");
    person.types(&format!("cfgserver group pause {group} --for 1h && cfgserver group resume {group}"));
    person.until(&format!("cfgserver history {group}"), "a new service");

    host.types("systemctl stop cfgserver");
    person.until("cfgserver node list", "down");
    person.starts("replace", &format!("cfgserver node replace {old_id} --yes"));
    let said = person.until("cat /var/log/replace.log", "Waiting");
    said.lines().filter_map(|line| line.strip_prefix("    ")).for_each(|line| _ = host.types(line));
    person.until("cat /var/log/replace.log", &format!("Replaced node {old_id} with node {new_id}"));
    assert_eq!(document(person, "cfgserver node list").as_array().unwrap().len(), 3);

    let added = document(person, &format!("cfgserver user add {group} --role app"));
    let login = format!("--user {group} --pass {} --no-auth-warning", added["password"].as_str().unwrap());
    host.until(&format!("redis-cli -p 26379 {login} SENTINEL GET-MASTER-ADDR-BY-NAME {group}"), "10.0.1.1");
    host.until(&format!("redis-cli -p 26379 {login} SENTINEL REMOVE {group}"), "NOPERM");
    person.until("cfgserver status", " OK");
}
