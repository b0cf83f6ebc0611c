//! Translates orders into requests.

use bytes::Bytes;
use cfgserver_failover::planner::{ConfigFile, Order, ResumedRole};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, HostName, InstanceInfo, WriteMinimum};
use cfgserver_redis::request;

use crate::links::OrderPipeline;

/// How Redis is told an order.
pub(super) trait OrderRequests {
    /// Builds the requests for the order, as one transaction where possible. `failing_over` comes
    /// from the instance's INFO and says whether its own `FAILOVER` is in progress.
    fn form(&self, failing_over: Option<bool>, file: ConfigFile) -> OrderPipeline;
}

impl OrderRequests for Order {
    fn form(&self, failing_over: Option<bool>, file: ConfigFile) -> OrderPipeline {
        if let Self::SaveFence(role) = self {
            return save_fence(command(self), role);
        }
        let rewrite = (file == ConfigFile::Rewrite).then(|| request(["CONFIG", "REWRITE"]));
        let mut parts = Vec::new();
        // Redis refuses SLAVEOF during its own FAILOVER and pauses writes, and a FAILOVER whose target is gone never
        // ends. ABORT is in the same transaction, because otherwise a primary that becomes a replica would accept the
        // paused writes for a moment, and lose them.
        if matches!(self, Self::Promote | Self::ReplicaOf { .. }) && failing_over == Some(true) {
            parts.push(request(["FAILOVER", "ABORT"]));
        }
        if let Self::Yield { ms, .. } = self {
            // FAILOVER ends its own pause when it completes, while clients are still connected to the old primary. A
            // separate CLIENT PAUSE blocks their writes for longer.
            parts.push(request(["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]));
        }
        if let Self::ReplicaOf { primary, .. } = self
            && InstanceInfo::is_detached_from_reads(*primary)
        {
            // The dummy primary's address records that stale reads were enabled. Change both in one transaction, so
            // that a leader that dies leaves either both changes or neither.
            parts.push(request(["CONFIG", "SET", InstanceInfo::STALE_READS, "no"]));
        }
        if *self == Self::TakeBack {
            // FAILOVER ABORT fails without effect if the instance has no FAILOVER or none is in progress.
            parts.extend([request(["FAILOVER", "ABORT"]), command(self), request(["CLIENT", "UNPAUSE"])]);
            return OrderPipeline::one_by_one(parts, None);
        }
        if let Self::Require { replicas } = self {
            let [_, max_lag] = WriteMinimum::settings(*replicas);
            parts.extend([config_set(max_lag), command(self)]);
            parts.extend(rewrite);
            return OrderPipeline::one_by_one(parts, Some(1));
        }
        if *self == Self::CloseClients {
            return OrderPipeline::one_by_one(vec![command(self), kill_clients("pubsub")], Some(0));
        }
        let decisive = parts.len();
        parts.push(command(self));
        let (changes_role, disconnects) = match self {
            Self::Promote => (true, true),
            Self::ReplicaOf { disconnect_clients, .. } => (true, *disconnect_clients),
            _ => (false, false),
        };
        if changes_role {
            parts.extend(rewrite);
        }
        if disconnects {
            parts.extend([kill_clients("normal"), kill_clients("pubsub")]);
        }
        OrderPipeline::new(parts, decisive)
    }
}

/// `CONFIG REWRITE` saves the present role, so the instance is a replica of nobody for that one command.
fn save_fence(disconnect: Vec<Bytes>, role: &ResumedRole) -> OrderPipeline {
    let save =
        if defects::is_on(Mutation::StartFenceNotSaved) { request(["PING"]) } else { request(["CONFIG", "REWRITE"]) };
    let mut parts = vec![disconnect, save];
    match role {
        ResumedRole::Primary => parts.push(command(&Order::Promote)),
        ResumedRole::Replica { primary, host } => parts.push(replicate_from(*primary, host.as_ref())),
        ResumedRole::Disconnected => {}
    }
    OrderPipeline::new(parts, 0).reporting_unsaved()
}

fn replicate_from(primary: Address, host: Option<&HostName>) -> Vec<Bytes> {
    request(["SLAVEOF", &told_as(primary, host), &primary.port.to_string()])
}

/// The command whose reply decides about the outcome.
fn command(order: &Order) -> Vec<Bytes> {
    match order {
        Order::Promote => request(["SLAVEOF", "NO", "ONE"]),
        Order::ReplicaOf { primary, host, .. } => replicate_from(*primary, host.as_ref()),
        Order::Pause { ms } | Order::BlockWrites { ms } => request(["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]),
        Order::Unpause => request(["CLIENT", "UNPAUSE"]),
        Order::Hold | Order::Disconnect | Order::StepDown { .. } | Order::SaveFence(_) => {
            request(["SLAVEOF", InstanceInfo::NO_PRIMARY, "0"])
        }
        Order::Yield { to, host, ms } => {
            request(["FAILOVER", "TO", &told_as(*to, host.as_ref()), &to.port.to_string(), "TIMEOUT", &ms.to_string()])
        }
        Order::TakeBack => request(["SLAVEOF", "NO", "ONE"]),
        Order::Require { replicas } => config_set(WriteMinimum::settings(*replicas)[0]),
        Order::CloseClients => kill_clients("normal"),
    }
}

fn kill_clients(kind: &str) -> Vec<Bytes> {
    request(["CLIENT", "KILL", "TYPE", kind])
}

fn config_set((name, value): (&str, u32)) -> Vec<Bytes> {
    request(["CONFIG", "SET", name, &value.to_string()])
}

fn told_as(address: Address, host: Option<&HostName>) -> String {
    host.map_or_else(|| address.ip.to_string(), |host| host.as_str().to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::net::IpAddr;

    use cfgserver_redis::RedisReply;

    use super::*;
    use crate::links::OrderPipelineOutcome;
    use crate::links::order_pipeline::shown;

    fn lines(requests: &OrderPipeline) -> Vec<String> {
        requests.requests.iter().map(|request| shown(request)).collect()
    }

    fn sent(order: &Order) -> Vec<String> {
        lines(&order.form(None, ConfigFile::Rewrite))
    }

    fn outcome(order: &Order, answers: &[RedisReply]) -> OrderPipelineOutcome {
        order.form(Some(false), ConfigFile::Rewrite).outcome(answers)
    }

    /// The next requests after these replies, and the parts that were refused.
    fn retry(requests: &OrderPipeline, answers: &[RedisReply]) -> (OrderPipeline, String) {
        match requests.outcome(answers) {
            OrderPipelineOutcome::Retry { pipeline: requests, rejected: refused } => (requests, refused),
            other => panic!("{other:?}"),
        }
    }

    fn follow(disconnect_clients: bool) -> Order {
        Order::ReplicaOf { host: None, primary: "[fd00::1]:6380".parse().unwrap(), disconnect_clients }
    }

    fn error(text: &'static str) -> RedisReply {
        RedisReply::error(text)
    }

    fn queued() -> RedisReply {
        RedisReply::Simple("QUEUED".into())
    }

    #[test]
    fn an_order_is_one_transaction_followed_by_info() {
        let expected = [
            "MULTI",
            "SLAVEOF NO ONE",
            "CONFIG REWRITE",
            "CLIENT KILL TYPE normal",
            "CLIENT KILL TYPE pubsub",
            "EXEC",
            "INFO",
        ];
        assert_eq!(sent(&Order::Promote), expected);
        let expected = ["MULTI", "SLAVEOF fd00::1 6380", "CONFIG REWRITE", "EXEC", "INFO"];
        assert_eq!(sent(&follow(false)), expected);
        assert_eq!(sent(&follow(true)).len(), 7);
        assert_eq!(sent(&Order::Unpause), ["CLIENT UNPAUSE", "INFO"]);
        assert_eq!(sent(&Order::CloseClients), ["CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub", "INFO"]);
        assert_eq!(sent(&Order::Pause { ms: 70 }), ["CLIENT PAUSE 70 WRITE", "INFO"]);
    }

    #[test]
    fn an_instance_stops_to_serve_reads_in_the_transaction_that_detaches_it() {
        let detach = |host| Order::ReplicaOf {
            host: None,
            primary: Address { ip: IpAddr::V4(host), port: 0 },
            disconnect_clients: false,
        };
        let served = detach(InstanceInfo::DETACHED_SERVED);
        let expected =
            ["MULTI", "CONFIG SET slave-serve-stale-data no", "SLAVEOF 127.0.0.1 0", "CONFIG REWRITE", "EXEC", "INFO"];
        assert_eq!(sent(&served), expected);
        let refused = [RedisReply::OK, error("NOPERM"), queued(), queued(), error("EXECABORT")];
        let (without, _) = retry(&served.form(None, ConfigFile::Rewrite), &refused);
        assert_eq!(lines(&without)[1..3], ["SLAVEOF 127.0.0.1 0", "CONFIG REWRITE"]);
        assert_eq!(
            sent(&detach(InstanceInfo::DETACHED_SILENT))[1],
            "SLAVEOF 127.0.0.2 0",
            "it did not serve them before"
        );
    }

    #[test]
    fn the_reply_to_the_command_itself_decides() {
        let exec = |first: RedisReply| RedisReply::Array(vec![first, error("ERR no config file")]);
        let exec_outcome = |exec: RedisReply| outcome(&follow(false), &[RedisReply::OK, queued(), queued(), exec]);
        assert_eq!(exec_outcome(exec(RedisReply::OK)), OrderPipelineOutcome::Done);
        assert_eq!(exec_outcome(exec(error("ERR no"))), OrderPipelineOutcome::Refused("ERR no".to_owned()));
        assert!(matches!(exec_outcome(RedisReply::Array(Vec::new())), OrderPipelineOutcome::Refused(_)));
        assert!(matches!(outcome(&follow(false), &[RedisReply::OK]), OrderPipelineOutcome::Refused(_)));
        assert_eq!(outcome(&Order::Unpause, &[RedisReply::OK]), OrderPipelineOutcome::Done);
        assert_eq!(outcome(&Order::Unpause, &[error("ERR no")]), OrderPipelineOutcome::Refused("ERR no".to_owned()));
    }

    #[test]
    fn a_refused_part_is_left_out_and_the_others_are_sent_again() {
        let no_config =
            [RedisReply::OK, queued(), error("ERR unknown command 'CONFIG'"), queued(), queued(), error("EXECABORT")];
        let (requests, without) = retry(&Order::Promote.form(None, ConfigFile::Rewrite), &no_config);
        let expected =
            ["MULTI", "SLAVEOF NO ONE", "CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub", "EXEC", "INFO"];
        assert_eq!(lines(&requests), expected);
        assert!(without.starts_with("CONFIG REWRITE: ERR unknown command"), "{without}");
        let results = RedisReply::Array(vec![RedisReply::OK, RedisReply::Integer(1), RedisReply::Integer(0)]);
        let answers = [RedisReply::OK, queued(), queued(), queued(), results];
        assert_eq!(requests.outcome(&answers), OrderPipelineOutcome::Done);

        let no_kill = [RedisReply::OK, queued(), queued(), error("NOPERM"), error("NOPERM"), error("EXECABORT")];
        let (requests, _) = retry(&Order::Promote.form(None, ConfigFile::Rewrite), &no_kill);
        assert_eq!(lines(&requests), ["MULTI", "SLAVEOF NO ONE", "CONFIG REWRITE", "EXEC", "INFO"]);
        let answers = [RedisReply::OK, queued(), error("NOPERM"), error("EXECABORT")];
        let (requests, _) = retry(&requests, &answers);
        assert_eq!(lines(&requests), ["SLAVEOF NO ONE", "INFO"]);
        assert_eq!(requests.outcome(&[RedisReply::OK]), OrderPipelineOutcome::Done);
    }

    #[test]
    fn a_refused_order_is_not_sent_again() {
        let answers = [RedisReply::OK, error("NOPERM"), error("NOPERM"), error("EXECABORT")];
        assert_eq!(outcome(&follow(false), &answers), OrderPipelineOutcome::Refused("NOPERM".to_owned()));
    }

    #[test]
    fn without_exec_the_parts_are_sent_one_by_one() {
        let answers = [RedisReply::OK, queued(), queued(), error("ERR unknown command 'EXEC'")];
        let (requests, without) = retry(&follow(false).form(None, ConfigFile::Rewrite), &answers);
        let expected = ["DISCARD", "SLAVEOF fd00::1 6380", "CONFIG REWRITE", "INFO"];
        assert_eq!(lines(&requests), expected);
        assert!(without.starts_with("EXEC: ERR"), "{without}");
        assert_eq!(requests.outcome(&[RedisReply::OK, RedisReply::OK, error("ERR")]), OrderPipelineOutcome::Done);
        let still_open = requests.outcome(&[error("NOPERM"), queued(), queued()]);
        assert!(matches!(still_open, OrderPipelineOutcome::Refused(_)), "{still_open:?}");
    }

    #[test]
    fn a_full_instance_gets_the_order_without_a_transaction() {
        let full = || error("OOM command not allowed when used memory > 'maxmemory'.");
        let after =
            |order: &Order, answers: &[RedisReply]| retry(&order.form(Some(true), ConfigFile::Rewrite), answers).0;
        let answers = [RedisReply::OK, full(), full(), full(), error("EXECABORT")];
        let requests = after(&follow(false), &answers);
        let expected = ["FAILOVER ABORT", "SLAVEOF fd00::1 6380", "CONFIG REWRITE", "INFO"];
        assert_eq!(lines(&requests), expected);
        assert_eq!(
            requests.outcome(&[error("ERR none"), RedisReply::OK, error("ERR no file")]),
            OrderPipelineOutcome::Done
        );
        let refused = requests.outcome(&[error("ERR none"), error("ERR x")]);
        assert_eq!(refused, OrderPipelineOutcome::Refused("ERR x".to_owned()));
        // The instance ran out of memory while the transaction was queued, and one command is denied.
        let answers = [RedisReply::OK, queued(), full(), error("NOPERM"), full(), full(), error("EXECABORT")];
        let requests = after(&Order::Promote, &answers);
        assert_eq!(lines(&requests)[1..3], ["SLAVEOF NO ONE", "CLIENT KILL TYPE normal"]);
    }

    #[test]
    fn without_multi_the_commands_have_taken_effect_one_by_one() {
        let answers = [error("ERR unknown command"), RedisReply::OK, error("ERR x"), error("ERR EXEC without MULTI")];
        assert_eq!(outcome(&follow(false), &answers), OrderPipelineOutcome::Done);
        let answers = [error("LOADING"), error("LOADING"), error("LOADING"), error("LOADING")];
        assert_eq!(outcome(&follow(false), &answers), OrderPipelineOutcome::Refused("LOADING".to_owned()));
    }

    #[test]
    fn a_failover_of_redis_itself_is_one_transaction_and_the_reply_to_failover_decides() {
        let order = Order::Yield { to: "10.0.0.2:6379".parse().unwrap(), host: None, ms: 70 };
        let expected = ["MULTI", "CLIENT PAUSE 70 WRITE", "FAILOVER TO 10.0.0.2 6379 TIMEOUT 70", "EXEC", "INFO"];
        assert_eq!(sent(&order), expected);
        let exec = |second: RedisReply| RedisReply::Array(vec![RedisReply::OK, second]);
        let exec_outcome = |exec: RedisReply| outcome(&order, &[RedisReply::OK, queued(), queued(), exec]);
        assert_eq!(exec_outcome(exec(RedisReply::OK)), OrderPipelineOutcome::Done);
        assert_eq!(exec_outcome(exec(error("ERR x"))), OrderPipelineOutcome::Refused("ERR x".to_owned()));
        // Only CLIENT PAUSE was refused: FAILOVER pauses writes as well.
        let answers = [RedisReply::OK, error("NOPERM"), queued(), error("EXECABORT")];
        let (requests, _) = retry(&order.form(None, ConfigFile::Rewrite), &answers);
        assert_eq!(lines(&requests), ["FAILOVER TO 10.0.0.2 6379 TIMEOUT 70", "INFO"]);
        let answers = [RedisReply::OK, queued(), error("NOPERM"), error("EXECABORT")];
        assert_eq!(outcome(&order, &answers), OrderPipelineOutcome::Refused("NOPERM".to_owned()));
    }

    #[test]
    fn failover_names_the_candidate_by_its_announced_host_name() {
        let order = Order::Yield { to: "10.0.0.2:6379".parse().unwrap(), host: HostName::new("redis-b").ok(), ms: 70 };
        assert_eq!(sent(&order)[2], "FAILOVER TO redis-b 6379 TIMEOUT 70");
    }

    #[test]
    fn taking_back_undoes_a_failover_a_demotion_and_a_pause() {
        let expected = ["FAILOVER ABORT", "SLAVEOF NO ONE", "CLIENT UNPAUSE", "INFO"];
        for failing_over in [None, Some(true)] {
            assert_eq!(lines(&Order::TakeBack.form(failing_over, ConfigFile::Rewrite)), expected);
        }
        let nothing_to_abort = [error("ERR No failover in progress."), RedisReply::OK, RedisReply::OK];
        assert_eq!(outcome(&Order::TakeBack, &nothing_to_abort), OrderPipelineOutcome::Done);
        let to = "10.0.0.2:6379".parse().unwrap();
        assert_eq!(sent(&Order::StepDown { to }), ["SLAVEOF 0.0.0.0 0", "INFO"]);
    }

    #[test]
    fn only_the_order_that_saves_a_start_fence_rewrites_a_fenced_file() {
        for order in [Order::Promote, follow(true), Order::Require { replicas: 1 }] {
            assert!(sent(&order).contains(&"CONFIG REWRITE".to_owned()), "{order}");
            let kept = lines(&order.form(None, ConfigFile::Keep));
            assert!(!kept.contains(&"CONFIG REWRITE".to_owned()), "{order}");
        }
        let saving = Order::SaveFence(ResumedRole::Primary).form(None, ConfigFile::Keep);
        let expected = ["MULTI", "SLAVEOF 0.0.0.0 0", "CONFIG REWRITE", "SLAVEOF NO ONE", "EXEC", "INFO"];
        assert_eq!(lines(&saving), expected);
    }

    #[test]
    fn a_start_fence_that_is_not_saved_is_reported() {
        let saving = Order::SaveFence(ResumedRole::Primary).form(None, ConfigFile::Keep);
        let (ok, unsaved) = (RedisReply::OK, OrderPipelineOutcome::Unsaved("ERR x".to_owned()));
        let executed = |rewrite: RedisReply| {
            let results = RedisReply::Array(vec![ok.clone(), rewrite, ok.clone()]);
            saving.outcome(&[ok.clone(), queued(), queued(), queued(), results])
        };
        assert_eq!(executed(ok.clone()), OrderPipelineOutcome::Done);
        assert_eq!(executed(error("ERR x")), unsaved);
        let denied = [ok.clone(), queued(), error("ERR x"), queued(), error("EXECABORT")];
        assert_eq!(saving.outcome(&denied), unsaved);
        let full = || error("OOM command not allowed when used memory > 'maxmemory'.");
        let (one_by_one, _) = retry(&saving, &[ok.clone(), full(), full(), full(), error("EXECABORT")]);
        assert_eq!(one_by_one.outcome(&[ok.clone(), error("ERR x"), ok.clone()]), unsaved);
    }

    /// Redis replies "REPLICAOF not allowed while failing over", and pauses writes until then.
    #[test]
    fn a_failover_in_progress_is_aborted_in_the_transaction_that_changes_the_role() {
        let failing_over = |order: &Order| lines(&order.form(Some(true), ConfigFile::Rewrite));
        let expected = ["MULTI", "FAILOVER ABORT", "SLAVEOF fd00::1 6380", "CONFIG REWRITE", "EXEC", "INFO"];
        assert_eq!(failing_over(&follow(false)), expected);
        assert_eq!(failing_over(&Order::Promote)[1..3], ["FAILOVER ABORT", "SLAVEOF NO ONE"]);
        assert_eq!(failing_over(&Order::Unpause), sent(&Order::Unpause), "no failover refuses that");
        let requests = follow(false).form(Some(true), ConfigFile::Rewrite);
        let exec =
            |turned: RedisReply| RedisReply::Array(vec![error("ERR No failover in progress."), turned, RedisReply::OK]);
        let whole = |exec: RedisReply| requests.outcome(&[RedisReply::OK, queued(), queued(), queued(), exec]);
        assert_eq!(whole(exec(RedisReply::OK)), OrderPipelineOutcome::Done);
        assert_eq!(whole(exec(error("ERR x"))), OrderPipelineOutcome::Refused("ERR x".to_owned()));
        let no_failover = [RedisReply::OK, error("NOPERM"), queued(), queued(), error("EXECABORT")];
        let (requests, _) = retry(&requests, &no_failover);
        assert_eq!(lines(&requests)[..2], ["MULTI", "SLAVEOF fd00::1 6380"]);
    }
}
