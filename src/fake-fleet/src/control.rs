//! The control port of a simulated fleet: kills, hangs and revives ranges of instances, makes them
//! reject `CONFIG SET`, and reports counters.

use std::ops::RangeInclusive;

use bytes::BytesMut;
use cfgserver_io::net::{Listener, Stream};
use cfgserver_model::Instant;
use cfgserver_model::resp::{Protocol, Reply, Request, RequestDecoder, RequestLimits, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::answer::{number, uppercase_arg};
use crate::listener::{FakeFleetCounters, FleetServer, ListenerState, answer_all};
use crate::state::{FaultAction, RoleFilter};

const HELP: &[&str] = &[
    "FLEET <subcommand>. Subcommands are:",
    "KILL <primaries|replicas|all> [A-B]",
    "    Kill these instances in groups A to B, or in all groups. Returns how many instances changed.",
    "HANG <primaries|replicas|all> [A-B]",
    "    Keep the connections of these instances open, but stop replying.",
    "REVIVE <primaries|replicas|all> [A-B] [EMPTY]",
    "    Resume hung instances, and restart killed ones in their old role, with their old data or EMPTY.",
    "REFUSE <primaries|replicas|all> [A-B]",
    "    Refuse CONFIG SET on these instances. ACCEPT undoes this.",
    "EXTRA-INFO <text>",
    "    Append this text to every INFO reply, for example to give it the size of a real one.",
    "STATUS",
    "    Number of instances that are up, hung or killed, of groups with one primary, and of healthy groups.",
    "STATS [RESET]",
    "    Number of connections, and of calls of each command. RESET sets the counters to 0.",
    "HELP",
    "    Print this help.",
];

/// Serves the control port until the future is dropped.
pub(super) async fn listen(shared: ListenerState, listener: Listener) {
    loop {
        if let Ok((stream, _)) = listener.accept().await {
            shared.tasks.spawn_until_stopped("fleet-control", serve(shared.clone(), stream));
        }
    }
}

async fn serve(shared: ListenerState, mut stream: Stream) {
    if stream.prepare().is_err() {
        return;
    }
    let mut decoder = RequestDecoder::new(RequestLimits::CLIENT);
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    while matches!(stream.read_buf(&mut input).await, Ok(1..)) {
        let answer = |request: Request| answer(&mut shared.lock(), &request, shared.clock.now());
        let answered = answer_all(&mut decoder, &mut input, &mut output, answer);
        if let Err(fault) = &answered {
            let refusal = Reply::error(format!("ERR Protocol error: {fault}"));
            encode(&refusal, Protocol::Resp2, &mut output);
        }
        if stream.write_all_buf(&mut output).await.is_err() || answered.is_err() {
            return;
        }
    }
}

fn answer(server: &mut FleetServer, request: &Request, now: Instant) -> Reply {
    let words: Vec<String> = request.0.iter().map(uppercase_arg).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["PING"] => Reply::Simple("PONG".into()),
        ["COMMAND", ..] => Reply::Array(Vec::new()),
        ["FLEET", "EXTRA-INFO", _] => {
            server.extra_info = String::from_utf8_lossy(&request.0[2]).into_owned();
            Reply::OK
        }
        ["FLEET", "STATUS"] => status(server),
        ["FLEET", "STATS"] => stats(server),
        ["FLEET", "STATS", "RESET"] => {
            server.counters = FakeFleetCounters::default();
            Reply::OK
        }
        ["FLEET", "HELP"] | ["HELP"] => {
            let lines = HELP.iter().map(|line| Reply::Simple((*line).into()));
            Reply::Array(lines.collect())
        }
        ["FLEET", verb, selection, rest @ ..] => match action(verb, selection, rest) {
            Ok((action, selection, numbers)) => number(server.act(action, selection, numbers, now)),
            Err(text) => Reply::error(text),
        },
        _ => Reply::error("ERR unknown request. Try FLEET HELP."),
    }
}

/// A parsed `FLEET` command: the action, the instances to select, and the range of group numbers.
type FaultCommand = (FaultAction, RoleFilter, RangeInclusive<u32>);

fn action(verb: &str, selection: &str, rest: &[&str]) -> Result<FaultCommand, String> {
    let (range, is_empty) = match rest {
        [] => (None, false),
        ["EMPTY"] => (None, true),
        [range] => (Some(*range), false),
        [range, "EMPTY"] => (Some(*range), true),
        _ => return Err("ERR too many arguments. Try FLEET HELP.".to_owned()),
    };
    let action = match (verb, is_empty) {
        ("KILL", false) => FaultAction::Kill,
        ("HANG", false) => FaultAction::Hang,
        ("REVIVE", false) => FaultAction::Revive,
        ("REVIVE", true) => FaultAction::ReviveEmpty,
        ("REFUSE", false) => FaultAction::Refuse,
        ("ACCEPT", false) => FaultAction::Accept,
        _ => return Err(format!("ERR unknown subcommand '{verb}'. Try FLEET HELP.")),
    };
    let selection = match selection {
        "PRIMARIES" => RoleFilter::Primaries,
        "REPLICAS" => RoleFilter::Replicas,
        "ALL" => RoleFilter::All,
        other => return Err(format!("ERR '{other}' is not one of primaries, replicas, all")),
    };
    let numbers = range.map_or(Some(0..=u32::MAX), numbers);
    let numbers =
        numbers.ok_or_else(|| format!("ERR '{}' is not a range of groups, A-B", range.unwrap_or_default()))?;
    Ok((action, selection, numbers))
}

/// Parses `A-B` or `A`.
fn numbers(text: &str) -> Option<RangeInclusive<u32>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let numbers = first.parse().ok()?..=last.parse().ok()?;
    (!numbers.is_empty()).then_some(numbers)
}

fn pairs(pairs: impl IntoIterator<Item = (String, u64)>) -> Reply {
    let pairs = pairs.into_iter();
    Reply::Map(pairs.map(|(name, count)| (Reply::bulk(name), number(count))).collect())
}

fn status(server: &FleetServer) -> Reply {
    let count = server.fleet.count();
    let lines = [
        ("groups", server.fleet.layout.groups as usize),
        ("instances", server.fleet.instances.len()),
        ("up", count.up),
        ("hung", count.hung),
        ("killed", count.killed),
        ("groups-with-one-primary", count.one_primary),
        ("groups-well", count.healthy),
    ];
    pairs(lines.map(|(name, count)| (name.to_owned(), count as u64)))
}

fn stats(server: &FleetServer) -> Reply {
    let counters = &server.counters;
    let total = [
        ("connections", server.connected() as u64),
        ("connections-accepted", counters.connections),
        ("commands", counters.commands.values().sum()),
    ];
    let total = total.map(|(name, count)| (name.to_owned(), count));
    let each = counters.commands.iter();
    let each = each.map(|(name, count)| (format!("command-{}", name.to_ascii_lowercase()), *count));
    pairs(total.into_iter().chain(each))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::resp::split_line;

    use super::*;
    use crate::state::tests::fleet;

    const NOW: Instant = Instant(1_000_000);

    fn call(server: &mut FleetServer, line: &str) -> Reply {
        answer(server, &Request(split_line(line.as_bytes()).unwrap()), NOW)
    }

    fn number(reply: &Reply, name: &str) -> i64 {
        let Reply::Map(pairs) = reply else { panic!("{reply:?}") };
        let found = pairs.iter().find(|(key, _)| *key == Reply::bulk(name));
        let Some((_, Reply::Integer(number))) = found else { panic!("{name} in {reply:?}") };
        *number
    }

    #[test]
    fn ranges_are_killed_and_revived() {
        let mut server = FleetServer::new(fleet(10, 1));
        assert_eq!(call(&mut server, "FLEET KILL primaries 0-3"), Reply::Integer(4));
        assert_eq!(call(&mut server, "fleet hang replicas 9"), Reply::Integer(1));
        let status = call(&mut server, "FLEET STATUS");
        assert_eq!((number(&status, "killed"), number(&status, "hung")), (4, 1));
        assert_eq!(number(&status, "groups-with-one-primary"), 6);
        assert_eq!(call(&mut server, "FLEET REVIVE all"), Reply::Integer(5));
        assert_eq!(number(&call(&mut server, "FLEET STATUS"), "groups-well"), 10);
    }

    #[test]
    fn extra_info_keeps_its_letter_case() {
        let mut server = FleetServer::new(fleet(1, 1));
        assert_eq!(call(&mut server, r#"fleet extra-info "os:Linux\r\n""#), Reply::OK);
        assert_eq!(server.extra_info, "os:Linux\r\n");
    }

    #[test]
    fn malformed_requests_are_refused_and_change_nothing() {
        let mut server = FleetServer::new(fleet(2, 1));
        for line in [
            "FLEET KILL some",
            "FLEET KILL all 3-1",
            "FLEET KILL all x",
            "FLEET KILL all 0-1 EMPTY",
            "FLEET KILL all 0 1 2",
            "FLEET BURN all",
            "FLEET",
            "KILL all",
        ] {
            assert!(matches!(call(&mut server, line), Reply::Error(_)), "{line}");
        }
        assert_eq!(server.fleet.count().up, 4);
    }
}
