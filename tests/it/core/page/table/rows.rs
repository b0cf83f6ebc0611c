//! The incidents, and the ordinary events that look like them.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use cfgserver_test_support::{Group, Lab, Redis, SOON, release, wait_until};

use super::scene::{GROUP, PASSWORD, Scene, forward_from_afar};

pub(super) struct Incident {
    pub(super) name: &'static str,
    /// `None` if a release of Redis is missing here.
    pub(super) start: fn(&Lab) -> Option<Scene<'_>>,
    pub(super) accident: fn(&mut Scene<'_>),
    /// The kind in JSON, metrics and alerts.
    pub(super) kind: &'static str,
    /// The cause and the remedy, on the first screen of `status`.
    pub(super) words: &'static [&'static str],
    pub(super) on_page: &'static str,
    pub(super) remedy: fn(&mut Scene<'_>),
}

#[track_caller]
fn set(redis: &Redis, name: &str, value: &str) {
    let reply = redis.call(&["CONFIG", "SET", name, value]);
    assert!(reply.is_ok(), "{reply}");
}

#[track_caller]
fn set_as_admin(scene: &mut Scene<'_>, name: &str, value: &str) {
    let reply = scene.admin.as_mut().unwrap().call(&["CONFIG", "SET", name, value]);
    assert!(reply.is_ok(), "{reply}");
}

fn add_keys(redis: &Redis, count: u32) {
    let script = "for i = 1, ARGV[1] do redis.call('SET', i, redis.sha1hex(i)) end";
    assert!(!redis.call(&["EVAL", script, "0", &count.to_string()]).is_error());
}

/// Gives the group 8 MiB of data, and a `maxmemory` that is a little higher.
fn fill_to_92_percent(scene: &mut Scene<'_>, policy: &str) {
    scene.primary().fill(8);
    let [used, uncounted] =
        ["used_memory", "mem_not_counted_for_evict"].map(|name| scene.primary().info(name).parse::<u64>().unwrap());
    for redis in &scene.group.members {
        set(redis, "maxmemory-policy", policy);
        set(redis, "maxmemory", &((used - uncounted) * 100 / 92).to_string());
    }
}

fn fail_over(scene: &Scene<'_>) {
    let plan = scene.must(&["failover", GROUP, "--dry-run"]);
    assert!(plan.contains("has not replied") && plan.contains("may be lost"), "{plan}");
    scene.must(&["failover", GROUP, "--yes"]);
}

/// The `dir` of the replica that loses its disk.
fn disk(lab: &Lab) -> PathBuf {
    lab.folder().join("disk")
}

/// Adds a replica as the second member.
fn with_replica(mut group: Group, replica: Redis) -> Group {
    wait_until("the replica is in sync", SOON, || replica.follows(group.members[0].port));
    group.members.insert(1, replica);
    group
}

fn replicaof(primary: &Redis) -> String {
    format!("replicaof 127.0.0.1 {}", primary.port)
}

pub(super) const INCIDENTS: &[Incident] = &[
    Incident {
        name: "dead primary",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| scene.primary().kill(),
        kind: "primary-silent",
        words: &["has not replied", "connection refused", "cfgserver failover"],
        on_page: "The primary of orders is not replying",
        remedy: |scene| {
            fail_over(scene);
            scene.primary().restart();
        },
    },
    Incident {
        name: "hung primary",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| scene.primary().freeze(),
        kind: "primary-silent",
        words: &["has not replied", "cfgserver failover"],
        on_page: "The primary of orders is not replying",
        remedy: |scene| {
            fail_over(scene);
            scene.primary().thaw();
        },
    },
    Incident {
        name: "loading primary",
        start: |lab| {
            let options = ["enable-debug-command yes", "loading-process-events-interval-bytes 1024"];
            Some(Scene::start(lab, 1, &options))
        },
        accident: |scene| {
            add_keys(scene.primary(), 8_000);
            set(scene.primary(), "key-load-delay", "20000");
            let mut client = TcpStream::connect(scene.primary().address()).unwrap();
            client.write_all(b"DEBUG RELOAD\r\n").unwrap();
        },
        kind: "primary-loading",
        words: &["is loading its data", "Wait for it"],
        on_page: "is loading its data",
        remedy: |scene| set(scene.primary(), "key-load-delay", "0"),
    },
    Incident {
        name: "replica with a wrong masterauth",
        start: |lab| Some(Scene::with_password(lab)),
        accident: |scene| {
            set(scene.replica(), "masterauth", "outdated");
            scene.replica().call(&["CLIENT", "KILL", "TYPE", "master"]);
        },
        kind: "cannot-rejoin",
        words: &["wrong or outdated", "masterauth PASSWORD"],
        on_page: "masterauth PASSWORD",
        remedy: |scene| set(scene.replica(), "masterauth", PASSWORD),
    },
    Incident {
        name: "primary without masterauth",
        start: |lab| Some(Scene::with_password(lab)),
        accident: |scene| set(scene.primary(), "masterauth", ""),
        kind: "cannot-rejoin",
        words: &["it has no masterauth", "masterauth PASSWORD"],
        on_page: "it has no masterauth",
        remedy: |scene| {
            let plan = scene.must(&["switchover", GROUP, "--dry-run"]);
            assert!(plan.contains("Warning:") && plan.contains("no masterauth"), "{plan}");
            set(scene.primary(), "masterauth", PASSWORD);
        },
    },
    Incident {
        name: "replica that cannot store its data",
        start: |lab| {
            let group = Group::start(lab, GROUP, 1);
            fs::create_dir(disk(lab)).unwrap();
            let dir = format!("dir {}", disk(lab).display());
            let replica = Redis::start(lab, &["appendonly no", &dir, &replicaof(&group.members[0])]);
            Some(Scene::of(lab, with_replica(group, replica), &[]))
        },
        accident: |scene| {
            set(scene.primary(), "repl-diskless-sync-delay", "5");
            scene.replica().kill();
            fs::remove_file(disk(scene.lab).join("dump.rdb")).unwrap();
            scene.replica().restart();
            // Root may write everywhere, but not to a folder that is gone.
            fs::remove_dir_all(disk(scene.lab)).unwrap();
        },
        kind: "replica-stuck",
        words: &["cannot store the data", "its disk is not full"],
        on_page: "cannot store the data",
        remedy: |scene| {
            fs::create_dir(disk(scene.lab)).unwrap();
            scene.replica().kill();
            scene.replica().restart();
        },
    },
    Incident {
        name: "output buffer too small",
        start: |lab| {
            let options = ["appendonly no", "repl-backlog-size 16kb", "client-output-buffer-limit replica 128kb 0 0"];
            Some(Scene::start(lab, 1, &options))
        },
        accident: |scene| {
            add_keys(scene.primary(), 20);
            set(scene.primary(), "rdb-key-save-delay", "200000");
            scene.start_writing(0, 10_000);
            scene.replica().kill();
            scene.replica().restart_empty();
        },
        kind: "replica-stuck",
        words: &["overflow an output buffer of 128 KiB", "client-output-buffer-limit replica"],
        on_page: "client-output-buffer-limit replica",
        remedy: |scene| set(scene.primary(), "client-output-buffer-limit", "replica 256mb 0 0"),
    },
    Incident {
        name: "newer RDB format",
        start: |lab| {
            let newer = release("8")?;
            let primary = Redis::start_program(lab, &newer, &[]);
            let start = || Redis::start_program(lab, &newer, &[&replicaof(&primary)]);
            let replicas = [start(), start()];
            let group = Group { name: GROUP.to_owned(), members: vec![primary] };
            Some(Scene::of(lab, replicas.into_iter().fold(group, with_replica), &[]))
        },
        accident: |scene| {
            // Transfers of three seconds, with Redis's default pause between them, so that INFO shows each.
            add_keys(scene.primary(), 15);
            set(scene.primary(), "rdb-key-save-delay", "200000");
            set(scene.primary(), "repl-diskless-sync-delay", "5");
            scene.replica().upgrade(Path::new("redis-server"));
        },
        kind: "replica-stuck",
        words: &["cannot load the data of", "upgrade"],
        on_page: "cannot load the data of",
        remedy: |scene| scene.replica().upgrade(&release("8").unwrap()),
    },
    Incident {
        name: "client that missed the switch",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| {
            scene.start_writing(0, 1);
            scene.must(&["switchover", GROUP]);
        },
        kind: "writes-to-replica",
        words: &["READONLY", "restart it"],
        on_page: "READONLY",
        remedy: |scene| scene.stop_writing(),
    },
    Incident {
        name: "changed password",
        start: |lab| Some(Scene::with_password(lab)),
        accident: |scene| {
            scene.admin = scene.replica().client().ok();
            set_as_admin(scene, "requirepass", "another");
        },
        kind: "refuses-nodes",
        words: &["rejects the nodes' password", "requirepass"],
        on_page: "rejects the nodes' password",
        remedy: |scene| set_as_admin(scene, "requirepass", PASSWORD),
    },
    Incident {
        name: "protected mode",
        start: |lab| {
            let (group, port) = (Group::start(lab, GROUP, 1), lab.port());
            let announced = format!("replica-announce-port {port}");
            let replica = Redis::start(lab, &["protected-mode no", &announced, &replicaof(&group.members[0])]);
            forward_from_afar(port, replica.address());
            Some(Scene::of(lab, with_replica(group, replica), &[]))
        },
        accident: |scene| set(scene.replica(), "protected-mode", "yes"),
        kind: "refuses-nodes",
        words: &["DENIED", "protected-mode no"],
        on_page: "protected-mode no",
        remedy: |scene| set(scene.replica(), "protected-mode", "no"),
    },
    Incident {
        name: "nearly full without eviction",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| fill_to_92_percent(scene, "noeviction"),
        kind: "nearly-full",
        words: &["will refuse writes", "Raise maxmemory"],
        on_page: "will refuse writes",
        remedy: |scene| scene.group.members.iter().for_each(|redis| set(redis, "maxmemory", "1gb")),
    },
    Incident {
        name: "maxclients",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| {
            scene.admin = scene.primary().client().ok();
            set_as_admin(scene, "maxclients", "1");
            scene.primary().try_call(&["PING"]);
        },
        kind: "refuses-writes",
        words: &["new connections are refused", "raise maxclients"],
        on_page: "raise maxclients",
        remedy: |scene| set_as_admin(scene, "maxclients", "1000"),
    },
    Incident {
        name: "switchover to a replica that cannot save its role",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| {
            // Redis cannot replace a directory with its new file.
            let file = scene.replica().folder().join("redis.conf");
            fs::rename(&file, file.with_extension("kept")).unwrap();
            fs::create_dir(file).unwrap();
            scene.must(&["switchover", GROUP]);
        },
        kind: "unsaved-role",
        words: &["cannot rewrite its configuration file", "--check-rewrite orders"],
        on_page: "cannot rewrite its configuration file",
        remedy: |scene| {
            let file = scene.replica().folder().join("redis.conf");
            fs::remove_dir(&file).unwrap();
            fs::rename(file.with_extension("kept"), file).unwrap();
            let address = scene.replica().address().to_string();
            scene.must(&["group", "add", "--check-rewrite", GROUP, &address]);
        },
    },
    Incident {
        name: "requirepass behind an open default user",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| {
            let mut client = scene.replica().client().unwrap();
            assert!(client.call(&["CONFIG", "SET", "requirepass", "unused"]).is_ok());
            assert!(client.call(&["ACL", "SETUSER", "default", "nopass"]).is_ok());
        },
        kind: "password-ignored",
        words: &["requirepass that is not in force", "user default"],
        on_page: "requirepass that is not in force",
        remedy: |scene| set(scene.replica(), "requirepass", ""),
    },
    Incident {
        name: "minimum that no failover leaves",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| set(scene.replica(), "min-replicas-to-write", "1"),
        kind: "would-refuse-writes",
        words: &["min-replicas-to-write 1", "NOREPLICAS"],
        on_page: "NOREPLICAS",
        remedy: |scene| set(scene.replica(), "min-replicas-to-write", "0"),
    },
    Incident {
        name: "observed without a Sentinel",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| _ = scene.must(&["group", "set", GROUP, "mode=observe"]),
        kind: "unmanaged",
        words: &["no Sentinel monitors it", "mode=manage"],
        on_page: "no Sentinel monitors it",
        remedy: |scene| _ = scene.must(&["group", "pause", GROUP]),
    },
    Incident {
        name: "replica whose offset stands still",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| {
            assert!(scene.replica().call(&["CLIENT", "PAUSE", "600000", "WRITE"]).is_ok());
            scene.start_writing(0, 1);
        },
        kind: "replica-stuck",
        words: &["its offset has stood still"],
        on_page: "its offset has stood still",
        remedy: |scene| assert!(scene.replica().call(&["CLIENT", "UNPAUSE"]).is_ok()),
    },
    Incident {
        name: "replica with too little memory",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| set(scene.replica(), "maxmemory", "500kb"),
        kind: "would-refuse-writes",
        words: &["would refuse writes after a failover", "Raise its maxmemory"],
        on_page: "Raise its maxmemory",
        remedy: |scene| set(scene.replica(), "maxmemory", "0"),
    },
    Incident {
        name: "user that lacks keys on the replica",
        start: |lab| Some(Scene::start(lab, 1, &["user shop on >secret ~* +@all"])),
        accident: |scene| _ = scene.replica().call(&["ACL", "SETUSER", "shop", "resetkeys", "~cart:*"]),
        kind: "missing-users",
        words: &["fewer rights than the primary to shop", "ACL SETUSER"],
        on_page: "fewer rights than the primary",
        remedy: |scene| _ = scene.replica().call(&["ACL", "SETUSER", "shop", "allkeys"]),
    },
    Incident {
        name: "user on the primary only",
        start: |lab| Some(Scene::start(lab, 1, &[])),
        accident: |scene| _ = scene.primary().call(&["ACL", "SETUSER", "shop", "on", ">secret"]),
        kind: "missing-users",
        words: &["could not log in after a failover", "shop", "set them on every instance"],
        on_page: "could not log in after a failover",
        remedy: |scene| _ = scene.replica().call(&["ACL", "SETUSER", "shop", "on", ">secret"]),
    },
];

type OrdinaryEvent = (&'static str, fn(&mut Scene<'_>));

pub(super) const ORDINARY: &[OrdinaryEvent] = &[
    ("resync of forty seconds", |scene| {
        add_keys(scene.primary(), 40);
        set(scene.primary(), "rdb-key-save-delay", "1000000");
        scene.replica().kill();
        scene.replica().restart_empty();
    }),
    ("resync that waits for another snapshot", |scene| {
        add_keys(scene.primary(), 35);
        set(scene.primary(), "rdb-key-save-delay", "1000000");
        scene.primary().call(&["BGSAVE"]);
        set(scene.primary(), "rdb-key-save-delay", "0");
        scene.replica().kill();
        scene.replica().restart_empty();
    }),
    ("cache that is nearly full", |scene| fill_to_92_percent(scene, "allkeys-lru")),
    ("restart of a replica", |scene| {
        scene.replica().kill();
        scene.replica().restart();
    }),
    ("switchover with a client that follows late", |scene| {
        scene.start_writing(0, 1);
        scene.must(&["switchover", GROUP]);
        thread::sleep(Duration::from_secs(3));
        scene.stop_writing();
    }),
];
