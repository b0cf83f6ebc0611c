//! *Prepare Redis*, and then *A fixed address, and a switchover on stop* on the same hosts.

use std::net::Ipv4Addr;

use super::{Machine, Page, start_nodes};

const PASSWORD: &str = "correct-horse";
const HEALTHY: &str = "cfgserver status orders";

pub(crate) fn follow() {
    let nodes = [1, 2, 3].map(|id| Machine::new(&format!("node-{id}"), Ipv4Addr::new(10, 0, 0, id)));
    let servers = [1, 2, 3].map(|id| Machine::new(&format!("redis-{id}"), Ipv4Addr::new(10, 0, 1, id)));
    let application = Machine::new("application", Ipv4Addr::new(10, 0, 2, 1));
    start_nodes(&nodes, 26_379);
    let person = &nodes[0];
    prepare_redis(person, &servers);

    let mut page = Page::open("operations/plain-hosts.md");
    move_under_run(&mut page, person, &servers);
    let stop = page.take("systemctl stop redis-orders");
    let history = page.take_example("cfgserver history orders");
    application.write("/etc/haproxy/haproxy.cfg", &page.take("listen orders"));
    let write = page.take("redis-cli -h 127.0.0.1").replace("PASSWORD", PASSWORD) + " 2>&1 | tail -n 1";
    page.end();

    application.starts("haproxy", "haproxy -f /etc/haproxy/haproxy.cfg");
    let writer = format!("while [ ! -e stop ]; do {write}; sleep 0.05; done\necho stopped\n");
    application.write("writer.sh", &writer);
    application.starts("writer", "sh writer.sh");
    application.until("cat /var/log/writer.log", "\n3\n");
    let old = primary(person);
    servers[old].types(&stop);
    assert_ne!(primary(person), old);
    let entries = person.types(&history);
    let is_handed_over = entries.contains(&format!("(run@10.0.1.{}:6379)", old + 1));
    assert!(is_handed_over && !entries.contains("(automatic)"), "{entries}");
    check_that_writes_continue_without_loss(&application);
}

/// The namespace has no user but root.
fn as_root(install: &str) -> String {
    install.replace("-o redis -g redis ", "")
}

fn prepare_redis(person: &Machine, servers: &[Machine; 3]) {
    let mut page = Page::open("start/prepare-redis.md");
    let config = page.take("bind ").replace("PASSWORD", PASSWORD);
    let steps = [as_root(&page.take("install ")), page.take("systemctl restart")];
    for server in servers {
        server.write("redis.conf", &config);
        for step in &steps {
            server.types(step);
        }
        server.until("redis-cli PING", "NOAUTH");
    }
    person.types(&format!("umask 077; echo {PASSWORD} >redis.password"));
    let said = person.types(&page.take("cfgserver group add orders"));
    assert!(!said.to_lowercase().contains("warning"), "{said}");
    person.types(&page.take("cfgserver replica add orders 10.0.1.2"));
    person.types(&page.take("cfgserver replica add orders 10.0.1.3"));
    let status = page.take_example("cfgserver status orders");
    await_all_in_sync(person);
    person.types(&status);
    page.end();
}

fn move_under_run(page: &mut Page, person: &Machine, servers: &[Machine; 3]) {
    person.types(&page.take("cfgserver user add redis-hosts"));
    let password = person.types("cat run.password");
    let unit = page.take("[Unit]");
    let steps = [
        as_root(&page.take("install ")),
        page.take("systemctl disable --now redis-server"),
        page.take("systemctl enable --now redis-orders"),
    ];
    let switchover = page.take("cfgserver switchover orders");
    for (index, server) in servers.iter().enumerate().rev() {
        if index == 0 {
            person.types(&switchover);
        }
        let unit = unit.replace("--name 10.0.1.1", &format!("--name 10.0.1.{}", index + 1));
        server.write("/etc/systemd/system/redis-orders.service", &unit);
        server.write("run.password", &password);
        for step in &steps {
            server.types(step);
        }
        let replication = format!("redis-cli -a {PASSWORD} INFO replication 2>&1");
        server.until(
            &format!("{replication} | grep -qE 'master_link_status:up|connected_slaves:2' && echo linked"),
            "linked",
        );
        await_all_in_sync(person);
    }
}

fn await_all_in_sync(person: &Machine) {
    let count = format!("{HEALTHY} >status && grep -c 'up, could take over' status");
    person.until(&count, "2");
}

/// The index of the primary among the Redis hosts.
fn primary(person: &Machine) -> usize {
    let reply = person.types("redis-cli -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME orders");
    let ip: Ipv4Addr = reply.lines().next().unwrap().parse().unwrap();
    usize::from(ip.octets()[3]) - 1
}

/// A lost increment makes the counter return a number twice.
fn check_that_writes_continue_without_loss(application: &Machine) {
    let counted = |log: &str| Vec::from_iter(log.lines().filter_map(|line| line.parse::<u64>().ok()));
    let before = counted(&application.tries("cat /var/log/writer.log").1);
    let later = before.last().unwrap() + 5;
    application.until(
        &format!("awk '$1 + 0 >= {later} {{ print \"continued\" }}' /var/log/writer.log"),
        "continued",
    );
    application.types("touch stop");
    let all = counted(&application.until("cat /var/log/writer.log", "stopped"));
    assert!(all.is_sorted_by(|first, second| first < second), "{all:?}");
}
