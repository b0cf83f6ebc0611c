//! The rings of `cfgserver_model::ring`, against Debian's nutcracker: each of its servers answers with its own number, so that the
//! reply to a GET says where the proxy sent the key.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use bytes::BytesMut;
use cfgserver_model::resp::{RequestDecoder, RequestLimits};
use cfgserver_model::ring::{Distribution, HashTag, KeyHash, Ring, RingConfig, default_server_name};
use cfgserver_test_support::{Client, Lab, Process, SOON, has_program, wait_for};

const SERVERS: usize = 6;
/// Names in the order of the file, which is not that of the proxy. The last two have none.
const NAMES: [&str; SERVERS - 2] = ["server10", "zz", "server2", "a"];
const WEIGHTS: [[u32; SERVERS]; 4] = [[1; SERVERS], [1, 2, 3, 1, 5, 1], [7, 13, 1, 100, 3, 11], [1, 1, 1000, 1, 1, 1]];
const TAGS: [Option<&str>; 3] = [None, Some("{}"), Some("$$")];
const KEYS: usize = 1_000;

/// A pool of the proxy's file, and its ring.
struct Pool {
    port: u16,
    rules: RingConfig,
    weights: [u32; SERVERS],
}

impl Pool {
    fn ring(&self, addresses: &[String]) -> Ring {
        let nameless = addresses[NAMES.len()..].iter().map(|address| default_server_name(address));
        let names: Vec<String> = NAMES.into_iter().map(str::to_owned).chain(nameless).collect();
        Ring::new(&self.rules, names.iter().map(String::as_str).zip(self.weights))
    }

    fn in_file(&self, addresses: &[String]) -> String {
        let RingConfig { hash, distribution, hash_tag } = &self.rules;
        let mut text = format!(
            "pool{}:\n  listen: 127.0.0.1:{}\n  redis: true\n  hash: {}\n  distribution: {}\n",
            self.port,
            self.port,
            hash.name(),
            distribution.name()
        );
        if let Some(tag) = hash_tag {
            text.push_str(&format!("  hash_tag: \"{tag}\"\n"));
        }
        text.push_str("  servers:\n");
        for (place, address) in addresses.iter().enumerate() {
            let name = NAMES.get(place).map(|name| format!(" {name}")).unwrap_or_default();
            text.push_str(&format!("   - {address}:{}{name}\n", self.weights[place]));
        }
        text
    }
}

/// Answers every request with `number`.
fn serve(listener: TcpListener, number: usize) {
    std::thread::spawn(move || {
        while let Ok((stream, _)) = listener.accept() {
            std::thread::spawn(move || answer(stream, number));
        }
    });
}

fn answer(mut stream: TcpStream, number: usize) {
    let (mut decoder, mut input, mut part) =
        (RequestDecoder::new(RequestLimits::CLIENT), BytesMut::new(), [0; 16 << 10]);
    while let Ok(count @ 1..) = stream.read(&mut part) {
        input.extend_from_slice(&part[..count]);
        let mut replies = String::new();
        while decoder.decode(&mut input).unwrap().is_some() {
            replies.push_str(&format!("$1\r\n{number}\r\n"));
        }
        if stream.write_all(replies.as_bytes()).is_err() {
            return;
        }
    }
}

/// The addresses of the servers. The last one listens on the port that is no part of a name.
fn start_servers(lab: &Lab) -> Vec<String> {
    let mut listeners: Vec<TcpListener> =
        (1..SERVERS).map(|_| TcpListener::bind(("127.0.0.1", lab.port())).unwrap()).collect();
    let hosts = (1..250).map(|last| format!("127.11.211.{last}"));
    let free = hosts.filter_map(|host| TcpListener::bind((host, 11_211)).ok()).next();
    listeners.push(free.expect("a free address for port 11211"));
    let start = |(number, listener): (usize, TcpListener)| {
        let address = listener.local_addr().unwrap().to_string();
        serve(listener, number);
        address
    };
    listeners.into_iter().enumerate().map(start).collect()
}

/// Texts and bytes of every length from 1 on, some with tags.
fn keys() -> Vec<Vec<u8>> {
    let mut chance = 88_172_645_463_325_252_u64;
    let mut next = move || {
        chance ^= chance << 13;
        chance ^= chance >> 7;
        chance ^= chance << 17;
        chance
    };
    let mut key = |turn: usize| match turn % 4 {
        0 => format!("user:{turn}:name").into_bytes(),
        1 => format!("{{{}}}:${}$", next() % 1_000, next() % 1_000).into_bytes(),
        2 => format!("{:x}", next()).into_bytes(),
        _ => (0..=turn % 37).map(|_| next() as u8).collect(),
    };
    (0..KEYS).map(&mut key).collect()
}

/// Which server got each key.
fn ask(port: u16, keys: &[Vec<u8>]) -> Vec<usize> {
    let mut client = wait_for("the proxy listens", SOON, || Client::connect(port).ok());
    let mut requests = Vec::new();
    for key in keys {
        requests.extend_from_slice(format!("*2\r\n$3\r\nGET\r\n${}\r\n", key.len()).as_bytes());
        requests.extend_from_slice(key);
        requests.extend_from_slice(b"\r\n");
    }
    client.send_bytes(&requests).unwrap();
    let mut place = || client.read().unwrap().text().parse().expect("the number of a server");
    keys.iter().map(|_| place()).collect()
}

#[test]
fn every_key_goes_where_nutcracker_sends_it() {
    if !has_program("nutcracker") {
        return;
    }
    let lab = Lab::bare();
    let addresses = start_servers(&lab);
    let mut pools = Vec::new();
    for hash in KeyHash::ALL {
        for distribution in [Distribution::Ketama, Distribution::Modula] {
            pools.push((hash, distribution));
        }
    }
    pools.push((KeyHash::Fnv64a, Distribution::Random));
    let pool = |(turn, (hash, distribution)): (usize, (KeyHash, Distribution))| Pool {
        port: lab.port(),
        rules: RingConfig {
            hash,
            distribution,
            hash_tag: TAGS[turn % TAGS.len()].map(|tag| HashTag::new(tag).unwrap()),
        },
        weights: WEIGHTS[(turn / 2 + turn) % WEIGHTS.len()],
    };
    let pools: Vec<Pool> = pools.into_iter().enumerate().map(pool).collect();
    let file = lab.folder().join("nutcracker.yml");
    let text: String = pools.iter().map(|pool| pool.in_file(&addresses)).collect();
    std::fs::write(&file, text).unwrap();
    let mut command = Command::new("nutcracker");
    command.arg("-c").arg(&file).args(["-a", "127.0.0.1", "-s"]);
    command.arg(lab.port().to_string());
    let _proxy = Process::start(&mut command, &lab.folder().join("nutcracker.log"));

    let keys = keys();
    for pool in &pools {
        let (ring, sent) = (pool.ring(&addresses), ask(pool.port, &keys));
        if pool.rules.distribution == Distribution::Random {
            assert!(keys.iter().all(|key| ring.server_of(key).is_none()));
            assert!(sent.iter().collect::<BTreeSet<_>>().len() > 1, "random: {sent:?}");
            continue;
        }
        let wrong = keys.iter().zip(&sent).filter(|(key, sent)| ring.server_of(key) != Some(**sent));
        let wrong: Vec<String> = wrong.map(|(key, sent)| format!("{} to {sent}", key.escape_ascii())).collect();
        assert!(wrong.is_empty(), "{:?} {:?}: {wrong:?}", pool.rules, pool.weights);
    }
}
