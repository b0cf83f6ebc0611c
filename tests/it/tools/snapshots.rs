//! `cfgserver snapshot` against real instances.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use cfgserver_test_support::certificates::Authority;
use cfgserver_test_support::{
    Group, Lab, Node, Process, Redis, SOON, cfgserver, program, release, shown, skip, wait_until,
};
use serde_json::Value;

const UNCHANGED: &str = "No snapshot was saved, and earlier ones are unchanged.";
const PARTIAL: &str = ".cfgserver-snapshot.partial";

/// A node, and the folder for its snapshots.
struct Scene {
    node: Node,
    output: PathBuf,
    lab: Lab,
}

impl Scene {
    fn open() -> Option<Self> {
        let lab = Lab::open()?;
        Some(Self { node: Node::alone(&lab), output: lab.folder().join("snapshots"), lab })
    }

    fn monitor(&self, group: &Group, options: &[&str]) {
        let port = group.members[0].port.to_string();
        let reply = self.node.call(&[&["CFG", "MONITOR", &group.name, "127.0.0.1", &port, "1"], options].concat());
        assert!(reply.is_ok(), "{reply}");
        self.node.wait_in_sync(&group.name, group.members.len() - 1);
    }

    fn group(&self, name: &str, replicas: usize) -> Group {
        let group = Group::start_with(&self.lab, name, replicas, &["appendonly no"]);
        self.monitor(&group, &[]);
        group
    }

    /// Adds the pool `p`, with the groups `p-a` and `p-b`.
    fn pool(&self) -> [Group; 2] {
        let groups = ["p-a", "p-b"].map(|name| self.group(name, 1));
        self.node.apply_fleet(&pool_file(&groups, "fnv1a_64"));
        groups
    }

    fn command(&self, name: &str, options: &[&str]) -> Command {
        let mut command = cfgserver();
        command
            .args(["snapshot", name, "--node", &self.node.address().to_string(), "--output"])
            .arg(&self.output)
            .args(options);
        command
    }

    /// Takes a snapshot. Returns its report and its warnings.
    #[track_caller]
    fn save(&self, name: &str, options: &[&str]) -> (Value, String) {
        let output = self.command(name, options).arg("--json").output().unwrap();
        assert!(output.status.success(), "{}", shown(&output).1);
        (serde_json::from_slice(&output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    #[track_caller]
    fn refusal(&self, name: &str, options: &[&str]) -> String {
        let (code, said) = shown(&self.command(name, options).output().unwrap());
        assert_eq!(code, 1, "{said}");
        said
    }

    /// Starts a snapshot that prints into the file `log`.
    fn begin(&self, name: &str, log: &str) -> Process {
        Process::start(&mut self.command(name, &["--keep", "1"]), &self.lab.folder().join(log))
    }

    fn log(&self, log: &str) -> String {
        fs::read_to_string(self.lab.folder().join(log)).unwrap()
    }

    /// Waits for a snapshot to fail, and returns what it has printed.
    #[track_caller]
    fn await_failure(&self, command: Process, log: &str) -> String {
        let status = command.wait("the snapshot ends", SOON);
        let said = self.log(log);
        assert!(status.code() == Some(1) && said.contains(UNCHANGED), "{status}: {said}");
        said
    }

    fn await_data(&self, file: &str) {
        let path = self.output.join(PARTIAL).join(file);
        wait_until("data arrives", SOON, || fs::metadata(&path).is_ok_and(|file| file.len() > 0));
    }

    fn entries(&self) -> Vec<PathBuf> {
        let mut entries: Vec<PathBuf> =
            fs::read_dir(&self.output).unwrap().map(|entry| entry.unwrap().path()).collect();
        entries.sort();
        entries
    }

    /// Checks that a new instance that loads the first file of a snapshot has the keys of `original`.
    #[track_caller]
    fn assert_restores(&self, report: &Value, program: &Path, original: &Redis) {
        let mut copy = Redis::start_program(&self.lab, program, &["appendonly no"]);
        copy.kill();
        fs::copy(first_file(report), copy.folder().join("dump.rdb")).unwrap();
        copy.restart();
        for request in [&["DBSIZE"][..], &["GET", "born"], &["HGETALL", "hash"]] {
            assert_eq!(copy.call(request), original.call(request));
        }
    }
}

fn pool_file(groups: &[Group; 2], hash: &str) -> String {
    let server = |group: &Group| {
        let instances: Vec<String> = group.members.iter().map(|member| member.address().to_string()).collect();
        format!("{{ name = \"{}\", instances = {instances:?} }}", group.name.trim_start_matches("p-"))
    };
    format!("[pools.p]\nhash = \"{hash}\"\nservers = [{}, {}]\n", server(&groups[0]), server(&groups[1]))
}

fn folder(report: &Value) -> PathBuf {
    report["folder"].as_str().unwrap().into()
}

fn first_file(report: &Value) -> PathBuf {
    folder(report).join(report["groups"][0]["file"].as_str().unwrap())
}

fn set(redis: &Redis, name: &str, value: &str) {
    assert!(redis.call(&["CONFIG", "SET", name, value]).is_ok(), "{name}");
}

/// Makes the transfers of a group's first replica take half a minute.
fn slow_down(group: &Group) {
    group.members[0].fill(8);
    set(&group.members[1], "rdbcompression", "no");
    set(&group.members[1], "rdb-key-save-delay", "15000");
}

/// Makes a transfer wait until [`release_transfer`].
fn hold_transfer(redis: &Redis) {
    set(redis, "repl-diskless-sync-delay", "600");
}

fn release_transfer(redis: &Redis) {
    set(redis, "repl-diskless-sync-delay", "0");
}

fn is_asked(redis: &Redis) -> bool {
    redis.info("slave0").contains("port=0,")
}

#[test]
fn every_release_is_saved_from_its_replica_with_and_without_its_disk() {
    let Some(scene) = Scene::open() else { return };
    let others = ["6.2", "8", "valkey-8", "valkey-9"].into_iter().filter_map(release);
    for (number, program) in others.chain(["redis-server".into()]).enumerate() {
        let primary = Redis::start_program(&scene.lab, &program, &["appendonly no"]);
        let source = format!("replicaof 127.0.0.1 {}", primary.port);
        let replica = Redis::start_program(&scene.lab, &program, &["appendonly no", &source]);
        wait_until("the replica is in sync", SOON, || replica.follows(primary.port));
        primary.call(&["SET", "born", "here"]);
        primary.call(&["HSET", "hash", "field", "value"]);
        // Only the newest RDB formats hold this. Older releases refuse the command.
        primary.call(&["HEXPIRE", "hash", "3600", "FIELDS", "1", "field"]);
        let group = Group { name: format!("g{number}"), members: vec![primary, replica] };
        scene.monitor(&group, &[]);
        let [primary, replica] = &group.members[..] else { unreachable!() };
        for is_diskless in ["yes", "no"] {
            set(replica, "repl-diskless-sync", is_diskless);
            let (report, warnings) = scene.save(&group.name, &[]);
            let saved = &report["groups"][0];
            assert!(saved["source"] == replica.address().to_string() && saved["keys"] == 2, "{report}");
            assert!(saved["crc64"].is_string() && warnings.is_empty(), "{report} {warnings}");
            scene.assert_restores(&report, &program, primary);
        }
        assert_eq!(primary.info("sync_full"), "1", "{}", program.display());
    }
}

#[test]
fn a_snapshot_is_private_whatever_its_group_is_called_and_needs_credentials() {
    let Some(scene) = Scene::open() else { return };
    let group = Group::start(&scene.lab, "../a/.b", 1);
    group.members.iter().for_each(|member| member.set_password("redis-secret"));
    scene.monitor(&group, &["auth-pass", "redis-secret"]);
    let (report, _) = scene.save(&group.name, &[]);
    assert_eq!(scene.entries(), [folder(&report)]);
    let manifest = folder(&report).join("snapshot.json");
    for (path, mode) in
        [(&scene.output, 0o700), (&folder(&report), 0o700), (&first_file(&report), 0o600), (&manifest, 0o600)]
    {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, mode, "{}", path.display());
    }
    assert!(!fs::read_to_string(manifest).unwrap().contains("redis-secret"));
    assert!(scene.refusal("other", &[]).contains("there is no group or pool other"));

    let password = scene.lab.secret("password", "a-password-of-the-watcher");
    let (code, said) =
        scene.node.run(&["user", "add", "watcher", "--role", "monitoring", "--password-file", &password]);
    assert_eq!(code, 0, "{said}");
    let said = scene.refusal(&group.name, &["--node-user", "watcher", "--node-password-file", &password]);
    assert!(said.contains("cfg|backup") && !said.contains("redis-secret"), "{said}");
}

#[test]
fn a_file_as_output_and_a_count_of_zero_are_refused_by_their_cause() {
    let Some(scene) = Scene::open() else { return };
    let _group = scene.group("g", 0);
    fs::write(&scene.output, "").unwrap();
    assert!(scene.refusal("g", &[]).contains("is not a folder"));
    let (code, said) = shown(&scene.command("g", &["--keep", "0"]).output().unwrap());
    assert!(code == 64 && said.contains("1 or more"), "{said}");
}

#[test]
fn a_group_with_tls_needs_certificates() {
    let Some(lab) = Lab::open() else { return };
    let authority = Authority::new();
    let (certificate, key) = authority.issue("everybody");
    let [ca, certificate, key] = [authority.ca(), certificate, key].map(|path| path.display().to_string());
    let port = lab.port();
    let settings = format!("tls-port {port}\ntls-ca-cert-file {ca}\ntls-cert-file {certificate}\ntls-key-file {key}");
    let redis = Redis::start(&lab, &[&settings]);
    redis.call(&["SET", "born", "here"]);
    let files = ["--tls-ca-cert-file", &ca, "--tls-cert-file", &certificate, "--tls-key-file", &key];
    let mut node = Node::alone(&lab);
    node.kill();
    node.add_words(&files);
    node.start();
    node.wait_ready();
    let scene = Scene { node, output: lab.folder().join("snapshots"), lab };
    assert!(scene.node.call(&["CFG", "MONITOR", "g", "127.0.0.1", &port.to_string(), "1", "tls", "yes"]).is_ok());

    assert!(scene.refusal("g", &[]).contains("--tls-ca-cert-file"));
    let (report, _) = scene.save("g", &files);
    scene.assert_restores(&report, Path::new("redis-server"), &redis);
}

#[test]
fn the_primary_is_the_source_only_without_a_replica_that_has_its_data() {
    let Some(scene) = Scene::open() else { return };
    let mut group = Group::start_with(&scene.lab, "g", 2, &["rdbchecksum no", "replica-read-only no"]);
    scene.monitor(&group, &[]);
    group.members[1..].sort_by_key(|member| member.port);
    let source = |report: &Value| report["groups"][0]["source"].as_str().unwrap().to_owned();

    assert_eq!(source(&scene.save("g", &[]).0), group.members[1].address().to_string());
    group.members[1].call(&["DEL", "born"]);
    assert_eq!(source(&scene.save("g", &[]).0), group.members[2].address().to_string());

    // The link stays up, but the replica applies no writes.
    group.members[2].call(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    group.members[0].call(&["SET", "later", "1"]);
    let (report, warnings) = scene.save("g", &[]);
    assert!(report["groups"][0]["from-primary"] == true && report["groups"][0]["crc64"].is_null(), "{report}");
    for part in ["has no replica in sync", "fewer keys", "has not caught up", "rdbchecksum no"] {
        assert!(warnings.contains(part), "{warnings}");
    }
    scene.assert_restores(&report, Path::new("redis-server"), &group.members[0]);
}

#[test]
fn keep_deletes_only_whole_snapshots_of_its_name_and_never_the_last_before_a_flush() {
    let Some(scene) = Scene::open() else { return };
    let group = scene.group("g", 0);
    let _other = scene.group("g-2", 0);
    let of_other = folder(&scene.save("g-2", &[]).0);
    let [annotated, truncated, renamed, old] = [(); 4].map(|()| scene.save("g", &[]).0);
    assert_eq!(scene.entries().len(), 5, "nothing is deleted by default");
    fs::write(folder(&annotated).join("note"), "").unwrap();
    fs::write(first_file(&truncated), "").unwrap();
    fs::rename(folder(&renamed), scene.output.join("for-good")).unwrap();

    let (good, _) = scene.save("g", &["--keep", "1"]);
    assert_eq!(good["deleted"], Value::from(vec![old["folder"].clone()]));
    group.members[0].call(&["FLUSHALL"]);
    scene.save("g", &["--keep", "1"]);
    let (last, warnings) = scene.save("g", &["--keep", "1"]);
    assert!(warnings.contains("is not deleted: it has 1 key of g"), "{warnings}");
    let mut left = [&annotated, &truncated, &good, &last].map(folder).to_vec();
    left.extend([of_other, scene.output.join("for-good")]);
    left.sort();
    assert_eq!(scene.entries(), left);
}

#[test]
fn the_last_snapshot_before_a_flush_stays_although_other_keys_have_filled_the_group() {
    let Some(scene) = Scene::open() else { return };
    let group = scene.group("g", 0);
    let (good, _) = scene.save("g", &["--keep", "1"]);
    group.members[0].call(&["FLUSHALL"]);
    group.members[0].call(&["MSET", "other", "1", "keys", "2"]);
    scene.save("g", &["--keep", "1"]);
    let (last, warnings) = scene.save("g", &["--keep", "1"]);
    assert!(warnings.contains("is not deleted: g may have had a FLUSHALL after it"), "{warnings}");
    assert_eq!(scene.entries(), [folder(&good), folder(&last)]);
}

#[test]
fn an_interrupted_snapshot_leaves_only_the_earlier_ones() {
    let Some(scene) = Scene::open() else { return };
    let mut group = scene.group("g", 1);
    let (earlier, _) = scene.save("g", &[]);
    let content = fs::read(first_file(&earlier)).unwrap();
    slow_down(&group);

    let killed = scene.begin("g", "killed");
    scene.await_data("g.rdb");
    killed.kill();
    assert!(scene.output.join(PARTIAL).exists());
    wait_until("the fork has ended", SOON, || group.members[1].info("rdb_bgsave_in_progress") == "0");

    let interrupted = scene.begin("g", "interrupted");
    wait_until("the replica is asked", SOON, || is_asked(&group.members[1]));
    scene.await_data("g.rdb");
    interrupted.signal("INT");
    assert!(scene.await_failure(interrupted, "interrupted").contains("interrupted by SIGINT"));
    assert_eq!(scene.entries(), [folder(&earlier)]);

    let bereft = scene.begin("g", "bereft");
    scene.await_data("g.rdb");
    group.members[1].kill();
    let said = scene.await_failure(bereft, "bereft");
    assert!(said.contains(&format!("group g: the transfer from {}", group.members[1].address())), "{said}");
    assert_eq!(scene.entries(), [folder(&earlier)]);
    assert_eq!(fs::read(first_file(&earlier)).unwrap(), content);
}

#[test]
fn a_full_disk_leaves_the_earlier_snapshots() {
    let Some(scene) = Scene::open() else { return };
    let in_namespace = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]).arg(&scene.output);
        command.args([program(), scene.node.address().to_string()]).output()
    };
    fs::create_dir(&scene.output).unwrap();
    let mount = r#"mount -t tmpfs -o size=12m tmpfs "$1""#;
    if !in_namespace(mount).is_ok_and(|output| output.status.success()) {
        return skip("a tmpfs cannot be mounted");
    }
    let group = scene.group("g", 0);
    group.members[0].fill(8);
    let snapshot = r#""$2" snapshot g --node "$3" --output "$1" --keep 1"#;
    let script = format!(
        r#"{mount} && {snapshot} && ! {snapshot} && redis-check-rdb "$1"/*/g.rdb && echo "left: $(ls -A "$1" | wc -l)""#
    );
    let (code, said) = shown(&in_namespace(&script).unwrap());
    assert_eq!(code, 0, "{said}");
    for part in ["cannot write g.rdb: the disk is nearly full", UNCHANGED, "left: 1\n"] {
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn a_source_that_loses_its_link_before_the_fork_gives_no_snapshot() {
    let Some(scene) = Scene::open() else { return };
    let group = scene.group("g", 1);
    let replica = &group.members[1];
    hold_transfer(replica);
    let command = scene.begin("g", "log");
    wait_until("the replica is asked", SOON, || is_asked(replica));
    set(replica, "masterauth", "wrong");
    set(replica, "masteruser", "nobody");
    replica.call(&["CLIENT", "KILL", "TYPE", "master"]);
    release_transfer(replica);
    assert!(scene.await_failure(command, "log").contains("lost the link"));
    assert_eq!(scene.entries(), Vec::<PathBuf>::new());
}

#[test]
fn the_instances_of_a_host_and_two_commands_take_turns_and_the_nodes_notice_nothing() {
    let Some(scene) = Scene::open() else { return };
    let [a, b] = scene.pool();
    hold_transfer(&a.members[1]);
    let first = scene.begin("p", "first");
    wait_until("the first replica is asked", SOON, || is_asked(&a.members[1]));
    let second = scene.begin("p", "second");
    wait_until("the second command waits", SOON, || scene.log("second").contains("Waiting for another snapshot"));
    assert_eq!(b.members[1].info("sync_full"), "0");
    release_transfer(&a.members[1]);
    assert!(first.wait("the first command ends", SOON).success(), "{}", scene.log("first"));
    assert!(second.wait("the second command ends", SOON).success(), "{}", scene.log("second"));

    let [only] = &scene.entries()[..] else { panic!("{:?}", scene.entries()) };
    let manifest: Value = serde_json::from_slice(&fs::read(only.join("snapshot.json")).unwrap()).unwrap();
    let ring = &manifest["pools"][0];
    assert!(
        ring["hash"] == "fnv1a_64" && ring["servers"][1]["group"] == "p-b" && ring["has-foreign-keys"] == false,
        "{ring}"
    );
    for group in [&a, &b] {
        assert_eq!(group.members[0].info("sync_full"), "1");
        assert_eq!(scene.node.primary_of(&group.name), group.members[0].port);
        assert_eq!(scene.node.call(&["SENTINEL", "REPLICAS", &group.name]).items().len(), 1);
    }
}

#[test]
fn a_waiting_transfer_from_the_primary_is_no_member() {
    let Some(scene) = Scene::open() else { return };
    let group = Group::start(&scene.lab, "g", 0);
    hold_transfer(&group.members[0]);
    scene.monitor(&group, &[]);
    let command = scene.begin("g", "log");
    wait_until("the primary is asked", SOON, || is_asked(&group.members[0]));
    wait_until("the node has seen the transfer", SOON, || {
        scene.node.call(&["SENTINEL", "INFO-CACHE", "g"]).to_string().contains("port=0")
    });
    assert_eq!(scene.node.call(&["SENTINEL", "REPLICAS", "g"]).items().len(), 0);
    assert_eq!(group.members[0].call(&["WAIT", "1", "10"]), cfgserver_test_support::Value::Integer(0));
    release_transfer(&group.members[0]);
    assert!(command.wait("the command ends", SOON).success(), "{}", scene.log("log"));
}

#[test]
fn a_pool_whose_groups_are_merged_meanwhile_gives_no_snapshot() {
    let Some(scene) = Scene::open() else { return };
    let groups = scene.pool();
    assert_eq!(scene.node.run(&["maintenance", "resume"]).0, 0);
    for group in &groups {
        // Both have the same key, which would block the merge.
        group.members[0].call(&["DEL", "born"]);
    }
    hold_transfer(&groups[0].members[1]);
    let command = scene.begin("p", "log");
    wait_until("the replica is asked", SOON, || is_asked(&groups[0].members[1]));
    let instances: Vec<String> = groups[0].members.iter().map(|member| member.address().to_string()).collect();
    scene.node.apply_fleet(&format!(
        "[pools.p]\nservers = [{{ name = \"a\", instances = {instances:?} }}, {{ name = \"b\", group = \"p-a\" }}]\n"
    ));
    release_transfer(&groups[0].members[1]);
    assert!(scene.await_failure(command, "log").contains("group p-b: it was removed or merged during the snapshot"));
}

#[test]
fn a_pool_whose_ring_changes_meanwhile_gives_no_snapshot() {
    let Some(scene) = Scene::open() else { return };
    let groups = scene.pool();
    hold_transfer(&groups[1].members[1]);
    let command = scene.begin("p", "log");
    wait_until("the last replica is asked", SOON, || is_asked(&groups[1].members[1]));
    let file = scene.lab.secret("changed.toml", &pool_file(&groups, "md5"));
    let (code, said) = scene.node.run(&["apply", &file, "--yes", "--allow-key-moves", "p"]);
    assert_eq!(code, 0, "{said}");
    release_transfer(&groups[1].members[1]);
    assert!(scene.await_failure(command, "log").contains("pool p has changed during the snapshot"));
}
