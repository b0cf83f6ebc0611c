//! Real servers keep and discard their replication ids as the simulator's do.

use std::path::Path;

use cfgserver_test_support::stream_ids::StreamIds;
use cfgserver_test_support::{Lab, Redis, SOON, wait_until};

const NO_ID: &str = "0000000000000000000000000000000000000000";

fn shown(redis: &Redis) -> StreamIds {
    let former = Some(redis.info("master_replid2")).filter(|id| id != NO_ID);
    StreamIds {
        id: redis.info("master_replid"),
        former: former.map(|id| (id, redis.info("second_repl_offset").parse().unwrap())),
        lacks_backlog: redis.info("repl_backlog_active") == "0",
    }
}

fn offset(redis: &Redis) -> u64 {
    redis.info("master_repl_offset").parse().unwrap()
}

/// Returns the server's id for a rule that gives it a new one, or a text that no server shows if it still has that of `before`.
fn new_id(redis: &Redis, before: &StreamIds) -> String {
    let id = Some(redis.info("master_replid")).filter(|id| *id != before.id);
    id.unwrap_or_else(|| "a new id".to_owned())
}

fn restart(redis: &mut Redis) {
    redis.kill();
    redis.restart();
}

pub(super) fn follow_the_rules(lab: &Lab, server: &Path) {
    let start = |options: &[&str]| {
        let quiet = ["appendonly no", "repl-ping-replica-period 3600", "repl-timeout 7200"];
        Redis::start_program(lab, server, &[&quiet, options].concat())
    };
    let attach = |primary: &Redis, model: &mut StreamIds| {
        let replica = start(&[&format!("replicaof 127.0.0.1 {}", primary.port)]);
        assert!(primary.call(&["SET", "key", "before"]).is_ok());
        wait_until("the replica is in sync", SOON, || replica.follows(primary.port));
        assert!(primary.call(&["SET", "key", "streamed"]).is_ok());
        wait_until("it has the write", SOON, || offset(&replica) == offset(primary));
        model.attach(&new_id(primary, model));
        assert_eq!(shown(primary), *model, "after a replica has attached");
        replica
    };
    let promote = |replica: &Redis, model: &mut StreamIds| {
        let at = offset(replica);
        assert!(replica.call(&["REPLICAOF", "NO", "ONE"]).is_ok());
        model.promote(at, &new_id(replica, model));
        assert_eq!(shown(replica), *model, "after a promotion");
    };

    let mut first = start(&["appendonly yes"]);
    let mut model = shown(&first);
    let mut second = attach(&first, &mut model);
    promote(&second, &mut model.clone());
    restart(&mut first);
    model = StreamIds::of_append_only_file(&new_id(&first, &model));
    assert_eq!(shown(&first), model);
    attach(&first, &mut model);

    model = shown(&second);
    let mut third = attach(&second, &mut model);
    assert!(model.former.is_some(), "a server with a backlog keeps its ids");
    let saved_at = offset(&second);
    for server in [&second, &third] {
        wait_until("the full sync's child has ended", SOON, || server.info("rdb_bgsave_in_progress") == "0");
        let saved = server.call(&["SAVE"]);
        assert!(saved.is_ok(), "{saved}");
    }
    assert!(second.call(&["CONFIG", "REWRITE"]).is_ok());
    third.kill();
    restart(&mut second);
    let restarted = StreamIds::of_restarted_primary(&model.id, saved_at, &new_id(&second, &model));
    assert_eq!(shown(&second), restarted);

    second.kill();
    third.restart();
    model = StreamIds::of_restarted_replica(&model.id);
    assert_eq!((shown(&third), offset(&third)), (model.clone(), saved_at));
    promote(&third, &mut model);
    attach(&third, &mut model);
    assert!(model.former.is_none(), "a server that creates its backlog discards its ids");
}
