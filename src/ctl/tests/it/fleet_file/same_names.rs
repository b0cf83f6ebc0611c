//! `import --format toml` of pools that have one name in several files, and of pools for reads.

use std::collections::BTreeMap;

use cfgserver_agent::proxy_file::read_pools;
use cfgserver_ctl::fleet_file::{ImportContext, ProxyFile, ProxyImport, ServerInfoReply, import};
use cfgserver_model::pools::{PoolConfig, PoolName};
use cfgserver_model::replies::parse_info;
use cfgserver_model::{Address, GroupName};
use cfgserver_protocol::{Fleet, FleetGroup};

const NORTH: &str = "10.1.0.1:6379";
const SOUTH: &str = "10.2.0.1:6379";

/// A file with one pool, whose server `shard1` is at an address.
fn file(name: &str, pool: &str, address: &str) -> ProxyFile {
    let text = format!("{pool}:\n  redis: true\n  servers:\n   - {address}:1 shard1\n");
    ProxyFile { name: name.to_owned(), pools: read_pools(text.as_bytes()).unwrap() }
}

/// A server with the lines of INFO that say whom it follows, and its replication id.
fn seen(address: &str, lines: &str) -> (Address, ServerInfoReply) {
    let run_id = address.replace(['.', ':'], "a");
    let info = format!("run_id:{run_id:0>40}\r\nredis_version:7.0.15\r\n{}", lines.replace('\n', "\r\n"));
    let facts = parse_info(info.as_bytes()).unwrap();
    (address.parse().unwrap(), ServerInfoReply::Info(Box::new(facts)))
}

fn master(address: &str) -> (Address, ServerInfoReply) {
    seen(address, "role:master\n")
}

fn replica(address: &str, of: &str) -> (Address, ServerInfoReply) {
    let (host, port) = of.split_once(':').unwrap();
    seen(address, &format!("role:slave\nmaster_host:{host}\nmaster_port:{port}\n"))
}

fn both(known: &ImportContext) -> ProxyImport {
    import(&[file("north/a.yml", "shop", NORTH), file("south/a.yml", "shop", SOUTH)], known)
}

fn asked<const N: usize>(servers: [(Address, ServerInfoReply); N]) -> ImportContext {
    ImportContext { info_replies: BTreeMap::from(servers), ..ImportContext::default() }
}

/// The pools with the instances of their only group.
fn pools(imported: &ProxyImport) -> Vec<String> {
    let pools = imported.fleet.pools.iter().map(|(name, pool)| {
        let group = imported.fleet.groups.get(&pool.servers[0].group);
        let instances = group.map(|group| group.instances.iter().map(ToString::to_string).collect::<Vec<_>>());
        format!("{name} {}", instances.unwrap_or_default().join(" "))
    });
    pools.collect()
}

#[test]
fn servers_with_data_of_their_own_make_two_pools_and_the_notes_say_why() {
    let of_backup = |address, ids: &str| seen(address, &format!("role:master\n{ids}"));
    let (one, other) = ("a".repeat(40), "b".repeat(40));
    let closed = (SOUTH.parse().unwrap(), ServerInfoReply::Failed("NOAUTH Authentication required.".to_owned()));
    for known in [
        asked([master(NORTH), master(SOUTH)]),
        // The second one was filled from a backup of the first one.
        asked([
            of_backup(NORTH, &format!("master_replid:{one}\n")),
            of_backup(SOUTH, &format!("master_replid:{other}\nmaster_replid2:{one}\n")),
        ]),
        asked([master(NORTH), replica(SOUTH, "10.2.0.2:6379")]),
        asked([master(NORTH), closed]),
    ] {
        let imported = both(&known);
        let notes = imported.notes.join("\n");
        let expected = [format!("shop {NORTH}"), format!("shop_south {SOUTH}")];
        assert_eq!(pools(&imported), expected, "{notes}");
        for part in ["south/a.yml:1: pool shop is not the same pool as in north/a.yml", "shard1", SOUTH, "shop_south"] {
            assert!(notes.contains(part), "{notes}");
        }
    }
}

#[test]
fn an_old_address_in_one_file_is_no_server() {
    let silent = both(&asked([master(SOUTH)]));
    assert_eq!(pools(&silent), [format!("shop {SOUTH}")]);
    let note = format!("north/a.yml: server shard1 of pool shop is at {NORTH}, which is not responding");
    assert!(silent.notes[0].starts_with(&note), "{:?}", silent.notes);
    let moved = both(&asked([replica(NORTH, SOUTH), master(SOUTH)]));
    assert_eq!(pools(&moved), [format!("shop {NORTH} {SOUTH}")]);
}

/// A cluster with a pool whose only server has this group.
fn cluster(pool: &str, group: &str, instances: &[&str]) -> ImportContext {
    let mut cluster = Fleet::default();
    let name = GroupName::new(group).unwrap();
    let group = FleetGroup {
        instances: instances.iter().map(|address| address.parse().unwrap()).collect(),
        ..FleetGroup::default()
    };
    cluster.groups.insert(name.clone(), group);
    let text = format!("{pool}:\n  redis: true\n  servers:\n   - {}:1 shard1\n", instances[0]);
    let file = ProxyFile { name: "a.yml".to_owned(), pools: read_pools(text.as_bytes()).unwrap() };
    let known =
        ImportContext { primaries: [instances[0].parse().unwrap()].into(), cluster, ..ImportContext::default() };
    let config: PoolConfig = import(&[file], &known).fleet.pools[&PoolName::new(pool).unwrap()].clone();
    let mut known = known;
    known.cluster.pools.insert(PoolName::new(pool).unwrap(), config);
    known
}

#[test]
fn the_cluster_has_one_of_the_pools_already() {
    let mut known = cluster("shop", "shop-shard1", &[NORTH]);
    let south = [file("south/a.yml", "shop", SOUTH)];
    assert_eq!(pools(&import(&south, &known)), ["shop "], "an old address of a known group");
    known.info_replies = BTreeMap::from([master(SOUTH)]);
    let imported = import(&south, &known);
    assert_eq!(pools(&imported), [format!("shop_south {SOUTH}")], "{:?}", imported.notes);
    // Once the second one is there too, under any name, the same files change nothing.
    let second = cluster("outlet", "outlet-shard1", &[SOUTH]).cluster;
    known.cluster.groups.extend(second.groups);
    known.cluster.pools.extend(second.pools);
    known.primaries.insert(SOUTH.parse().unwrap());
    let imported = both(&known);
    assert!(imported.fleet.groups.is_empty());
    assert_eq!(imported.fleet.pools, known.cluster.pools, "{:?}", imported.notes);
}

#[test]
fn a_pool_of_replicas_is_for_reads_unless_another_file_has_their_primaries() {
    let files = [file("a.yml", "write", NORTH), file("a.yml", "read", SOUTH)];
    let by_info = asked([master(NORTH), replica(SOUTH, NORTH)]);
    let by_cluster = cluster("write", "orders-1", &[NORTH, SOUTH]);
    for known in [by_info.clone(), by_cluster] {
        let imported = import(&files, &known);
        let names: Vec<&str> = imported.fleet.pools.keys().map(PoolName::as_str).collect();
        assert_eq!(names, ["write"]);
        assert!(
            imported.notes[0].starts_with("a.yml:1: pool read was skipped: all its servers are currently replicas")
        );
    }
    let imported = both(&by_info);
    assert_eq!(pools(&imported), [format!("shop {NORTH} {SOUTH}")]);
    assert!(imported.notes[0].contains("its agent needs for-reads = [\"shop\"] in [pools]"), "{:?}", imported.notes);
}
