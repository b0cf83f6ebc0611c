//! `import --format toml`: pools from the files of proxies.

use cfgserver_agent::proxy_file::read_pools;
use cfgserver_ctl::fleet_file::{ImportContext, ProxyFile, ProxyImport, import, to_toml};
use cfgserver_model::GroupName;
use cfgserver_model::pools::PoolName;
use cfgserver_protocol::{Fleet, FleetGroup};

use super::good;

const FIRST: &str = "\
sigma:
  listen: 127.0.0.1:22121
  hash: murmur
  distribution: ketama
  redis: true
  servers:
   - 10.1.0.1:6401:1 server1
   - 10.1.0.1:6402:2 server2
   - 10.1.0.9:6403:1
   - 10.1.0.9:6403:1 alias
cache:
  listen: 127.0.0.1:22122
  servers:
   - 10.1.0.1:11211:1
";

fn file(name: &str, text: &str) -> ProxyFile {
    ProxyFile { name: name.to_owned(), pools: read_pools(text.as_bytes()).unwrap() }
}

/// A cluster that knows the first server's group by a member that is no primary any more.
fn known() -> ImportContext {
    let instances = ["10.2.0.1:6401", "10.1.0.1:6401"].map(|text| text.parse().unwrap());
    let group = FleetGroup { instances: instances.to_vec(), ..FleetGroup::default() };
    let mut cluster = Fleet::default();
    cluster.groups.insert(GroupName::new("shard-1").unwrap(), group);
    ImportContext { cluster, ..ImportContext::default() }
}

fn servers(imported: &ProxyImport, pool: &str) -> Vec<String> {
    let pool = &imported.fleet.pools[&PoolName::new(pool).unwrap()];
    let server =
        |server: &cfgserver_model::pools::PoolServer| format!("{} {} {}", server.name, server.weight, server.group);
    pool.servers.iter().map(server).collect()
}

#[test]
fn servers_keep_their_places_in_the_ring_and_find_their_groups() {
    let imported = import(&[file("a.yml", FIRST)], &known());
    assert_eq!(
        servers(&imported, "sigma"),
        [
            "server1 1 shard-1",
            "server2 2 sigma-server2",
            "10.1.0.9:6403 1 sigma-10.1.0.9:6403",
            "alias 1 sigma-10.1.0.9:6403",
        ]
    );
    assert!(imported.notes.iter().any(|note| note.contains("pool cache was skipped: it is a memcached pool")));
    let text = to_toml(&imported.fleet);
    assert_eq!(good(&text).fleet, imported.fleet, "{text}");
}

/// Clients of Sentinel look groups up by name, without a proxy.
#[test]
fn groups_of_a_sentinel_conf_need_no_pool() {
    let mut known = known();
    let instance = |text: &str| FleetGroup { instances: vec![text.parse().unwrap()], ..FleetGroup::default() };
    // The last one is in the cluster by another name.
    for (name, address) in [("orders", "10.3.0.1:6379"), ("former", "10.2.0.1:6401")] {
        let name = GroupName::new(name).unwrap();
        known.sentinel.groups.insert(name, instance(address));
    }
    for files in [vec![], vec![file("a.yml", FIRST)]] {
        let groups = import(&files, &known).fleet.groups;
        let names: Vec<&str> = groups.keys().map(GroupName::as_str).collect();
        assert!(names.contains(&"orders") && !names.contains(&"former"), "{names:?}");
    }
}

#[test]
fn proxies_that_disagree_are_named_with_the_share_of_keys() {
    let other = FIRST.replace("server2", "server3").replace("redis: true", "redis: true\n  auto_eject_hosts: true");
    let files = [file("a.yml", FIRST), file("b.yml", &other), file("c.yml", FIRST)];
    let imported = import(&files, &known());
    let notes = imported.notes.join("\n");
    assert!(
        notes.contains("pool sigma: b.yml and a.yml route ") && notes.contains(" to different servers ("),
        "{notes}"
    );
    assert!(notes.contains("b.yml:1: pool sigma has auto_eject_hosts"), "{notes}");
    assert_eq!(servers(&imported, "sigma")[1], "server2 2 sigma-server2");
}

#[test]
fn what_differs_between_proxies_is_named() {
    let tagged = FIRST.replace("  redis: true", "  redis: true\n  hash_tag: \"{}\"");
    let other = FIRST.replace("murmur", "md5");
    for (text, part) in [
        (&tagged, "route keys with a hash tag to different servers (hash-tag: {} and none)"),
        (&other, " % of the keys to different servers (hash: md5 and murmur)"),
    ] {
        let files = [file("a.yml", FIRST), file("b.yml", text), file("c.yml", FIRST)];
        let notes = import(&files, &known()).notes.join("\n");
        assert!(notes.contains(part), "{notes}");
    }
}

#[test]
fn a_password_that_new_groups_need_is_named_and_not_shown() {
    let with_password = FIRST.replace("  redis: true", "  redis: true\n  redis_auth: hush");
    let files = [file("a.yml", &with_password), file("b.yml", &with_password)];
    let notes = import(&files, &known()).notes;
    let of_password = |notes: &[String]| notes.iter().filter(|note| note.contains("auth-pass = { file")).count();
    assert_eq!(of_password(&notes), 1, "{notes:?}");
    assert!(!notes.join("").contains("hush"), "{notes:?}");
    assert_eq!(of_password(&import(&[file("a.yml", FIRST)], &known()).notes), 0);
}

#[test]
fn files_of_bdrp_and_netease_are_read_as_well() {
    let text = "\
tau:
  hash: crc16
  distribution: slot
  redis: true
  servers:
   - server1
     10.3.0.1:6379:1
     10.3.0.2:6379:1
nu:
  hash: crc16
  distribution: modula
  groups: [shard-1]
  sentinels: ['127.0.0.1:26379 s']
mu:
  groups: [unknown]
";
    let imported = import(&[file("a.yml", text)], &known());
    assert_eq!(servers(&imported, "tau"), ["server1 1 tau-server1"]);
    let group = &imported.fleet.groups[&GroupName::new("tau-server1").unwrap()];
    assert_eq!(group.instances.len(), 2, "its replicas for reading are instances of the group");
    assert!(imported.fleet.pools[&PoolName::new("tau").unwrap()].reads.read_replicas);
    assert_eq!(servers(&imported, "nu"), ["shard-1 1 shard-1"]);
    assert!(imported.notes.iter().any(|note| note.contains("group unknown is not in the cluster")));
}
