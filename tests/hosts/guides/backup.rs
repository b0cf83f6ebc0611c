//! The part on Redis data of *Backup and disaster recovery*, on the hosts of the *Production checklist* and *Prepare Redis*.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::{Machine, Page, start_nodes};

const REDIS_CLI: &str = "redis-cli -a PASSWORD --no-auth-warning";

/// A group whose first host has the primary.
struct Group<'a> {
    name: &'a str,
    hosts: &'a [Machine],
}

impl Group<'_> {
    fn write_keys(&self, numbers: RangeInclusive<u32>) {
        let (first, last) = numbers.into_inner();
        self.hosts[0]
            .types(&format!("seq {first} {last} | sed 's/.*/SET {}:& &/' | {REDIS_CLI} >/dev/null", self.name));
    }

    fn flush(&self, command: &str) {
        self.hosts[0].types(&format!("{REDIS_CLI} {command}"));
        self.await_keys(0);
    }

    fn await_keys(&self, keys: u32) {
        for host in self.hosts {
            host.until(&format!("echo \"$({REDIS_CLI} DBSIZE) keys\" | sed 's/^/has /'"), &format!("has {keys} keys"));
        }
    }

    fn await_replicas(&self, node: &Machine) {
        let line = format!("cfgserver status {} | grep --count 'up, could take over'", self.name);
        node.until(&line, &(self.hosts.len() - 1).to_string());
    }

    /// Checks that the first host is still the primary, and that every instance has these keys of the group.
    fn check(&self, node: &Machine, keys: u32) {
        self.await_keys(keys);
        self.await_replicas(node);
        assert!(self.hosts[0].types(&format!("{REDIS_CLI} ROLE")).starts_with("master"));
        for host in self.hosts {
            assert_eq!(host.types(&format!("{REDIS_CLI} GET {}:{keys}", self.name)).trim(), keys.to_string());
        }
        let status = node.tries(&format!("cfgserver status {} --json", self.name)).1;
        let status: Value = serde_json::from_str(&status).unwrap();
        assert!(status["last-switch"].is_null() && status["held-back"] == "", "{status}");
        println!("{}", node.tries(&format!("cfgserver status {}", self.name)).1);
    }
}

/// The commands of the page, in its order.
struct Commands {
    snapshot: String,
    snapshot_of_pool: String,
    timer: String,
    pause: String,
    replace_files: String,
    add_append_only_file: String,
    start: String,
    show_link: String,
    resume: String,
    show_ring: String,
    stop: String,
    count_flushes: String,
    cut_flush: String,
}

impl Commands {
    fn read() -> Self {
        let mut page = Page::between("operations/backup.md", "## Redis data", Some("## The state of the nodes"));
        let snapshot = page.take_example("cfgserver snapshot orders --output /srv/snapshots");
        // Each host has its own /var.
        let snapshot = snapshot.replace("/srv", "/var/srv");
        let snapshot_of_pool = page.take("cfgserver snapshot sigma").replace("/srv", "/var/srv");
        let timer = page.take("echo ");
        let pause = page.take("cfgserver group pause orders");
        page.take("cfgserver status orders");
        let replace_files = page.take("redis-check-rdb ");
        let add_append_only_file = page.take("install ");
        let start = page.take("systemctl start ");
        let show_link = page.take("redis-cli ");
        let resume = page.take("cfgserver group resume orders");
        let show_ring = page.take("cfgserver call CFG POOL sigma");
        let count_flushes = page.take("grep ");
        page.take(&pause);
        let stop = [page.take("systemctl stop "), page.take("cp -a ")].join("\n");
        let cut_flush = page.take("perl ");
        page.end();
        Self {
            snapshot,
            snapshot_of_pool,
            timer,
            pause,
            replace_files,
            add_append_only_file,
            start,
            show_link,
            resume,
            show_ring,
            stop,
            count_flushes,
            cut_flush,
        }
    }

    /// Restores a group from the only snapshot of `name`. `more` is typed before Redis starts.
    fn restore(&self, node: &Machine, group: &Group<'_>, name: &str, more: &str) {
        let file = node.types(&format!("base64 /var/srv/snapshots/{name}-*/{}.rdb", group.name));
        group.hosts[0].write("copied", &file);
        group.hosts[0].types(&format!("base64 --decode copied > {}.rdb", group.name));
        node.types(&self.pause.replace("orders", group.name));
        type_lines(&group.hosts[0], &format!("{}{more}", self.replace_files).replace("orders", group.name));
    }

    fn start_and_resume(&self, node: &Machine, group: &Group<'_>, keys: u32) {
        // A person takes long enough for the nodes to see the primary as down.
        node.until(&format!("cfgserver status {}", group.name), "NO PRIMARY");
        group.hosts[0].types(&self.start);
        for replica in &group.hosts[1..] {
            replica.until(&self.show_link, "master_link_status:up");
            assert_eq!(replica.types(&format!("{REDIS_CLI} DBSIZE")).trim(), keys.to_string());
        }
        node.types(&self.resume.replace("orders", group.name));
        group.check(node, keys);
    }

    fn undo_by_snapshot(&self, node: &Machine, orders: &Group<'_>, more: &str) {
        orders.write_keys(1..=1_200);
        let said = node.types(&self.snapshot);
        assert!(said.starts_with("orders: 1200 keys, ") && said.contains("from replica 10.0.0.2:6379"), "{said}");
        orders.flush("FLUSHALL");
        orders.write_keys(5_001..=5_010);
        self.restore(node, orders, "orders", more);
        self.start_and_resume(node, orders, 1_200);
    }

    fn undo_by_append_only_file(&self, node: &Machine, orders: &Group<'_>) {
        // This key must not come back, because its flush is intended.
        orders.write_keys(9_001..=9_001);
        orders.flush("FLUSHALL");
        orders.write_keys(1..=1_300);
        orders.flush("flushall");
        orders.flush("FLUSHALL ASYNC");
        orders.write_keys(1_301..=1_310);
        node.types(&self.pause);
        type_lines(
            &orders.hosts[0],
            &[&self.count_flushes, &self.stop, &self.cut_flush, &self.cut_flush].map(|lines| lines.trim()).join("\n"),
        );
        self.start_and_resume(node, orders, 1_310);
    }

    /// Runs what the timer's service runs.
    fn take_daily_snapshot(&self, node: &Machine) {
        let (options, enable) = self.timer.trim().split_once('\n').unwrap();
        let (unit, name) = enable.strip_prefix("systemctl enable --now ").unwrap().split_once('@').unwrap();
        node.types(options);
        let setting =
            |key: &str| node.types(&format!("sed -n 's|^{key}=-*||p' \"$UNITS/{unit}@.service\"")).trim().to_owned();
        let command = setting("ExecStart").replace("/usr/bin/", "").replace("%i", name);
        node.types(&format!(". {}; {command}", setting("EnvironmentFile")));
        node.types("redis-check-rdb /var/lib/cfgserver-backup/snapshots/orders-*/orders.rdb");
    }
}

fn type_lines(host: &Machine, lines: &str) {
    for line in lines.lines() {
        // The namespace has no user but root.
        host.types(&line.replace("-o redis -g redis", "-o root -g root"));
    }
}

fn machines<const COUNT: usize>(name: &str, network: u8) -> [Machine; COUNT] {
    std::array::from_fn(|at| Machine::new(&format!("{name}-{}", at + 1), Ipv4Addr::new(10, 0, network, at as u8 + 1)))
}

fn start_redis(hosts: &[Machine], settings: &str) {
    for host in hosts {
        host.write("/etc/redis/redis.conf", settings);
        host.types("systemctl restart redis-server");
        host.until(&format!("{REDIS_CLI} PING"), "PONG");
    }
}

/// Starts the nodes and the group `orders`. Returns the `redis.conf` of the manual.
fn prepare(hosts: &[Machine; 3]) -> String {
    start_nodes(hosts, 26_379);
    let mut page = Page::open("start/prepare-redis.md");
    let settings = page.take("bind ");
    start_redis(hosts, &settings);
    hosts[0].types("(umask 077 && echo PASSWORD > redis.password)");
    page.skip_to("cfgserver group add");
    for command in ["cfgserver group add", "cfgserver replica add", "cfgserver replica add"] {
        hosts[0].types(&page.take(command));
    }
    Group { name: "orders", hosts }.await_replicas(&hosts[0]);
    settings
}

pub(crate) fn follow() {
    let commands = Commands::read();
    let hosts = machines("host", 0);
    let node = &hosts[0];
    let settings = prepare(&hosts);
    let orders = Group { name: "orders", hosts: &hosts };
    commands.undo_by_snapshot(node, &orders, &commands.add_append_only_file);
    commands.undo_by_append_only_file(node, &orders);
    commands.take_daily_snapshot(node);

    // The pool's instances save snapshots only, as with Debian's redis.conf.
    let servers: [Machine; 4] = machines("server", 1);
    start_redis(&servers, &settings.replace("appendonly yes\n", ""));
    let pool = [Group { name: "sigma-s1", hosts: &servers[..2] }, Group { name: "sigma-s2", hosts: &servers[2..] }];
    let fleet = r#"
        [pools.sigma]
        auth-pass = { file = "redis.password" }
        servers = [
          { name = "s1", instances = ["10.0.1.1:6379", "10.0.1.2:6379"] },
          { name = "s2", instances = ["10.0.1.3:6379", "10.0.1.4:6379"] },
        ]"#;
    node.write("fleet.toml", fleet);
    node.types("cfgserver apply fleet.toml --yes");
    for group in &pool {
        group.await_replicas(node);
        group.write_keys(1..=500);
    }
    node.types(&commands.snapshot_of_pool);
    let manifest: Value = serde_json::from_str(&node.types("cat /var/srv/snapshots/sigma-*/snapshot.json")).unwrap();
    let ring = node.types(&commands.show_ring);
    for (at, group) in pool.iter().enumerate() {
        assert!(manifest["pools"][0]["servers"][at]["group"] == group.name && ring.contains(group.name), "{manifest}");
        group.flush("FLUSHALL");
        commands.restore(node, group, "sigma", "");
    }
    for group in &pool {
        commands.start_and_resume(node, group, 500);
    }
}

pub(crate) fn follow_under_run() {
    let commands = Commands::read();
    let hosts = machines("host", 0);
    let node = &hosts[0];
    prepare(&hosts);
    let orders = Group { name: "orders", hosts: &hosts };
    let mut page = Page::open("operations/plain-hosts.md");
    page.skip_to("cfgserver user add");
    node.types(&page.take("cfgserver user add"));
    page.skip_to("[Unit]");
    // The stand-in for systemctl reads no drop-ins.
    let unit = page.take("[Unit]").replace("ExecStart=\n", "");
    let password = node.types("cat run.password");
    node.types(&commands.pause);
    for (number, host) in (1..).zip(&hosts) {
        host.write(
            "/etc/systemd/system/redis-server.service",
            &unit.replace("--name 10.0.0.1", &format!("--name 10.0.0.{number}")),
        );
        host.write("/etc/redis/run.password", &password);
        host.types("chmod 600 /etc/redis/run.password && systemctl restart redis-server");
        host.until(
            &format!("{REDIS_CLI} INFO replication"),
            if number == 1 { "role:master" } else { "master_link_status:up" },
        );
    }
    orders.await_replicas(node);
    node.types(&commands.resume);
    commands.undo_by_snapshot(node, &orders, "");
    commands.undo_by_append_only_file(node, &orders);
}
