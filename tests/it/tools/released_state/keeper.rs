//! Keepers and the relay of joined pools, with real Redis instances that start from recorded snapshots.
//!
//! A restarted instance has an empty replication backlog, so earlier writes can only come from a keeper's directory.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cfgserver_model::Address;
use cfgserver_relay::{FillMode, RelayMark};
use cfgserver_state::keepers::KeeperAssignment;
use cfgserver_test_support::{Client, FAILOVER, Lab, Process, Redis, Value, cfgserver, wait_until};

use super::unpack;

const REGIONS: [&str; 2] = ["bj", "nj"];

fn local(port: u16) -> Address {
    format!("127.0.0.1:{port}").parse().unwrap()
}

fn restore(lab: &Lab, folder: &Path, name: &str, option: &str) -> Redis {
    let (dir, file) = (format!("dir {}", folder.display()), format!("dbfilename {name}.rdb"));
    Redis::start(lab, &["appendonly no", &dir, &file, option])
}

fn get(redis: &Redis, key: &str) -> String {
    redis.call(&["GET", key]).text().to_owned()
}

fn file_with_extension(folder: &Path, extension: &str) -> PathBuf {
    let mut paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.find(|path| path.extension().is_some_and(|own| own == extension)).unwrap()
}

/// The recorded assignment of a region's keeper, with the addresses of this test. The first instance is the primary.
fn assignment(folder: &Path, region: &str, instances: &[&Redis]) -> KeeperAssignment {
    let recorded = fs::read(folder.join(format!("{region}.json"))).unwrap();
    let mut assignment: KeeperAssignment = serde_json::from_slice(&recorded).unwrap();
    for group in assignment.groups.values_mut() {
        group.sources = vec![local(instances[0].port)];
        group.instances = instances.iter().map(|redis| local(redis.port)).collect();
    }
    for left in assignment.left.values_mut() {
        left.successor = None;
    }
    assignment
}

/// Starts a fake node that serves a fixed assignment, and returns its address. A real node would reconfigure the instances.
fn serve(lab: &Lab, assignment: &KeeperAssignment) -> String {
    let address = local(lab.port()).to_string();
    let listener = TcpListener::bind(&address).unwrap();
    let json = serde_json::to_string(assignment).unwrap();
    let groups = format!("${}\r\n{json}\r\n", json.len());
    std::thread::spawn(move || {
        for mut keeper in listener.incoming().map_while(Result::ok).map(Client::accepted) {
            while let Ok(request) = keeper.read() {
                let words: Vec<&str> = request.items().iter().map(Value::text).collect();
                let reply = match words.as_slice() {
                    ["CFG"] => "-ERR wrong number of arguments for 'cfg' command\r\n",
                    ["CFG", "KEEPER", "GROUPS", ..] => groups.as_str(),
                    _ => "+OK\r\n",
                };
                _ = keeper.send_bytes(reply.as_bytes());
            }
        }
    });
    address
}

fn start_keeper(lab: &Lab, dir: &Path, port: u16, assignment: &KeeperAssignment) -> Process {
    let log = dir.with_extension("log");
    lab.watch_log(&log);
    let mut command = cfgserver();
    command.args(["keeper", "--listen", &local(port).to_string()]);
    command.args(["--node", &serve(lab, assignment), "--dir"]).arg(dir);
    Process::start(&mut command, &log)
}

#[test]
fn a_keeper_continues_from_the_directory_of_0_4_0() {
    keeper_continues("keeper-0.4.0");
}

#[test]
fn a_keeper_continues_from_the_directory_of_0_5_0() {
    keeper_continues("keeper-0.5.0");
}

#[test]
fn a_keeper_continues_from_the_directory_of_0_6_0() {
    keeper_continues("keeper-0.6.0");
}

#[test]
fn a_keeper_continues_from_the_directory_of_0_7_0() {
    keeper_continues("keeper-0.7.0");
}

#[test]
fn a_keeper_continues_from_the_directory_of_0_8_0() {
    keeper_continues("keeper-0.8.0");
}

fn keeper_continues(archive: &str) {
    let Some(lab) = Lab::open() else { return };
    let folder = unpack(&lab, archive);
    let (dir, port) = (folder.join("bj"), lab.port());
    // An abandoned history expires by the timestamp in its name.
    fs::rename(file_with_extension(&dir, "left"), dir.join("stock.9999999999999.left")).unwrap();
    let lost_file = file_with_extension(&dir.join("lost.writes"), "resp");
    let lost = fs::read_to_string(&lost_file).unwrap();
    assert!(lost.ends_with("lost\r\n$5\r\nwrite\r\n"), "{lost}");
    fs::remove_file(&lost_file).unwrap();
    let primary = restore(&lab, &folder, "primary", "");
    let replica = restore(&lab, &folder, "replica", &format!("replicaof 127.0.0.1 {port}"));
    assert_eq!([get(&primary, "count"), get(&replica, "count")], ["101", "1"]);

    let _keeper = start_keeper(&lab, &dir, port, &assignment(&folder, "bj", &[&primary, &replica]));
    primary.call(&["INCR", "count"]);
    wait_until("the replica has the stored writes and the new one", FAILOVER, || get(&replica, "count") == "102");
    assert_eq!(primary.info("sync_full"), "0", "no full resync");
    wait_until("the abandoned history yields the same lost writes", FAILOVER, || {
        fs::read_to_string(&lost_file).is_ok_and(|found| found == lost)
    });
}

#[test]
fn a_new_keeper_deletes_what_a_released_one_has_kept_for_too_long() {
    for archive in ["keeper-0.4.0", "keeper-0.5.0", "keeper-0.6.0", "keeper-0.7.0", "keeper-0.8.0"] {
        let Some(lab) = Lab::open() else { return };
        let folder = unpack(&lab, archive);
        let segment = folder.join("bj/orders/00000000000000000001");
        let file = fs::File::open(&segment).unwrap();
        assert!(String::from_utf8_lossy(&fs::read(&segment).unwrap()).contains("INCR"));
        let unpacked_at = file.metadata().unwrap().modified().unwrap();
        file.set_modified(unpacked_at - Duration::from_secs(25 * 3_600)).unwrap();

        let empty = Redis::start(&lab, &[]);
        let _keeper = start_keeper(&lab, &folder.join("bj"), lab.port(), &assignment(&folder, "bj", &[&empty]));
        wait_until("the old writes are in no history", FAILOVER, || {
            let mut histories = fs::read_dir(folder.join("bj")).unwrap().map(|entry| entry.unwrap().path());
            !histories.any(|history| {
                let bytes = fs::read(history.join(segment.file_name().unwrap())).unwrap_or_default();
                String::from_utf8_lossy(&bytes).contains("INCR")
            })
        });
    }
}

fn marks([bj, nj]: &[Redis; 2]) -> [RelayMark; 2] {
    let texts = [get(bj, "cfgserver:from:carts-nj-s1"), get(nj, "cfgserver:from:carts-bj-s1")];
    texts.map(|text| RelayMark::parse(text.as_bytes()).expect(&text))
}

#[test]
fn joined_pools_continue_from_a_partition_under_0_4_0() {
    joined_pools_continue("joined-0.4.0");
}

#[test]
fn joined_pools_continue_from_a_partition_under_0_5_0() {
    joined_pools_continue("joined-0.5.0");
}

#[test]
fn joined_pools_continue_from_a_partition_under_0_6_0() {
    joined_pools_continue("joined-0.6.0");
}

#[test]
fn joined_pools_continue_from_a_partition_under_0_7_0() {
    joined_pools_continue("joined-0.7.0");
}

#[test]
fn joined_pools_continue_from_a_partition_under_0_8_0() {
    joined_pools_continue("joined-0.8.0");
}

fn joined_pools_continue(archive: &str) {
    let Some(lab) = Lab::open() else { return };
    let folder = unpack(&lab, archive);
    let primaries = REGIONS.map(|region| restore(&lab, &folder, region, ""));
    let both = |key: &str| primaries.each_ref().map(|primary| get(primary, key));
    assert_eq!(both("sum"), ["111", "1011"]);
    assert_eq!(both("newer-in-bj"), ["new", "old"]);
    assert_eq!(both("newer-in-nj"), ["old", "new"]);
    let recorded = marks(&primaries);

    let ports = REGIONS.map(|_| lab.port());
    let _keepers = [0, 1].map(|own| {
        let mut assignment = assignment(&folder, REGIONS[own], &[&primaries[own]]);
        for pair in assignment.pairs.values_mut() {
            for (at, side) in pair.sides.iter_mut().enumerate() {
                side.primary = local(primaries[at].port);
                side.process = serde_json::from_value(primaries[at].info("run_id").into()).unwrap();
                side.keepers = vec![local(ports[at])];
            }
        }
        start_keeper(&lab, &folder.join(REGIONS[own]), ports[own], &assignment)
    });
    wait_until("each stored increment is applied once", FAILOVER, || both("sum") == ["1111"; 2]);
    wait_until("the stored timestamps decide the conflicts", FAILOVER, || {
        both("newer-in-bj") == ["new"; 2] && both("newer-in-nj") == ["new"; 2]
    });
    for primary in &primaries {
        primary.call(&["INCRBY", "sum", "10000"]);
    }
    wait_until("new writes cross", FAILOVER, || both("sum") == ["21111"; 2]);

    for (before, after) in recorded.iter().zip(marks(&primaries)) {
        assert_eq!((after.epoch, after.term, after.is_decider), (before.epoch, before.term, before.is_decider));
        assert_eq!(
            (after.fill_generation, after.filling),
            (before.fill_generation, FillMode::No),
            "no new initial sync"
        );
    }
    let unsettled = primaries[1].call(&["SMEMBERS", "cfgserver:unsettled"]);
    assert!(unsettled.items().iter().any(|key| key.text() == "big"), "{unsettled}");
}
