//! Translates orders into requests.

use bytes::Bytes;
use cfgserver_failover::planner::Order;
use cfgserver_model::{Address, HostName, InstanceInfo};

use crate::Form;
use crate::link::request;

/// How Redis is told an order.
pub(super) trait OrderRequests {
    /// Builds the requests for the order, as one transaction where possible. `failing_over` comes
    /// from the instance's INFO and says whether its own `FAILOVER` is in progress.
    fn form(&self, failing_over: Option<bool>) -> Form;
}

impl OrderRequests for Order {
    fn form(&self, failing_over: Option<bool>) -> Form {
        let mut parts = Vec::new();
        // Redis refuses SLAVEOF during its own FAILOVER and pauses writes, and a FAILOVER whose target is gone never
        // ends. ABORT is in the same transaction, because otherwise a primary that becomes a replica would accept the
        // paused writes for a moment, and lose them.
        if matches!(self, Self::Promote | Self::Follow { .. }) && failing_over == Some(true) {
            parts.push(request(["FAILOVER", "ABORT"]));
        }
        if let Self::Yield { ms, .. } = self {
            // FAILOVER itself ends its pause when it is done. Clients are still connected to the old primary then, so a
            // pause of its own has to hold their writes back for longer.
            parts.push(request(["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]));
        }
        if let Self::Follow { primary, .. } = self
            && InstanceInfo::is_detached_from_reads(*primary)
        {
            // What it follows then says what it had before. In one transaction, a leader that dies leaves either both or neither.
            parts.push(request(["CONFIG", "SET", InstanceInfo::STALE_READS, "no"]));
        }
        if *self == Self::TakeBack {
            // FAILOVER ABORT fails without effect if the instance has no FAILOVER or none is in progress.
            parts.extend([
                request(["FAILOVER", "ABORT"]),
                command(self),
                request(["CLIENT", "UNPAUSE"]),
            ]);
            return Form::one_by_one(parts, None);
        }
        let decisive = parts.len();
        parts.push(command(self));
        let (changes_role, disconnects) = match self {
            Self::Promote => (true, true),
            Self::Follow { disconnect_clients, .. } => (true, *disconnect_clients),
            _ => (false, false),
        };
        if changes_role {
            parts.push(request(["CONFIG", "REWRITE"]));
        }
        if disconnects {
            parts.push(request(["CLIENT", "KILL", "TYPE", "normal"]));
            parts.push(request(["CLIENT", "KILL", "TYPE", "pubsub"]));
        }
        Form::new(parts, decisive)
    }
}

/// The command whose reply decides about the outcome.
fn command(order: &Order) -> Vec<Bytes> {
    match order {
        Order::Promote => request(["SLAVEOF", "NO", "ONE"]),
        Order::Follow { primary, host, .. } => {
            let host = told_as(*primary, host.as_ref());
            request(["SLAVEOF", &host, &primary.port.to_string()])
        }
        Order::Pause { ms } => request(["CLIENT", "PAUSE", &ms.to_string(), "WRITE"]),
        Order::Unpause => request(["CLIENT", "UNPAUSE"]),
        Order::Hold | Order::StepDown { .. } => request(["SLAVEOF", InstanceInfo::NO_PRIMARY, "0"]),
        Order::Yield { to, host, ms } => request([
            "FAILOVER",
            "TO",
            &told_as(*to, host.as_ref()),
            &to.port.to_string(),
            "TIMEOUT",
            &ms.to_string(),
        ]),
        Order::TakeBack => request(["SLAVEOF", "NO", "ONE"]),
    }
}

fn told_as(address: Address, host: Option<&HostName>) -> String {
    host.map_or_else(|| address.ip.to_string(), |host| host.as_str().to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::order_form::shown;
    use crate::{Answer, Reading};

    fn lines(requests: &Form) -> Vec<String> {
        requests.requests.iter().map(|request| shown(request)).collect()
    }

    fn sent(order: &Order) -> Vec<String> {
        lines(&order.form(None))
    }

    fn outcome(order: &Order, answers: &[Answer]) -> Reading {
        order.form(Some(false)).read(answers)
    }

    /// The next requests after these replies, and the parts that were refused.
    fn retry(requests: &Form, answers: &[Answer]) -> (Form, String) {
        match requests.read(answers) {
            Reading::Again {
                form: requests,
                without: refused,
            } => (requests, refused),
            other => panic!("{other:?}"),
        }
    }

    fn follow(disconnect_clients: bool) -> Order {
        Order::Follow {
            host: None,
            primary: "[fd00::1]:6380".parse().unwrap(),
            disconnect_clients,
        }
    }

    fn error(text: &'static str) -> Answer {
        Answer::error(text)
    }

    fn queued() -> Answer {
        Answer::Simple("QUEUED".into())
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
        assert_eq!(sent(&Order::Pause { ms: 70 }), ["CLIENT PAUSE 70 WRITE", "INFO"]);
    }

    #[test]
    fn an_instance_stops_to_serve_reads_in_the_transaction_that_detaches_it() {
        let detach = |host| Order::Follow {
            host: None,
            primary: Address {
                ip: IpAddr::V4(host),
                port: 0,
            },
            disconnect_clients: false,
        };
        let served = detach(InstanceInfo::DETACHED_SERVED);
        let expected = [
            "MULTI",
            "CONFIG SET slave-serve-stale-data no",
            "SLAVEOF 127.0.0.1 0",
            "CONFIG REWRITE",
            "EXEC",
            "INFO",
        ];
        assert_eq!(sent(&served), expected);
        let refused = [Answer::OK, error("NOPERM"), queued(), queued(), error("EXECABORT")];
        let (without, _) = retry(&served.form(None), &refused);
        assert_eq!(lines(&without)[1..3], ["SLAVEOF 127.0.0.1 0", "CONFIG REWRITE"]);
        assert_eq!(
            sent(&detach(InstanceInfo::DETACHED_SILENT))[1],
            "SLAVEOF 127.0.0.2 0",
            "it did not serve them before"
        );
    }

    #[test]
    fn the_reply_to_the_command_itself_decides() {
        let exec = |first: Answer| Answer::Array(vec![first, error("ERR no config file")]);
        let exec_outcome = |exec: Answer| outcome(&follow(false), &[Answer::OK, queued(), queued(), exec]);
        assert_eq!(exec_outcome(exec(Answer::OK)), Reading::Done);
        assert_eq!(
            exec_outcome(exec(error("ERR no"))),
            Reading::Refused("ERR no".to_owned())
        );
        assert!(matches!(exec_outcome(Answer::Array(Vec::new())), Reading::Refused(_)));
        assert!(matches!(outcome(&follow(false), &[Answer::OK]), Reading::Refused(_)));
        assert_eq!(outcome(&Order::Unpause, &[Answer::OK]), Reading::Done);
        assert_eq!(
            outcome(&Order::Unpause, &[error("ERR no")]),
            Reading::Refused("ERR no".to_owned())
        );
    }

    #[test]
    fn a_refused_part_is_left_out_and_the_others_are_sent_again() {
        let no_config = [
            Answer::OK,
            queued(),
            error("ERR unknown command 'CONFIG'"),
            queued(),
            queued(),
            error("EXECABORT"),
        ];
        let (requests, without) = retry(&Order::Promote.form(None), &no_config);
        let expected = [
            "MULTI",
            "SLAVEOF NO ONE",
            "CLIENT KILL TYPE normal",
            "CLIENT KILL TYPE pubsub",
            "EXEC",
            "INFO",
        ];
        assert_eq!(lines(&requests), expected);
        assert!(without.starts_with("CONFIG REWRITE: ERR unknown command"), "{without}");
        let results = Answer::Array(vec![Answer::OK, Answer::Integer(1), Answer::Integer(0)]);
        let answers = [Answer::OK, queued(), queued(), queued(), results];
        assert_eq!(requests.read(&answers), Reading::Done);

        let no_kill = [
            Answer::OK,
            queued(),
            queued(),
            error("NOPERM"),
            error("NOPERM"),
            error("EXECABORT"),
        ];
        let (requests, _) = retry(&Order::Promote.form(None), &no_kill);
        assert_eq!(
            lines(&requests),
            ["MULTI", "SLAVEOF NO ONE", "CONFIG REWRITE", "EXEC", "INFO"]
        );
        let answers = [Answer::OK, queued(), error("NOPERM"), error("EXECABORT")];
        let (requests, _) = retry(&requests, &answers);
        assert_eq!(lines(&requests), ["SLAVEOF NO ONE", "INFO"]);
        assert_eq!(requests.read(&[Answer::OK]), Reading::Done);
    }

    #[test]
    fn a_refused_order_is_not_sent_again() {
        let answers = [Answer::OK, error("NOPERM"), error("NOPERM"), error("EXECABORT")];
        assert_eq!(outcome(&follow(false), &answers), Reading::Refused("NOPERM".to_owned()));
    }

    #[test]
    fn without_exec_the_parts_are_sent_one_by_one() {
        let answers = [Answer::OK, queued(), queued(), error("ERR unknown command 'EXEC'")];
        let (requests, without) = retry(&follow(false).form(None), &answers);
        let expected = ["DISCARD", "SLAVEOF fd00::1 6380", "CONFIG REWRITE", "INFO"];
        assert_eq!(lines(&requests), expected);
        assert!(without.starts_with("EXEC: ERR"), "{without}");
        assert_eq!(requests.read(&[Answer::OK, Answer::OK, error("ERR")]), Reading::Done);
        let still_open = requests.read(&[error("NOPERM"), queued(), queued()]);
        assert!(matches!(still_open, Reading::Refused(_)), "{still_open:?}");
    }

    #[test]
    fn a_full_instance_gets_the_order_without_a_transaction() {
        let full = || error("OOM command not allowed when used memory > 'maxmemory'.");
        let after = |order: &Order, answers: &[Answer]| retry(&order.form(Some(true)), answers).0;
        let answers = [Answer::OK, full(), full(), full(), error("EXECABORT")];
        let requests = after(&follow(false), &answers);
        let expected = ["FAILOVER ABORT", "SLAVEOF fd00::1 6380", "CONFIG REWRITE", "INFO"];
        assert_eq!(lines(&requests), expected);
        assert_eq!(
            requests.read(&[error("ERR none"), Answer::OK, error("ERR no file")]),
            Reading::Done
        );
        let refused = requests.read(&[error("ERR none"), error("ERR x")]);
        assert_eq!(refused, Reading::Refused("ERR x".to_owned()));
        // It became full while the transaction was queued, and one part is forbidden.
        let answers = [
            Answer::OK,
            queued(),
            full(),
            error("NOPERM"),
            full(),
            full(),
            error("EXECABORT"),
        ];
        let requests = after(&Order::Promote, &answers);
        assert_eq!(lines(&requests)[1..3], ["SLAVEOF NO ONE", "CLIENT KILL TYPE normal"]);
    }

    #[test]
    fn without_multi_the_commands_have_taken_effect_one_by_one() {
        let answers = [
            error("ERR unknown command"),
            Answer::OK,
            error("ERR x"),
            error("ERR EXEC without MULTI"),
        ];
        assert_eq!(outcome(&follow(false), &answers), Reading::Done);
        let answers = [error("LOADING"), error("LOADING"), error("LOADING"), error("LOADING")];
        assert_eq!(
            outcome(&follow(false), &answers),
            Reading::Refused("LOADING".to_owned())
        );
    }

    #[test]
    fn a_failover_of_redis_itself_is_one_transaction_and_the_reply_to_failover_decides() {
        let order = Order::Yield {
            to: "10.0.0.2:6379".parse().unwrap(),
            host: None,
            ms: 70,
        };
        let expected = [
            "MULTI",
            "CLIENT PAUSE 70 WRITE",
            "FAILOVER TO 10.0.0.2 6379 TIMEOUT 70",
            "EXEC",
            "INFO",
        ];
        assert_eq!(sent(&order), expected);
        let exec = |second: Answer| Answer::Array(vec![Answer::OK, second]);
        let exec_outcome = |exec: Answer| outcome(&order, &[Answer::OK, queued(), queued(), exec]);
        assert_eq!(exec_outcome(exec(Answer::OK)), Reading::Done);
        assert_eq!(exec_outcome(exec(error("ERR x"))), Reading::Refused("ERR x".to_owned()));
        // Only CLIENT PAUSE was refused: FAILOVER pauses writes as well.
        let answers = [Answer::OK, error("NOPERM"), queued(), error("EXECABORT")];
        let (requests, _) = retry(&order.form(None), &answers);
        assert_eq!(lines(&requests), ["FAILOVER TO 10.0.0.2 6379 TIMEOUT 70", "INFO"]);
        let answers = [Answer::OK, queued(), error("NOPERM"), error("EXECABORT")];
        assert_eq!(outcome(&order, &answers), Reading::Refused("NOPERM".to_owned()));
    }

    #[test]
    fn failover_names_the_candidate_by_its_announced_host_name() {
        let order = Order::Yield {
            to: "10.0.0.2:6379".parse().unwrap(),
            host: HostName::new("redis-b").ok(),
            ms: 70,
        };
        assert_eq!(sent(&order)[2], "FAILOVER TO redis-b 6379 TIMEOUT 70");
    }

    #[test]
    fn taking_back_undoes_a_failover_a_demotion_and_a_pause() {
        let expected = ["FAILOVER ABORT", "SLAVEOF NO ONE", "CLIENT UNPAUSE", "INFO"];
        for failing_over in [None, Some(true)] {
            assert_eq!(lines(&Order::TakeBack.form(failing_over)), expected);
        }
        let nothing_to_abort = [error("ERR No failover in progress."), Answer::OK, Answer::OK];
        assert_eq!(outcome(&Order::TakeBack, &nothing_to_abort), Reading::Done);
        let to = "10.0.0.2:6379".parse().unwrap();
        let step_down = Order::StepDown { to };
        assert_eq!(sent(&step_down), ["SLAVEOF 0.0.0.0 0", "INFO"]);
    }

    /// Redis replies "REPLICAOF not allowed while failing over", and pauses writes until then.
    #[test]
    fn a_failover_in_progress_is_aborted_in_the_transaction_that_changes_the_role() {
        let failing_over = |order: &Order| lines(&order.form(Some(true)));
        let expected = [
            "MULTI",
            "FAILOVER ABORT",
            "SLAVEOF fd00::1 6380",
            "CONFIG REWRITE",
            "EXEC",
            "INFO",
        ];
        assert_eq!(failing_over(&follow(false)), expected);
        assert_eq!(
            failing_over(&Order::Promote)[1..3],
            ["FAILOVER ABORT", "SLAVEOF NO ONE"]
        );
        assert_eq!(
            failing_over(&Order::Unpause),
            sent(&Order::Unpause),
            "no failover refuses that"
        );
        let requests = follow(false).form(Some(true));
        let exec = |turned: Answer| Answer::Array(vec![error("ERR No failover in progress."), turned, Answer::OK]);
        let whole = |exec: Answer| requests.read(&[Answer::OK, queued(), queued(), queued(), exec]);
        assert_eq!(whole(exec(Answer::OK)), Reading::Done);
        assert_eq!(whole(exec(error("ERR x"))), Reading::Refused("ERR x".to_owned()));
        let no_failover = [Answer::OK, error("NOPERM"), queued(), queued(), error("EXECABORT")];
        let (requests, _) = retry(&requests, &no_failover);
        assert_eq!(lines(&requests)[..2], ["MULTI", "SLAVEOF fd00::1 6380"]);
    }
}
