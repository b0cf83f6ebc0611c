//! A table of fleets that are unusual and healthy. `status` says `OK` for all of them, on every node, also after a rolling restart.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::Duration;

use cfgserver_test_support::{Cluster, Group, Lab, Redis, SOON, holds_for, release, wait_until};

/// Longer than the nodes need to read every instance twice.
const CALM: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LOG_LINES: usize = 5;

const EMPTY_MODULE: &str = r#"int RedisModule_OnLoad(void **context) {
    void (*name)(void *, const char *, int, int);
    ((int (*)(const char *, void *))*context)("RedisModule_SetModuleAttribs", &name);
    name(context, "empty", 1, 1);
    return 0;
}"#;

/// Starts one instance for each text, which is added to its `redis.conf`. The first is the primary.
fn fleet(lab: &Lab, name: &str, files: &[&str]) -> Group {
    let mut group = Group::start_with(lab, name, 0, &[files[0]]);
    let source = source_of(&group.members[0]);
    group.members.extend(files[1..].iter().map(|lines| Redis::start(lab, &[&source, lines])));
    group
}

fn source_of(redis: &Redis) -> String {
    format!("replicaof 127.0.0.1 {}", redis.port)
}

fn with_module(lab: &Lab) -> Group {
    fs::write(lab.folder().join("empty.c"), EMPTY_MODULE).unwrap();
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-o", "empty.so", "empty.c"]).current_dir(lab.folder()).status();
    assert!(built.unwrap().success());
    let line = format!("loadmodule {}/empty.so", lab.folder().display());
    fleet(lab, "module", &[&line, &line])
}

fn write(redis: &Redis, keys: usize) {
    let script = "for key = 1, ARGV[1] do redis.call('SETRANGE', key, 20000, 'x') end return 'done'";
    assert_eq!(redis.call(&["EVAL", script, "0", &keys.to_string()]).text(), "done");
}

fn fleets(lab: &Lab) -> Vec<Group> {
    let exporter = |host: &str| format!("user shop on >shared ~* +@all\nuser exporter on >{host} +info +ping");
    let mut all = vec![
        fleet(lab, "burst", &["", ""]),
        fleet(lab, "read-only-file", &["", ""]),
        fleet(lab, "idle", &["", ""]),
        fleet(lab, "no-config", &["rename-command CONFIG \"\""; 2]),
        fleet(lab, "users", &[&exporter("one"), &exporter("two")]),
        fleet(
            lab,
            "more-rights",
            &["user shop on >shared ~* +@read +@write", "user shop on >shared ~* +@all -@dangerous"],
        ),
        fleet(lab, "priority-0", &["", "", "replica-priority 0\nmaxclients 50\ndatabases 1\nmin-replicas-to-write 5"]),
        fleet(lab, "large-backup", &["maxmemory 50mb", "maxmemory 50mb", "maxmemory 1gb\nappendonly yes"]),
        fleet(lab, "nat", &["", "bind 127.0.0.1 127.0.0.2\nreplica-announce-ip 127.0.0.2"]),
        with_module(lab),
    ];
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        all.push(fleet(lab, "ipv6", &["", "bind 127.0.0.1 ::1\nreplica-announce-ip ::1"]));
    }
    let cache = fleet(lab, "full-cache", &["maxmemory 6mb\nmaxmemory-policy allkeys-lru"; 2]);
    write(&cache.members[0], 500);
    let mut chain = fleet(lab, "chain", &["", ""]);
    chain.members.push(Redis::start(lab, &[&source_of(&chain.members[1])]));
    all.extend([cache, chain]);
    if let Some(newer) = release("8") {
        let mut mixed = fleet(lab, "mixed-releases", &["", ""]);
        mixed.members.push(Redis::start_program(lab, &newer, &[&source_of(&mixed.members[0])]));
        all.push(mixed);
    }
    if let Some(older) = release("6.2") {
        // Each release lists these users in its own way.
        let users =
            "user shop on >shared ~* &* +@read +@write +@fast -@dangerous\nuser exporter on >shared +info +ping";
        let primary = Redis::start_program(lab, &older, &[users]);
        let replica = Redis::start(lab, &[&source_of(&primary), users]);
        all.push(Group { name: "upgraded".to_owned(), members: vec![primary, replica] });
    }
    all
}

fn is_ok_everywhere(cluster: &Cluster) -> bool {
    thread::sleep(POLL_INTERVAL);
    let mut is_ok = true;
    for node in &cluster.nodes {
        let (code, text) = node.run(&["status"]);
        for problem in text.lines().filter(|line| line.starts_with('!')) {
            eprintln!("node {}: {problem}", node.port);
        }
        is_ok &= code == 0;
    }
    is_ok
}

/// Prints what tells a stalled instance or machine from a fault of a node's probe.
fn show_instances(groups: &[Group]) {
    for resource in ["cpu", "memory", "io"] {
        let pressure = fs::read_to_string(format!("/proc/pressure/{resource}")).unwrap_or_default();
        eprintln!("---- pressure on {resource}\n{pressure}");
    }
    for group in groups {
        for redis in &group.members {
            let slow = redis.try_call(&["SLOWLOG", "GET", "2"]);
            eprintln!("---- {} of {}, slow commands: {slow:?}", redis.port, group.name);
            let log = fs::read_to_string(redis.folder().join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
    }
}

#[test]
fn unusual_healthy_fleets_are_ok_on_every_node() {
    let Some(lab) = Lab::open() else { return };
    let cluster = Cluster::start(&lab, 3);
    let mut groups = fleets(&lab);
    // Not even root can rewrite a file that has become a directory.
    let file = groups[1].members[1].folder().join("redis.conf");
    fs::rename(&file, file.with_extension("kept")).unwrap();
    fs::create_dir(&file).unwrap();
    for group in &groups {
        let (code, text) =
            cluster.nodes[0].run(&["group", "add", &group.name, &group.members[0].address().to_string()]);
        assert_eq!(code, 0, "{text}");
    }
    wait_until("all fleets are OK", 2 * SOON, || is_ok_everywhere(&cluster));
    assert!(groups[0].members[1].call(&["CLIENT", "PAUSE", "2000", "WRITE"]).is_ok());
    write(&groups[0].members[0], 500);
    holds_for("all fleets stay OK", CALM, || {
        let is_ok = is_ok_everywhere(&cluster);
        if !is_ok {
            show_instances(&groups);
        }
        is_ok
    });

    fs::remove_dir(&file).unwrap();
    fs::rename(file.with_extension("kept"), &file).unwrap();
    for index in (0..3).rev() {
        for redis in groups.iter_mut().filter_map(|group| group.members.get_mut(index)) {
            redis.shut_down(&["SAVE"]);
            redis.restart();
        }
        wait_until("all fleets are OK after a restart", 2 * SOON, || {
            let is_linked = |redis: &Redis| redis.info("role") == "master" || redis.info("master_link_status") == "up";
            groups.iter().flat_map(|group| &group.members).all(is_linked) && is_ok_everywhere(&cluster)
        });
    }
}
