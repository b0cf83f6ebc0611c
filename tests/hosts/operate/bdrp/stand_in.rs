//! A process that behaves as BDRP does, for one pool with `fnv1a_64` and `modula`. It reads its file once, subscribes to one node without
//! keepalive or timeout, follows the switches of `POOL-SERVER`, and rewrites its file. It sends reads to the primaries too.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use cfgserver_test_support::client::{Client, Value};
use cfgserver_test_support::proxies::{Action, Bdrp, Double};

use crate::moment::last;

/// The first word of its command line, which the file and the node follow.
pub(crate) const WORD: &str = "--bdrp";
/// BDRP's `-I`, as the manual sets it.
const RETRY_MS: u64 = 1_000;
const SERVER_TIMEOUT: Duration = Duration::from_secs(1);

struct Server {
    group: String,
    name: String,
    /// The primary, and then the read replicas.
    addresses: Vec<String>,
}

/// The proxy's file, with the servers in the order of the ring.
struct Pool {
    name: String,
    listen: String,
    servers: Vec<Server>,
}

impl Pool {
    fn parse(text: &str) -> Self {
        let name = text.split(':').next().unwrap().to_owned();
        let (mut listen, mut servers) = (String::new(), Vec::<Server>::new());
        for line in text.lines().map(str::trim) {
            if let Some(address) = line.strip_prefix("listen: ") {
                address.clone_into(&mut listen);
            } else if let Some(server) = line.strip_prefix("- ") {
                servers.push(Server {
                    group: format!("{name}-{server}"),
                    name: server.to_owned(),
                    addresses: Vec::new(),
                });
            } else if let Some((server, address)) = servers.last_mut().zip(line.strip_suffix(":1")) {
                server.addresses.push(address.to_owned());
            }
        }
        servers.sort_by_key(|server| (server.name.len(), server.name.clone()));
        Self { name, listen, servers }
    }

    fn text(&self) -> String {
        let mut lines = vec![format!(
            "{}:\n  listen: {}\n  hash: fnv1a_64\n  distribution: modula\n  redis: true\n  servers:\n",
            self.name, self.listen
        )];
        for server in &self.servers {
            lines.push(format!("   - {}\n", server.name));
            lines.extend(server.addresses.iter().map(|address| format!("     {address}:1\n")));
        }
        lines.concat()
    }

    fn primary_of(&self, key: &str) -> Option<SocketAddr> {
        // twemproxy truncates both constants to 32 bits.
        let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x1b3);
        let place = (key.bytes().fold(0x8422_2325, step) as usize).checked_rem(self.servers.len())?;
        self.servers[place].addresses.first()?.parse().ok()
    }
}

pub(crate) fn main(words: &[String]) -> ExitCode {
    let (file, node) = (&words[1], &words[2]);
    let pool = Pool::parse(&fs::read_to_string(file).unwrap());
    let listener = TcpListener::bind(&pool.listen).unwrap();
    let pool = Mutex::new(pool);
    thread::scope(|scope| {
        scope.spawn(|| follow(&pool, file, node));
        for stream in listener.incoming().flatten() {
            scope.spawn(|| serve(&pool, Client::accepted(stream)));
        }
    });
    ExitCode::FAILURE
}

fn follow(pool: &Mutex<Pool>, file: &str, node: &str) {
    let mut subscriber = {
        let pool = pool.lock().unwrap();
        let servers = pool.servers.iter();
        let servers = servers.map(|server| (server.group.as_str(), server.addresses[0].clone()));
        Bdrp::new(&Vec::from_iter(servers), RETRY_MS)
    };
    loop {
        if let Ok(stream) = TcpStream::connect(node) {
            converse(&mut subscriber, stream, |group, from, to| {
                let mut pool = pool.lock().unwrap();
                let server = pool.servers.iter_mut().find(|server| server.group == group).unwrap();
                let moved = server.addresses.iter_mut().filter(|address| *address == from);
                moved.for_each(|address| to.clone_into(address));
                fs::write(format!("{file}.tmp"), pool.text()).unwrap();
                fs::rename(format!("{file}.tmp"), file).unwrap();
            });
        }
        subscriber.disconnected();
        last(RETRY_MS);
    }
}

/// Returns only when the connection is closed: a node that vanishes leaves the proxy waiting for ever.
fn converse(subscriber: &mut Bdrp, mut stream: TcpStream, mut switch: impl FnMut(&str, &str, &str)) {
    let (mut actions, mut part) = (subscriber.connected(), [0; 4_096]);
    loop {
        for action in actions {
            match action {
                Action::Send(bytes) => _ = stream.write_all(&bytes),
                Action::Moved { group, from, to } => switch(&group, &from, &to),
                Action::Close(_) => return,
                Action::Abort(why) => panic!("BDRP would crash: {why}"),
                Action::AskRoles | Action::Warn(_) => {}
            }
        }
        actions = match stream.read(&mut part) {
            Ok(0) | Err(_) => return,
            Ok(count) => subscriber.received(&part[..count]),
        };
    }
}

/// Passes a client's requests on. If the outcome of one is unknown, the client is disconnected.
fn serve(pool: &Mutex<Pool>, mut client: Client) -> Option<()> {
    let mut servers: BTreeMap<SocketAddr, Client> = BTreeMap::new();
    loop {
        let request = client.read().ok()?;
        let words = Vec::from_iter(request.items().iter().map(Value::text));
        let Some(key) = words.get(1) else {
            client.send_bytes(b"+PONG\r\n").ok()?;
            continue;
        };
        let address = pool.lock().unwrap().primary_of(key)?;
        let mut server = servers.remove(&address).or_else(|| Client::reach(address, SERVER_TIMEOUT).ok())?;
        client.send_bytes(encode(&server.try_call(&words).ok()?).as_bytes()).ok()?;
        servers.insert(address, server);
    }
}

fn encode(reply: &Value) -> String {
    match reply {
        Value::Simple(text) => format!("+{text}\r\n"),
        Value::Error(text) => format!("-{text}\r\n"),
        Value::Integer(number) => format!(":{number}\r\n"),
        Value::Bulk(text) => format!("${}\r\n{text}\r\n", text.len()),
        Value::Array(items) => format!("*{}\r\n{}", items.len(), String::from_iter(items.iter().map(encode))),
        Value::Null | Value::Map(_) | Value::Push(_) => "$-1\r\n".to_owned(),
    }
}
