//! *Migrating from Sentinel*, and back: three Sentinels, and nodes that take over their addresses under a client that never changes.

use std::net::Ipv4Addr;

use super::{Machine, Page, start_nodes, start_nodes_by};

/// The port of the nodes while the Sentinels run.
const PORT: u16 = 26_380;
const CONFIG: &str = "/etc/cfgserver/node.toml";
const LOOKUP: &str = "redis-cli -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME orders";
/// A Sentinel client. It asks the three addresses in turn before each write, and prints the reply to the write, or why there was none.
const CLIENT: &str = r#"while [ ! -e stop ]; do
  for host in 10.0.0.1 10.0.0.2 10.0.0.3; do
    primary=$(redis-cli -h $host -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME orders 2>/dev/null | grep '^10\.') && break
  done
  redis-cli -h "${primary:-no-primary}" INCR writes
  sleep 0.1
done
echo stopped
"#;

/// How the nodes get the Sentinels' port.
#[derive(Clone, Copy)]
enum Way {
    SentinelListen,
    Moves,
}

pub(crate) fn follow() {
    migrate(Way::SentinelListen);
}

pub(crate) fn follow_by_moves() {
    migrate(Way::Moves);
}

fn migrate(way: Way) {
    let mut page = Page::open("start/migrating-from-sentinel.md");
    let watchers = [1, 2, 3].map(|id| Machine::new(&format!("watcher-{id}"), Ipv4Addr::new(10, 0, 0, id)));
    let servers = [1, 2].map(|id| Machine::new(&format!("redis-{id}"), Ipv4Addr::new(10, 0, 1, id)));
    servers.iter().for_each(|server| server.starts_redis(6_379));
    servers[1].types("redis-cli REPLICAOF 10.0.1.1 6379");
    servers[1].until("redis-cli INFO replication", "master_link_status:up");
    let groups = "sentinel monitor orders 10.0.1.1 6379 2\nsentinel down-after-milliseconds orders 1000";
    for watcher in &watchers {
        write_sentinel_conf(watcher, groups);
        watcher.types("systemctl enable --now redis-sentinel");
    }
    await_sentinels(&watchers);
    let application = &servers[1];
    application.write("client.sh", CLIENT);
    application.starts("client", "sh client.sh");

    let init = page.take("cfgserver init ");
    match way {
        Way::SentinelListen => start_nodes_by(&watchers, |_| init),
        Way::Moves => start_nodes(&watchers, PORT),
    };
    let person = &watchers[0];
    import(&mut page, person);
    let stop = page.take("systemctl disable --now redis-sentinel");
    let check = page.take("cfgserver call INFO server");
    match way {
        Way::SentinelListen => replace_sentinels(&watchers, &stop, &check),
        Way::Moves => move_nodes(&watchers, &stop),
    }
    let plan = person.types(&page.take("cfgserver import --mode manage"));
    assert!(plan.contains("mode observe -> manage"), "{plan}");
    person.types(&page.take("cfgserver import --mode manage --apply"));
    person.types(&page.take("cfgserver import --mode manage --waive announce-ip --apply"));
    person.types(&page.take("cfgserver group set orders down-after-milliseconds=inherit"));
    person.until("cfgserver group show orders --full | grep refused-after", "1000");
    person.types(&(page.take("cfgserver group set orders mode=manage") + " --dry-run"));
    check_that_every_write_succeeded(application);

    servers[0].tries("redis-cli SHUTDOWN NOSAVE");
    person.until(LOOKUP, "10.0.1.2");
    servers[0].starts_redis(6_379);
    servers[0].until("redis-cli INFO replication", "master_link_status:up");

    roll_back(&mut page, &watchers);
    person.until(LOOKUP, "10.0.1.2");
    page.take("cfgserver import --help");
    page.take("cfgserver call SENTINEL CONFIG SET");
    page.end();
}

fn write_sentinel_conf(watcher: &Machine, groups: &str) {
    let file = format!("port 26379\nprotected-mode no\ndir /var/lib/redis\n{groups}\n");
    watcher.write("/etc/redis/sentinel.conf", &file);
}

fn await_sentinels(watchers: &[Machine; 3]) {
    for watcher in watchers {
        watcher.until("redis-cli -p 26379 SENTINEL CKQUORUM orders", "OK 3 usable Sentinels");
    }
}

fn import(page: &mut Page, person: &Machine) {
    let plan = person.types(&page.take("cfgserver import /etc/redis/sentinel.conf"));
    assert!(plan.contains("Nothing was done"), "{plan}");
    let done = person.types(&page.take("cfgserver import /etc/redis/sentinel.conf --apply"));
    assert!(done.ends_with("Done.\n"), "{done}");
    let live = person.types(&page.take("cfgserver import --from 10.0.0.2:26379"));
    assert!(live.ends_with("There is nothing to do.\n"), "{live}");
    let list = page.take_example("cfgserver group list");
    person.until(&list, " OK");
    assert!(person.types(&list).contains("10.0.1.1:6379"));
}

fn replace_sentinels(watchers: &[Machine; 3], stop: &str, check: &str) {
    watchers[0].types("systemctl restart redis-sentinel");
    await_sentinels(watchers);
    for watcher in watchers {
        assert!(watcher.types(check).contains("cfgserver_sentinel_port_taken:0"));
        watcher.types(stop);
        watcher.until(check, "cfgserver_sentinel_port_taken:1");
        watcher.until(LOOKUP, "10.0.1.1");
    }
    for port in [26_379, PORT] {
        let listed = watchers[0].types(&format!("redis-cli -p {port} SENTINEL SENTINELS orders"));
        assert_eq!(listed.matches(&format!("\nport\n{port}\n")).count(), 2, "{listed}");
    }
}

fn move_nodes(watchers: &[Machine; 3], stop: &str) {
    let mut page = Page::open("operations/membership.md");
    page.skip_to("peers = ");
    let edited = page.take("peers = ");
    let restart = page.take("systemctl restart");
    let record = page.take("cfgserver node move 1 10.0.0.1:26379");
    for (index, watcher) in watchers.iter().enumerate() {
        let id = index + 1;
        watcher.types(stop);
        let config = watcher
            .types(&format!("cat {CONFIG}"))
            .replace(&format!("10.0.0.{id}:{PORT}"), &format!("10.0.0.{id}:26379"))
            .replace(&format!("\"0.0.0.0:{PORT}"), "\"0.0.0.0:26379");
        assert!(id > 1 || config.contains(&edited), "{config}");
        watcher.write(CONFIG, &config);
        watcher.types(&restart);
        watcher.until("redis-cli -p 26379 PING", "PONG");
        let other = &watchers[id % watchers.len()];
        other.types(&record.replace("1 10.0.0.1", &format!("{id} 10.0.0.{id}")));
        other.until("cfgserver status >/dev/null && echo healthy", "healthy");
        watcher.until(LOOKUP, "10.0.1.1");
    }
}

fn check_that_every_write_succeeded(application: &Machine) {
    application.types("touch stop");
    let log = application.until("cat /var/log/client.log", "stopped");
    let replies = Vec::from_iter(log.lines().take_while(|line| *line != "stopped"));
    assert!(replies.len() > 3, "{log}");
    for (index, reply) in replies.iter().enumerate() {
        assert_eq!(*reply, (index + 1).to_string());
    }
}

fn roll_back(page: &mut Page, watchers: &[Machine; 3]) {
    let person = &watchers[0];
    person.types(&page.take("cfgserver import --mode observe --apply"));
    person.types(&page.take("cfgserver export"));
    let groups = person.types("cat groups.conf");
    let steps = [page.take("systemctl disable"), page.take("systemctl enable")];
    for watcher in watchers {
        write_sentinel_conf(watcher, &groups);
        for step in &steps {
            watcher.types(step);
        }
    }
    await_sentinels(watchers);
}
