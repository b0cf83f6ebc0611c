//! *Moving from Redis Sentinel, and back*: three Sentinels, and nodes beside them on the same hosts.

use std::net::Ipv4Addr;

use super::{Machine, Page, start_nodes};

const PORT: u16 = 26_380;
const MASTER: &str = "redis-cli -h 10.0.0.2 -p 26380 SENTINEL GET-MASTER-ADDR-BY-NAME orders-1";

pub(crate) fn follow() {
    let mut page = Page::open("start/migrating-from-sentinel.md");
    let watchers = [1, 2, 3].map(|id| Machine::new(&format!("watcher-{id}"), Ipv4Addr::new(10, 0, 0, id)));
    let servers = [1, 2].map(|id| Machine::new(&format!("redis-{id}"), Ipv4Addr::new(10, 1, 0, id)));
    servers.iter().for_each(|server| server.starts_redis(6_379));
    servers[1].types("redis-cli REPLICAOF 10.1.0.1 6379");
    servers[1].until("redis-cli INFO replication", "master_link_status:up");
    let watch = |lines: &str| {
        for watcher in &watchers {
            let file = format!("port 26379\nprotected-mode no\ndir /var/lib/redis\n{lines}\n");
            watcher.write("/etc/redis/sentinel.conf", &file);
            watcher.types("systemctl enable --now redis-sentinel");
        }
        for watcher in &watchers {
            watcher.until("redis-cli -p 26379 SENTINEL CKQUORUM orders-1", "OK 3 usable Sentinels");
        }
    };
    watch("sentinel monitor orders-1 10.1.0.1 6379 2\nsentinel down-after-milliseconds orders-1 1000");

    start_nodes(&watchers, PORT);
    let person = &watchers[0];
    let plan = person.types(&page.take("cfgserver import /etc/redis/sentinel.conf --to"));
    assert!(plan.contains("Nothing was done"), "{plan}");
    let done = person.types(&page.take("cfgserver import /etc/redis/sentinel.conf --to"));
    assert!(done.ends_with("Done.\n"), "{done}");
    let live = person.types(&page.take("cfgserver import --from 10.0.0.2:26379 --to"));
    assert!(live.ends_with("There is nothing to do.\n"), "{live}");
    let masters = "redis-cli -h 10.0.0.1 -p 26380 SENTINEL MASTERS";
    assert!(!person.until(masters, "flags\nmaster\n").contains("last-error"));
    person.until(
        "redis-cli -h 10.0.0.1 -p 26380 SENTINEL REPLICAS orders-1",
        "synced\n1\n",
    );

    let stop = page.take("systemctl disable --now redis-sentinel");
    watchers.iter().for_each(|watcher| drop(watcher.types(&stop)));
    let one = person.types(&(page.take("cfgserver group set orders-1 mode=manage") + " --dry-run"));
    assert!(one.starts_with("Would set mode=manage"), "{one}");
    let plan = person.types(&page.take("cfgserver import --mode manage --to"));
    assert!(plan.contains("mode observe -> manage"), "{plan}");
    person.types(&page.take("cfgserver import --mode manage --apply --to"));
    servers[0].tries("redis-cli SHUTDOWN NOSAVE");
    person.until(MASTER, "10.1.0.2");
    servers[0].starts_redis(6_379);
    servers[0].until("redis-cli INFO replication", "master_link_status:up");

    person.types(&page.take("cfgserver import --mode observe --apply --to"));
    person.types(&page.take("cfgserver export --from"));
    watch(&person.types("cat groups.conf"));
    person.until(
        "redis-cli -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME orders-1",
        "10.1.0.2",
    );
    page.take("cfgserver import --help");
    page.end();
}
