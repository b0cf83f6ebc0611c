//! Two groups become one under writers, by real Redis and real nodes.

mod forks;
mod scene;

use std::process::Command;
use std::time::Duration;

use cfgserver_io::testing::fail_points::FailPoint;
use cfgserver_test_support::{Client, FAILOVER, Lab, Redis, SOON, Value, has_program, release, wait_until};
use scene::{LIMIT, SOURCE, Scene, TARGET, Writer};

use crate::proxies::agent::{Agent, runs_nutcracker};

fn is_refusing(redis: &Redis) -> bool {
    redis.try_call(&["SET", "late", "1"]).is_some_and(|reply| reply.is_error())
}

#[test]
fn every_kind_of_key_arrives_and_the_emptied_instances_stay_detached() {
    let Some(mut scene) = Scene::start(Lab::open(), 3) else { return };
    let [hash, stream, far, timed] = scene.source_keys("kind");
    let source = &scene.source[0];
    source.call(&["HSET", &hash, "field", "value"]);
    source.call(&["XADD", &stream, "1-1", "field", "value"]);
    source.call(&["XGROUP", "CREATE", &stream, "readers", "0"]);
    source.call(&["SET", &timed, "1", "EX", "1000"]);
    let mut client = source.client().unwrap();
    client.call(&["SELECT", "3"]);
    client.call(&["SET", &far, "far"]);
    let library = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)";
    assert_eq!(source.call(&["FUNCTION", "LOAD", library]).text(), "shop");
    let subscribers = scene.cluster.subscribe();
    let writer = Writer::direct(&scene);

    scene.expect(&["merge", "sigma"], 0, "{ name = \"b-s1\", group = \"sigma-s1\" },");
    scene.expect(&["plan", &scene.merged_file()], 2, "sigma-b-s1   into sigma-s1");
    // A replica that hangs holds the merge up after its copy, so that the next change is one of a copied stream.
    scene.hold_before_closing();
    scene.source[0].call(&["XREADGROUP", "GROUP", "readers", "one", "STREAMS", &stream, ">"]);
    scene.release_hold();
    scene.expect(&["apply", "--yes", &scene.merged_file()], 0, "");
    scene.expect(&["plan", &scene.merged_file()], 0, "");
    scene.expect(&["history"], 0, "merge of sigma-b-s1");
    writer.check(&scene);

    for redis in &scene.target {
        wait_until("the instance has the keys", SOON, || redis.call(&["HGET", &hash, "field"]).text() == "value");
        assert_eq!(redis.call(&["XPENDING", &stream, "readers"]).items()[0], Value::Integer(1));
        assert!(matches!(redis.call(&["TTL", &timed]), Value::Integer(900..=1000)));
        assert_eq!(redis.call(&["TTL", &hash]), Value::Integer(-1));
        let mut client = redis.client().unwrap();
        client.call(&["SELECT", "3"]);
        assert_eq!(client.call(&["GET", &far]).text(), "far");
    }
    assert_eq!(scene.target[0].call(&["FCALL", "answer", "0"]), Value::Integer(42));
    for redis in &mut scene.source {
        assert!(is_refusing(redis));
        redis.kill();
        redis.start_with(Command::new("redis-server"), |reply| reply.to_string().contains("MASTERDOWN"));
        // A detached instance replies MASTERDOWN even while it loads.
        wait_until("the instance has loaded its file", SOON, || redis.info("loading") == "0");
        assert!(is_refusing(redis));
        assert!(redis.info("db0").starts_with("keys="));
    }

    let [old, new, next] = [&scene.source[0], &scene.target[0], &scene.target[1]].map(|redis| redis.port);
    subscribers[1].wait("+switch-master", &format!("{SOURCE} 127.0.0.1 {old} 127.0.0.1 {new}"), SOON);
    scene.expect(&["switchover", TARGET], 0, "");
    subscribers[1].wait("+switch-master", &format!("{SOURCE} 127.0.0.1 {new} 127.0.0.1 {next}"), SOON);
    let node = &scene.cluster.nodes[1];
    assert!(
        node.call(&["INFO", "sentinel"]).text().contains(&format!("name={SOURCE},status=ok,address=127.0.0.1:{next}"))
    );
    assert!(node.call(&["SENTINEL", "MONITOR", SOURCE, "127.0.0.1", "1", "1"]).is_error());
}

#[test]
fn a_pool_is_merged_and_split_again_behind_its_proxy() {
    let Some(scene) = Scene::start(Lab::open().filter(|_| has_program("nutcracker")), 1) else { return };
    let port = scene.lab.port();
    let mut agent = Agent::new(&scene.lab, &[scene.cluster.nodes[0].port], &runs_nutcracker(scene.lab.port()));
    let template = format!("sigma:\n  listen: 127.0.0.1:{port}\n  redis: true\n  server_retry_timeout: 100\n");
    std::fs::write(agent.file("n.yml"), template).unwrap();
    agent.start();
    let writer = Writer::start(&scene, move |_| Client::connect(port).ok());
    // This gives the source a later version than the target's.
    scene.expect(&["switchover", SOURCE], 0, "");
    scene.expect(&["apply", "--yes", &scene.merged_file()], 0, "");
    writer.await_round();

    let instances = scene.source.each_ref().map(|redis| redis.address().to_string());
    scene.expect(&["split", "sigma", "--instances", &instances.join(",")], 0, "{ name = \"b-s1\", instances = [");
    let file = scene.split_file();
    scene.expect(&["apply", "--yes", "--allow-revert", &file], 1, "--discard-data");
    scene.expect(
        &["apply", "--yes", "--allow-revert", &file, "--discard-data", &instances[0], "--discard-data", &instances[1]],
        0,
        "",
    );
    scene.await_no_work();
    writer.check(&scene);
    assert_eq!(agent.logged(&["outdated version"]), 0);
    assert!(scene.source.iter().any(|redis| redis.port == scene.cluster.nodes[0].primary_of(SOURCE)));
    scene.expect(&["apply", "--yes", "--allow-revert", &scene.merged_file()], 0, "");
}

fn leader_dies_at(point: FailPoint) {
    let Some(mut scene) = Scene::start(Lab::with_stop_points(), 3) else { return };
    let writer = Writer::direct(&scene);
    // Only a leader reaches the point, but on a busy machine that may be any of the nodes.
    scene.cluster.nodes.iter().for_each(|node| node.stop_at(point.name()));
    scene.begin_merge();
    wait_until("the leader has ended", LIMIT, || scene.cluster.nodes.iter_mut().any(|node| !node.is_running()));
    scene.cluster.nodes.iter().for_each(|node| node.disarm());
    scene.cluster.nodes.retain_mut(|node| node.is_running());
    scene.await_merge();
    writer.check(&scene);
    wait_until("the instances are detached", FAILOVER, || {
        scene.source.iter().all(|redis| redis.info("master_port") == "0")
    });
}

#[test]
fn the_next_leader_starts_over_after_the_pause() {
    leader_dies_at(FailPoint::AfterPause);
}

#[test]
fn the_next_leader_reopens_a_source_that_has_stepped_down() {
    leader_dies_at(FailPoint::AfterStepDown);
}

#[test]
fn the_next_leader_detaches_the_instances() {
    leader_dies_at(FailPoint::BeforeFollow);
}

#[test]
fn a_merge_starts_over_after_a_crash_and_brings_no_deleted_key_back() {
    for crashes_source in [true, false] {
        let Some(mut scene) = Scene::start(Lab::open(), 1) else { return };
        let [gone, kept] = scene.source_keys("crash");
        scene.source[0].call(&["MSET", &gone, "1", &kept, "1"]);
        scene.hold_before_closing();
        wait_until("the replica has the copy", SOON, || scene.target[1].call(&["GET", &gone]).text() == "1");
        scene.release_hold_paused();
        let (name, crashed) = if crashes_source { (SOURCE, &mut scene.source) } else { (TARGET, &mut scene.target) };
        crashed[0].kill();
        wait_until("the replica is promoted", FAILOVER, || scene.cluster.nodes[0].primary_of(name) == crashed[1].port);
        crashed[0].restart();
        assert_eq!(scene.primary(SOURCE).call(&["DEL", &gone]), Value::Integer(1));
        scene.expect(&["maintenance", "resume"], 0, "");
        scene.await_merge();
        let mut primary = scene.primary(TARGET);
        assert_eq!(primary.call(&["EXISTS", &gone]), Value::Integer(0));
        assert_eq!(primary.call(&["GET", &kept]).text(), "1");
    }
}

#[test]
fn a_flush_during_the_merge_is_not_undone() {
    let Some(mut scene) = Scene::start(Lab::open(), 1) else { return };
    let [key] = scene.source_keys("flushed");
    scene.source[0].call(&["SET", &key, "1"]);
    scene.hold_before_closing();
    scene.source[0].call(&["FLUSHALL"]);
    scene.await_line("started over 1 time");
    scene.release_hold();
    scene.await_merge();
    assert_eq!(scene.target[0].call(&["EXISTS", &key]), Value::Integer(0));
}

#[test]
fn a_cancelled_merge_deletes_its_copies_and_restarts_only_on_request() {
    let Some(mut scene) = Scene::start(Lab::open(), 1) else { return };
    let [key] = scene.source_keys("cancelled");
    scene.source[0].call(&["SET", &key, "1"]);
    scene.hold_before_closing();
    assert_eq!(scene.target[0].call(&["GET", &key]).text(), "1");
    scene.expect(&["maintenance", "cancel", SOURCE], 0, "");
    scene.await_no_work();
    assert_eq!(scene.target[0].call(&["EXISTS", &key]), Value::Integer(0));
    scene.release_hold();
    scene.expect(&["apply", "--yes", &scene.merged_file()], 2, "cancelled");
    assert!(scene.source[0].call(&["SET", &key, "2"]).is_ok());
    scene.expect(&["apply", "--yes", "--overwrite", &scene.merged_file()], 0, "");
    assert_eq!(scene.target[0].call(&["GET", &key]).text(), "2");
}

#[test]
fn a_large_key_that_keeps_changing_is_named_and_needs_a_longer_pause() {
    let Some(scene) = Scene::start(Lab::open(), 1) else { return };
    let [key] = scene.source_keys("ranking");
    let fill = "for n = 1, 60000 do redis.call('ZADD', KEYS[1], n, n) end";
    assert!(!scene.source[0].call(&["EVAL", fill, "1", &key]).is_error());
    let file = scene.merged_file();
    let mut client = scene.source[0].client().unwrap();
    let mut changes = 0;
    let mut change_until = |what: &str, line: &str| {
        wait_until(what, LIMIT, || {
            for _ in 0..50 {
                changes +=
                    i64::from(client.try_call(&["ZINCRBY", &key, "1", "hot"]).is_ok_and(|reply| !reply.is_error()));
                std::thread::sleep(Duration::from_millis(2));
            }
            scene.work().contains(line)
        });
    };
    scene.expect(&["apply", "--yes", "--no-wait", "--max-pause", "10ms", &file], 0, "");
    change_until("the key is named", &format!("because key \"{key}\" has"));
    scene.expect(&["apply", "--yes", "--no-wait", "--max-pause", "5s", &file], 0, "");
    change_until("the merge is done", "nothing is left to do");
    assert_eq!(scene.target[0].call(&["ZSCORE", &key, "hot"]).text(), changes.to_string());
}

#[test]
fn the_plan_names_all_blockers() {
    let Some(scene) = Scene::start(Lab::open(), 1) else { return };
    let [stale] = scene.source_keys("stale");
    scene.target[0].call(&["SET", &stale, "outdated"]);
    scene.target[1].call(&["CONFIG", "SET", "maxmemory", "2mb"]);
    scene.source[0].call(&["SET", &scene.key_of(TARGET, "foreign"), "1"]);
    scene.source[0].call(&["ACL", "SETUSER", "default", "-dump"]);
    let file = scene.merged_file();
    for blocker in ["which belongs to sigma-b-s1", "belongs to another server", "80 % of its maxmemory", "'dump'"] {
        scene.expect(&["apply", "--yes", &file], 1, blocker);
    }
    scene.target[1].call(&["CONFIG", "SET", "maxmemory", "0"]);
    scene.source[0].call(&["ACL", "SETUSER", "default", "+dump"]);
    scene.expect(&["apply", "--yes", "--drop-foreign-keys", &file], 0, "");
    assert_eq!(scene.target[0].call(&["DBSIZE"]), Value::Integer(0));
}

#[test]
fn keys_move_to_a_later_release_but_not_to_an_earlier_one() {
    let Some((old, new)) = release("6.2").zip(release("valkey-9")) else { return };
    let Some(refused) = Scene::with_programs(Lab::open(), 1, [&new, &old]) else { return };
    refused.expect(&["plan", &refused.merged_file()], 1, "runs Redis 6.2");
    let Some(scene) = Scene::with_programs(Lab::open(), 1, [&old, &new]) else { return };
    let writer = Writer::direct(&scene);
    scene.expect(&["apply", "--yes", &scene.merged_file()], 0, "");
    writer.check(&scene);
}

#[test]
fn a_consumer_that_waits_on_a_stream_does_not_hold_the_merge_up() {
    let Some(program) = release("8") else { return };
    let Some(scene) = Scene::with_programs(Lab::open(), 1, [&program; 2]) else { return };
    let [stream] = scene.source_keys("jobs");
    scene.source[0].call(&["XGROUP", "CREATE", &stream, "workers", "$", "MKSTREAM"]);
    let mut consumer = scene.source[0].client().unwrap();
    consumer.send(&["XREADGROUP", "GROUP", "workers", "one", "BLOCK", "0", "STREAMS", &stream, ">"]).unwrap();
    scene.expect(&["apply", "--yes", &scene.merged_file()], 0, "");
    assert_eq!(scene.cluster.nodes[0].log_text().matches("order=take back").count(), 0);
}
