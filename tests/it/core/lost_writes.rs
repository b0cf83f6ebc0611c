//! What a failover has lost, by real Redis and real nodes: the writes that a former primary has alone are counted and saved
//! before it becomes a replica.

use std::fs::File;
use std::process::{Command, Output};
use std::time::Duration;

use cfgserver_test_support::{Cluster, FAILOVER, Group, Lab, Redis, cfgserver, shown, wait_until};

const DOWN_AFTER_MS: u64 = 1_000;
const BACKLOG: &str = "repl-backlog-size 8mb";

/// Three nodes that save lost writes, and a group with two replicas.
fn scene(world: &Lab, backlog: &str) -> (Cluster, Group) {
    let mut cluster = Cluster::prepare(world, 3);
    for node in &mut cluster.nodes {
        let folder = node.folder().join("lost");
        node.add_words(&["--lost-writes-dir", folder.to_str().unwrap()]);
    }
    cluster.start_all();
    let group = Group::start_with(world, "alpha", 2, &[backlog]);
    cluster.monitor(&group, DOWN_AFTER_MS);
    (cluster, group)
}

/// Lets a replica take over from the primary, which stands still. The nodes stand still then, and the primary goes on:
/// without the pause that they have posted, nobody stops it from taking `writes`.
fn write_behind_the_back(cluster: &mut Cluster, group: &mut Group, writes: impl FnOnce(&Redis)) -> u16 {
    let old = group.members[0].port;
    group.members[0].freeze();
    wait_until("a replica takes over", FAILOVER, || cluster.nodes[0].primary_of("alpha") != old);
    let new = cluster.nodes[0].primary_of("alpha");
    // A replica that still followed the old primary would receive the writes, and lose them too.
    wait_until("the other replicas follow the new primary", FAILOVER, || {
        group.members[1..].iter().all(|one| one.port == new || one.follows(new))
    });
    cluster.nodes.iter_mut().for_each(|node| node.freeze());
    group.members[0].thaw();
    wait_until("the pause has ended", FAILOVER, || group.members[0].try_call(&["CLIENT", "UNPAUSE"]).is_some());
    writes(&group.members[0]);
    cluster.nodes.iter_mut().for_each(|node| node.thaw());
    new
}

/// Bytes of a command in the replication stream.
fn size(command: &str) -> usize {
    let words = command.split(' ');
    let word = |word: &str| format!("${}\r\n{word}\r\n", word.len()).len();
    "*3\r\n".len() + words.map(word).sum::<usize>()
}

/// `lost-writes` of the group on each node.
fn wait_known(cluster: &Cluster, expected: &str) {
    for node in &cluster.nodes {
        wait_until(expected, FAILOVER + Duration::from_secs(5), || {
            let listed = node.call(&["SENTINEL", "MASTER", "alpha"]);
            listed.field("lost-writes").is_some_and(|text| text.starts_with(expected))
        });
    }
}

fn lost(cluster: &Cluster, words: &[&str]) -> Output {
    let node = format!("127.0.0.1:{}", cluster.nodes[1].port);
    let mut command = cfgserver();
    command.arg("lost").args(words).args(["--node", &node]);
    command.output().unwrap()
}

/// Expects `--commands` to refuse for this reason. Returns the arguments of `lost` that it advises.
fn refused_commands(cluster: &Cluster, why: &str) -> String {
    let refused = lost(cluster, &["alpha", "--commands"]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && refused.stdout.is_empty() && text.contains(why), "{refused:?}");
    text.trim_end().rsplit_once("cfgserver lost ").unwrap().1.to_owned()
}

/// Replays commands as the manual says.
fn pipe(to: &Redis, options: &[&str], commands: &[u8]) -> Output {
    let file = to.folder().join("lost.resp");
    std::fs::write(&file, commands).unwrap();
    let mut command = Command::new("redis-cli");
    command.args(["-p", &to.port.to_string(), "--pipe"]).args(options).stdin(File::open(file).unwrap());
    command.output().unwrap()
}

#[test]
fn the_writes_that_a_former_primary_has_alone_are_counted_and_saved() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = scene(&world, BACKLOG);
    assert!(group.members[0].call(&["SET", "before", "1"]).is_ok());
    let subscriber = cluster.subscribe().remove(0);
    let new = write_behind_the_back(&mut cluster, &mut group, |old| {
        let mut client = old.client().unwrap();
        for command in ["SET a 1", "SET a 2", "LPUSH list x y", "SELECT 3", "MSET b 1 c 2", "DEL none"] {
            let words: Vec<&str> = command.split(' ').collect();
            assert!(!client.call(&words).is_error(), "{command}");
        }
    });
    // `DEL` of nothing changes nothing.
    let bytes: usize = ["SET a 1", "SET a 2", "LPUSH list x y", "MSET b 1 c 2"].map(size).iter().sum();
    let expected = format!("4 writes to 4 keys were lost ({bytes} bytes)");
    wait_known(&cluster, &expected);
    group.wait_all_follow(new);
    assert_eq!(subscriber.count("+lost-writes", "slave "), 1);
    assert_eq!(group.at(new).call(&["EXISTS", "a"]).to_string(), "0");

    let (code, all) = shown(&lost(&cluster, &[]));
    assert!(code == 0 && all.contains(&expected) && all.contains("saved on node"), "{all}");
    let (_, keys) = shown(&lost(&cluster, &["alpha"]));
    assert!(keys.contains("db0 a: 2 writes, last SET a 2") && keys.contains("db3 c: 1 write"), "{keys}");
    let (_, json) = shown(&lost(&cluster, &["alpha", "--json"]));
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((json[0]["writes"].as_u64(), json[0]["changed"][0]["key"].as_str()), (Some(4), Some("a")));
    let file = json[0]["file"].as_str().unwrap();
    assert!(file.contains(&group.at(new).info("master_replid2")[..8]), "another history must not replace {file}");
    let commands = lost(&cluster, &["alpha", "--commands"]).stdout;
    let mut client = group.at(new).client().unwrap();
    client.send_bytes(&commands).unwrap();
    let replies: Vec<String> = (0..6).map(|_| client.read().unwrap().to_string()).collect();
    assert_eq!(replies, ["OK", "OK", "OK", "2", "OK", "OK"], "SELECT 0 comes first");

    let (_, history) = shown(&{
        let node = format!("127.0.0.1:{}", cluster.nodes[2].port);
        cfgserver().args(["history", "alpha", "--node", &node]).output().unwrap()
    });
    assert!(history.contains(&expected), "{history}");
}

/// Redis deletes expired keys by the same command as a client. Written again, such a deletion would end a newer session.
#[test]
fn expired_keys_are_no_lost_writes() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = scene(&world, BACKLOG);
    for command in ["SET deleted 1", "SET a 1", "SET session old PX 4000", "SET b 1 PX 4000"] {
        let words: Vec<&str> = command.split(' ').collect();
        assert!(group.members[0].call(&words).is_ok(), "{command}");
    }
    let new = write_behind_the_back(&mut cluster, &mut group, |old| {
        wait_until("its keys have expired", Duration::from_secs(10), || {
            old.call(&["EXISTS", "session", "b"]).to_string() == "0"
        });
        assert_eq!(old.call(&["DEL", "deleted"]).to_string(), "1");
    });
    wait_known(&cluster, "1 write to 1 key was lost");
    group.wait_all_follow(new);
    let commands = lost(&cluster, &["alpha", "--commands"]).stdout;
    let expected = "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*2\r\n$3\r\nDEL\r\n$7\r\ndeleted\r\n";
    assert_eq!(String::from_utf8_lossy(&commands), expected);
}

#[test]
fn what_cannot_be_counted_is_said_with_its_reason_and_never_replaced_by_an_older_loss() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = scene(&world, "repl-backlog-size 16kb");
    let new = write_behind_the_back(&mut cluster, &mut group, |old| {
        let (mut client, value) = (old.client().unwrap(), "x".repeat(1_000));
        for key in 0..40 {
            assert!(client.call(&["SET", &key.to_string(), &value]).is_ok());
        }
    });
    wait_known(&cluster, "what was lost is unknown, at most 4");
    group.wait_all_follow(new);
    let text = shown(&lost(&cluster, &["alpha"])).1;
    assert!(text.contains("its replication backlog is too short"), "{text}");
    let rest = lost(&cluster, &["alpha", "--commands"]);
    assert!(String::from_utf8_lossy(&rest.stderr).contains("only the last of the lost writes"), "{rest:?}");
    assert!(pipe(group.at(new), &[], &rest.stdout).status.success());
    assert_eq!(group.at(new).call(&["EXISTS", "0"]).to_string(), "0");
    assert_eq!(group.at(new).call(&["EXISTS", "30", "39"]).to_string(), "2");

    cluster.wait_healthy(&group);
    group.at(new).kill();
    wait_until("a replica takes over", FAILOVER, || cluster.nodes[0].primary_of("alpha") != new);
    // The crash has no report until the instance returns.
    wait_until("the earlier loss is not printed", FAILOVER, || {
        !lost(&cluster, &["alpha", "--commands"]).status.success()
    });
    group.at(new).restart();
    wait_known(&cluster, "what was lost is unknown: it was restarted");
    let last = cluster.nodes[0].primary_of("alpha");
    group.wait_all_follow(last);
    let advice = refused_commands(&cluster, "no commands were saved");
    assert_eq!(lost(&cluster, &advice.split(' ').collect::<Vec<_>>()).stdout, rest.stdout);
}

#[test]
fn writes_of_an_unknown_database_are_replayed_only_when_it_is_given() {
    let Some(world) = Lab::open() else { return };
    let (mut cluster, mut group) = scene(&world, "repl-backlog-size 16kb");
    assert!(group.members[0].call(&["SET", "config", "of another application"]).is_ok());
    let mut shop = group.members[0].client().unwrap();
    assert!(shop.call(&["SELECT", "2"]).is_ok());
    for key in 0..200 {
        assert!(shop.call(&["SET", &key.to_string(), &"x".repeat(1_000)]).is_ok());
        assert_eq!(shop.call(&["WAIT", "2", "0"]).to_string(), "2");
    }
    let new = write_behind_the_back(&mut cluster, &mut group, |old| {
        let mut shop = old.client().unwrap();
        assert!(shop.call(&["SELECT", "2"]).is_ok());
        assert!(shop.call(&["SET", "config", "lost"]).is_ok());
    });
    wait_known(&cluster, "1 write");
    group.wait_all_follow(new);
    let primary = &*group.at(new);
    let mut shop = primary.client().unwrap();
    assert!(shop.call(&["SELECT", "2"]).is_ok());

    let advice = refused_commands(&cluster, "database").replace("NUMBER", "2");
    let commands = lost(&cluster, &advice.split(' ').collect::<Vec<_>>()).stdout;
    assert!(pipe(primary, &[], &commands).status.success());
    assert_eq!(shop.call(&["GETDEL", "config"]).text(), "lost");

    // The file itself, which is all that a keeper offers, is refused by the server unless its advice is followed.
    let folders = cluster.nodes.iter().flat_map(|node| std::fs::read_dir(node.folder().join("lost")).unwrap());
    let saved = std::fs::read_to_string(folders.last().unwrap().unwrap().path()).unwrap();
    assert!(!pipe(primary, &[], saved.as_bytes()).status.success());
    let tail: String = saved.split_inclusive('\n').skip(6).collect();
    assert!(saved.contains("tail -n +7") && pipe(primary, &["-n", "2"], tail.as_bytes()).status.success());
    assert_eq!(shop.call(&["GET", "config"]).text(), "lost");
    assert_eq!(primary.call(&["GET", "config"]).text(), "of another application");
}

/// Its configuration makes it a master at each start, and an append-only file shows no history.
#[test]
fn writes_to_a_former_primary_are_reported_after_each_of_its_restarts() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 1);
    let mut group = Group::start_with(&world, "alpha", 1, &["appendonly yes", "rename-command CONFIG \"\""]);
    cluster.monitor(&group, DOWN_AFTER_MS);
    let new = write_behind_the_back(&mut cluster, &mut group, |old| assert!(old.call(&["SET", "a", "1"]).is_ok()));
    wait_known(&cluster, "1 write");
    group.wait_all_follow(new);
    cluster.wait_healthy(&group);

    cluster.nodes[0].freeze();
    group.members[0].kill();
    group.members[0].restart();
    assert!(group.members[0].call(&["SET", "b", "1"]).is_ok());
    cluster.nodes[0].thaw();
    wait_known(&cluster, "what was lost is unknown: it was restarted, and has taken 1 write that the primary lacks");
    let entries = cluster.nodes[0].lost_entries();
    assert_eq!(entries.len(), 2, "{entries:?}");
    let (_, listed) = cluster.nodes[0].run(&["lost", "--json"]);
    assert_eq!(listed.matches("\"file\": \"").count(), 1, "the first loss can still be replayed: {listed}");
}

/// The growth of its append-only file shows that the successor has every write.
#[test]
fn an_orderly_restart_of_a_busy_primary_leaves_no_entry() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 1);
    let mut group = Group::start_with(&world, "alpha", 1, &["appendonly yes"]);
    assert!(group.members[0].call(&["SET", "key", "first"]).is_ok());
    cluster.monitor(&group, 60_000);
    let early = ["SENTINEL", "SET", "alpha", "refused-after-milliseconds", "200"];
    assert!(cluster.nodes[0].call(&early).is_ok());
    let old = group.members[0].port;
    for number in 0..100 {
        assert!(group.members[0].call(&["SET", "key", &number.to_string()]).is_ok());
    }
    group.members[0].shut_down(&[]);
    wait_until("the replica takes over", FAILOVER, || cluster.nodes[0].primary_of("alpha") != old);
    group.members[0].restart();
    group.wait_all_follow(cluster.nodes[0].primary_of("alpha"));
    let entries = cluster.nodes[0].lost_entries();
    assert!(entries.is_empty(), "{entries:?}");
}

/// An append-only file has no replication offset, so the nodes cannot always tell what a busy primary had at its end.
#[test]
fn the_restart_of_a_busy_primary_is_at_most_one_entry() {
    let Some(world) = Lab::open() else { return };
    let mut cluster = Cluster::start(&world, 1);
    let mut group = Group::start_with(&world, "alpha", 2, &["appendonly yes"]);
    cluster.monitor(&group, DOWN_AFTER_MS);
    let old = group.members[0].port;
    for number in 0..100 {
        assert!(group.members[0].call(&["SET", "key", &number.to_string()]).is_ok());
    }
    group.members[0].kill();
    wait_until("a replica takes over", FAILOVER, || cluster.nodes[0].primary_of("alpha") != old);
    let (_, screen) = cluster.nodes[0].run(&["status", "alpha"]);
    assert!(screen.lines().count() <= 24, "{screen}");
    group.members[0].restart();
    group.wait_all_follow(cluster.nodes[0].primary_of("alpha"));
    cluster.wait_healthy(&group);
    let entries = cluster.nodes[0].lost_entries();
    assert!(entries.len() <= 1, "{entries:?}");
}
