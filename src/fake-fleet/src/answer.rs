//! Command handlers of a simulated instance, including those that change its state: `SLAVEOF`,
//! `CLIENT`, `CONFIG`.

use std::net::Ipv4Addr;

use bytes::{Bytes, BytesMut};
use cfgserver_model::resp::{Protocol, Reply, Request, encode, glob_matches};
use cfgserver_model::{Address, InstanceInfo, Instant};

use crate::listener::{FakeFleetClient, FleetServer};
use crate::{cluster, info, stream};

/// State of one client connection to a simulated instance.
pub(super) struct FakeSession {
    pub(super) index: usize,
    pub(super) id: u64,
    queued: Option<MultiQueue>,
}

/// The commands queued since `MULTI`.
#[derive(Default)]
struct MultiQueue {
    requests: Vec<(FakeCommandHandler, Request)>,
    /// Whether a command was rejected while queueing, so that `EXEC` must fail.
    has_errors: bool,
}

/// A function that executes one command, given the session and the arguments.
type FakeCommandHandler = fn(&mut FleetServer, &FakeSession, &[Bytes], Instant) -> Reply;

impl FakeSession {
    pub(super) fn new(index: usize, id: u64) -> Self {
        Self { index, id, queued: None }
    }
}

/// Executes a command, or queues it inside `MULTI`, and returns the reply.
pub(super) fn answer(server: &mut FleetServer, session: &mut FakeSession, request: Request, now: Instant) -> Reply {
    let name = uppercase_arg(request.name());
    let Some(handler) = handler(&name) else {
        if let Some(queue) = &mut session.queued {
            queue.has_errors = true;
        }
        let name = String::from_utf8_lossy(request.name()).into_owned();
        return Reply::error(format!("ERR unknown command '{name}', with args beginning with: "));
    };
    *server.counters.commands.entry(name.clone()).or_default() += 1;
    match (name.as_str(), session.queued.take()) {
        ("MULTI", None) => {
            session.queued = Some(MultiQueue::default());
            Reply::OK
        }
        ("MULTI", Some(queue)) => {
            session.queued = Some(queue);
            Reply::error("ERR MULTI calls can not be nested")
        }
        ("EXEC", None) => Reply::error("ERR EXEC without MULTI"),
        ("EXEC", Some(queue)) if queue.has_errors => {
            Reply::error("EXECABORT Transaction discarded because of previous errors.")
        }
        ("EXEC", Some(queue)) => {
            let answer =
                |(handler, request): &(FakeCommandHandler, Request)| handler(server, session, &request.0[1..], now);
            Reply::Array(queue.requests.iter().map(answer).collect())
        }
        ("DISCARD", None) => Reply::error("ERR DISCARD without MULTI"),
        ("DISCARD", Some(_)) => Reply::OK,
        (_, Some(mut queue)) => {
            queue.requests.push((handler, request));
            session.queued = Some(queue);
            Reply::Simple("QUEUED".into())
        }
        (_, None) => handler(server, session, &request.0[1..], now),
    }
}

/// Returns the handler for an upper-case command name, or `None` for an unknown command.
fn handler(name: &str) -> Option<FakeCommandHandler> {
    let handler: FakeCommandHandler = match name {
        "PING" => |_, _, arguments, _| {
            let text = arguments.first();
            text.map_or(Reply::Simple("PONG".into()), |text| Reply::Bulk(text.clone()))
        },
        "INFO" => |server, session, _, now| {
            let clients = server.clients[session.index].len();
            Reply::bulk(info::info(&mut server.fleet, session.index, clients, now) + &server.extra_info)
        },
        "PSYNC" => |server, session, arguments, _| stream::psync(server, session.index, session.id, arguments),
        "REPLCONF" => |_, _, arguments, _| match arguments.first().map(uppercase_arg).as_deref() {
            // Redis does not reply to REPLCONF ACK.
            Some("ACK") => Reply::NOTHING,
            _ => Reply::OK,
        },
        "ROLE" => |server, session, _, now| info::role(&mut server.fleet, session.index, now),
        "SLAVEOF" | "REPLICAOF" => |server, session, arguments, now| replicaof(server, session.index, arguments, now),
        "CLIENT" => client,
        "CLUSTER" => {
            |server, session, arguments, now| cluster::answer(&mut server.fleet, session.index, arguments, now)
        }
        "CONFIG" => |server, session, arguments, _| config(server, session.index, arguments),
        "SUBSCRIBE" => |server, session, arguments, _| subscribe(server, session, arguments),
        "UNSUBSCRIBE" => |server, session, arguments, _| unsubscribe(server, session, arguments),
        "PUBLISH" => |server, session, arguments, _| publish(server, session.index, arguments),
        "PUBSUB" => {
            |server, session, arguments, _| subscribers(server, session.index, arguments.get(1..).unwrap_or_default())
        }
        "AUTH" => |_, _, _, _| {
            Reply::error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            )
        },
        "SCRIPT" => |_, _, _, _| Reply::error("NOTBUSY No scripts in execution right now."),
        // An interactive redis-cli sends COMMAND DOCS first.
        "COMMAND" => |_, _, _, _| Reply::Array(Vec::new()),
        "DISCARD" | "EXEC" | "MULTI" | "QUIT" | "SELECT" => |_, _, _, _| Reply::OK,
        _ => return None,
    };
    Some(handler)
}

/// The confirmation of SUBSCRIBE or UNSUBSCRIBE for one channel, with the number of subscribed channels.
fn confirmation(kind: &str, channel: Option<&Bytes>, count: usize) -> Reply {
    let channel = channel.map_or(Reply::Null, |channel| Reply::Bulk(channel.clone()));
    Reply::Array(vec![Reply::bulk(kind), channel, number(count)])
}

fn subscribe(server: &mut FleetServer, session: &FakeSession, channels: &[Bytes]) -> Reply {
    let Some(client) = server.clients[session.index].get_mut(&session.id) else {
        return Reply::NOTHING;
    };
    let one = |channel: &Bytes| {
        client.channels.insert(channel.clone());
        confirmation("subscribe", Some(channel), client.channels.len())
    };
    Reply::Many(channels.iter().map(one).collect())
}

fn unsubscribe(server: &mut FleetServer, session: &FakeSession, channels: &[Bytes]) -> Reply {
    let Some(client) = server.clients[session.index].get_mut(&session.id) else {
        return Reply::NOTHING;
    };
    let all: Vec<Bytes> = match channels {
        [] => client.channels.iter().cloned().collect(),
        named => named.to_vec(),
    };
    if all.is_empty() {
        return confirmation("unsubscribe", None, 0);
    }
    let one = |channel: &Bytes| {
        client.channels.remove(channel);
        confirmation("unsubscribe", Some(channel), client.channels.len())
    };
    Reply::Many(all.iter().map(one).collect())
}

/// The reply to PUBSUB NUMSUB: each channel with the number of its subscribers.
fn subscribers(server: &FleetServer, index: usize, channels: &[Bytes]) -> Reply {
    let count = |channel: &Bytes| {
        let clients = server.clients[index].values();
        clients.filter(|client| client.channels.contains(channel)).count()
    };
    let each = |channel: &Bytes| [Reply::Bulk(channel.clone()), number(count(channel))];
    Reply::Array(channels.iter().flat_map(each).collect())
}

/// Handles PUBLISH: sends the message to the subscribers of the channel at this instance.
fn publish(server: &mut FleetServer, index: usize, arguments: &[Bytes]) -> Reply {
    let [channel, text] = arguments else {
        return Reply::error("ERR wrong number of arguments for 'publish' command");
    };
    let message = Reply::Array(vec![Reply::bulk("message"), Reply::Bulk(channel.clone()), Reply::Bulk(text.clone())]);
    let mut bytes = BytesMut::new();
    encode(&message, Protocol::Resp2, &mut bytes);
    let bytes = bytes.freeze();
    let mut receivers = 0;
    server.clients[index].retain(|_, client| {
        if !client.channels.contains(channel) {
            return true;
        }
        receivers += 1;
        client.outbox.try_send(bytes.clone()).is_ok()
    });
    Reply::Integer(receivers)
}

const SYNTAX: &str = "ERR syntax error";

/// Converts a command argument to upper case, for comparisons.
pub(super) fn uppercase_arg(argument: impl AsRef<[u8]>) -> String {
    String::from_utf8_lossy(argument.as_ref()).to_ascii_uppercase()
}

/// Builds an integer reply, saturating at `i64::MAX`.
pub(super) fn number(number: impl TryInto<i64>) -> Reply {
    Reply::Integer(number.try_into().unwrap_or(i64::MAX))
}

/// Handles `SLAVEOF host port` and `SLAVEOF NO ONE`.
pub(super) fn replicaof(server: &mut FleetServer, index: usize, arguments: &[Bytes], now: Instant) -> Reply {
    let [host, port] = arguments else {
        return Reply::error("ERR wrong number of arguments for 'slaveof' command");
    };
    let primary = if (uppercase_arg(host), uppercase_arg(port)) == ("NO".to_owned(), "ONE".to_owned()) {
        None
    } else if (host.as_ref(), port.as_ref()) == (InstanceInfo::NO_PRIMARY.as_bytes(), b"0") {
        let ip = Ipv4Addr::UNSPECIFIED.into();
        Some(Address { ip, port: 0 })
    } else {
        match Address::parse(&String::from_utf8_lossy(host), &String::from_utf8_lossy(port)) {
            Ok(address) => Some(address),
            Err(_) => return Reply::error("ERR Invalid master port"),
        }
    };
    server.fleet.set_primary(index, primary, now);
    Reply::OK
}

/// The supported `CONFIG` settings, with their default values.
const SETTINGS: &[(&str, &str)] = &[
    ("appendfsync", "everysec"),
    ("hz", "10"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("maxmemory-samples", "5"),
    ("save", "3600 1 300 100 60 10000"),
    ("tcp-keepalive", "300"),
    ("timeout", "0"),
];

/// Handles CONFIG. Settings can be read and changed, and have no effect.
pub(super) fn config(server: &mut FleetServer, index: usize, arguments: &[Bytes]) -> Reply {
    let instance = &mut server.fleet.instances[index];
    let text = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
    match (arguments.first().map(uppercase_arg).as_deref(), arguments) {
        (Some("GET"), [_, pattern]) => {
            let matching = SETTINGS.iter().filter(|(name, _)| glob_matches(pattern, name.as_bytes()));
            let pair = |(name, usual): &(&str, &str)| {
                let value = instance.settings.get(*name).map_or(*usual, String::as_str);
                Reply::bulks([*name, value])
            };
            Reply::Array(matching.flat_map(pair).collect())
        }
        (Some("SET"), [_, name, _]) if instance.refuses_settings => {
            let name = text(name);
            Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}')"))
        }
        (Some("SET"), [_, name, value]) => {
            let name = text(name).to_ascii_lowercase();
            if !SETTINGS.iter().any(|(known, _)| *known == name) {
                return Reply::error("ERR Unknown option or number of arguments for CONFIG SET");
            }
            instance.settings.insert(name, text(value));
            Reply::OK
        }
        (Some("REWRITE" | "RESETSTAT"), [_]) => Reply::OK,
        _ => Reply::error(SYNTAX),
    }
}

/// Handles the CLIENT subcommands that monitors use. PAUSE has no effect, because there are no writes to pause.
pub(super) fn client(server: &mut FleetServer, session: &FakeSession, arguments: &[Bytes], now: Instant) -> Reply {
    let clients = &mut server.clients[session.index];
    match arguments.first().map(uppercase_arg).as_deref() {
        Some("SETNAME") => {
            let name = arguments.get(1).map(|name| String::from_utf8_lossy(name).into_owned());
            if let (Some(client), Some(name)) = (clients.get_mut(&session.id), name) {
                client.name = name;
            }
            Reply::OK
        }
        Some("GETNAME") => clients.get(&session.id).map_or(Reply::Null, |client| Reply::bulk(&client.name)),
        Some("ID") => number(session.id),
        Some("LIST") => {
            let lines = clients.iter().map(|(id, client)| line(*id, client, now));
            Reply::bulk(lines.collect::<String>())
        }
        Some("KILL") => kill(server, session, &arguments[1..]),
        Some("PAUSE" | "UNPAUSE" | "SETINFO" | "REPLY" | "NO-EVICT") => Reply::OK,
        _ => Reply::error(SYNTAX),
    }
}

fn line(id: u64, client: &FakeFleetClient, now: Instant) -> String {
    let age_s = now.since(client.since) / 1_000;
    let (peer, name, channels) = (&client.peer, &client.name, client.channels.len());
    format!(
        "id={id} addr={peer} name={name} age={age_s} idle=0 flags=N db=0 sub={channels} psub=0 cmd=ping user=default\n"
    )
}

/// Handles `CLIENT KILL ID id` and `CLIENT KILL TYPE normal|pubsub`. The caller's connection stays open.
fn kill(server: &mut FleetServer, session: &FakeSession, arguments: &[Bytes]) -> Reply {
    let [filter, value, ..] = arguments else {
        return Reply::error(SYNTAX);
    };
    let (filter, value) = (uppercase_arg(filter), uppercase_arg(value));
    let matches = |id: u64, client: &FakeFleetClient| match (filter.as_str(), value.as_str()) {
        ("ID", value) => value == id.to_string(),
        ("TYPE", "NORMAL") => client.channels.is_empty(),
        ("TYPE", "PUBSUB") => !client.channels.is_empty(),
        _ => false,
    };
    let clients = &mut server.clients[session.index];
    let before = clients.len();
    clients.retain(|id, client| *id == session.id || !matches(*id, client));
    number(before - clients.len())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::resp::split_line;

    use super::*;
    use crate::state::tests::fleet;

    const NOW: Instant = Instant(1_000_000);

    struct Connections {
        server: FleetServer,
        sessions: Vec<FakeSession>,
        outboxes: Vec<tokio::sync::mpsc::Receiver<Bytes>>,
    }

    impl Connections {
        /// One connection to each instance of a group with one replica.
        fn new() -> Self {
            let mut server = FleetServer::new(fleet(1, 1));
            let (mut sessions, mut outboxes) = (Vec::new(), Vec::new());
            for index in 0..2 {
                let (id, outbox) = server.add_client(index, "127.0.0.1:1".to_owned(), NOW);
                sessions.push(FakeSession::new(index, id));
                outboxes.push(outbox);
            }
            Self { server, sessions, outboxes }
        }

        fn call(&mut self, session: usize, line: &str) -> Reply {
            let request = Request(split_line(line.as_bytes()).unwrap());
            answer(&mut self.server, &mut self.sessions[session], request, NOW)
        }
    }

    #[test]
    fn commands_are_known_in_any_case() {
        assert!(handler(&uppercase_arg("Ping")).is_some() && handler("NONSENSE").is_none());
    }

    #[test]
    fn slaveof_in_a_transaction_changes_the_role() {
        let mut connections = Connections::new();
        assert_eq!(connections.call(1, "MULTI"), Reply::OK);
        assert_eq!(connections.call(1, "slaveof no one"), Reply::Simple("QUEUED".into()));
        assert_eq!(connections.call(1, "CONFIG REWRITE"), Reply::Simple("QUEUED".into()));
        assert!(!connections.server.fleet.instances[1].is_primary());
        assert_eq!(connections.call(1, "EXEC"), Reply::Array(vec![Reply::OK, Reply::OK]));
        assert!(connections.server.fleet.instances[1].is_primary());
        assert_eq!(connections.call(0, "SLAVEOF 127.101.0.1 7000"), Reply::OK);
        assert_eq!(connections.server.fleet.instances[0].link_down_since, None);
        assert_eq!(connections.server.fleet.count().healthy, 1);
    }

    #[test]
    fn a_transaction_with_an_unknown_command_is_aborted() {
        let mut connections = Connections::new();
        connections.call(1, "MULTI");
        connections.call(1, "SLAVEOF NO ONE");
        assert!(matches!(connections.call(1, "NONSENSE"), Reply::Error(_)));
        assert!(matches!(connections.call(1, "EXEC"), Reply::Error(text) if text.starts_with("EXECABORT")));
        assert!(!connections.server.fleet.instances[1].is_primary());
    }

    #[test]
    fn published_messages_reach_the_subscribers_of_the_same_instance() {
        let mut connections = Connections::new();
        let (other, mut outbox) = connections.server.add_client(0, "127.0.0.1:2".to_owned(), NOW);
        let mut subscriber = FakeSession::new(0, other);
        let subscribe = Request(split_line(b"SUBSCRIBE __sentinel__:hello").unwrap());
        answer(&mut connections.server, &mut subscriber, subscribe, NOW);
        assert_eq!(connections.call(0, "PUBLISH __sentinel__:hello hi"), Reply::Integer(1));
        assert_eq!(connections.call(1, "PUBLISH __sentinel__:hello hi"), Reply::Integer(0));
        let count = Reply::Array(vec![Reply::bulk("__sentinel__:hello"), Reply::Integer(1)]);
        assert_eq!(connections.call(0, "PUBSUB NUMSUB __sentinel__:hello"), count);
        assert!(outbox.try_recv().unwrap().ends_with(b"$2\r\nhi\r\n"));
        assert!(connections.outboxes[0].try_recv().is_err());
    }

    #[test]
    fn client_kill_by_type_spares_the_caller() {
        let mut connections = Connections::new();
        let (_, mut outbox) = connections.server.add_client(0, "127.0.0.1:2".to_owned(), NOW);
        assert_eq!(connections.call(0, "CLIENT KILL TYPE pubsub"), Reply::Integer(0));
        assert_eq!(connections.call(0, "CLIENT KILL TYPE normal"), Reply::Integer(1));
        assert_eq!(outbox.try_recv(), Err(tokio::sync::mpsc::error::TryRecvError::Disconnected));
        assert_eq!(connections.server.connected(), 2);
    }
}
