//! A fake node whose replies the test sets.

use std::collections::BTreeMap;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use cfgserver_test_support::{Client, Lab, Value};

/// The replies of a fake node.
#[derive(Clone, Debug)]
pub(crate) struct Script {
    pub(crate) cluster: String,
    pub(crate) contact_ms: i64,
    pub(crate) ready: bool,
    /// Group -> port of its primary, version.
    pub(crate) groups: BTreeMap<String, (u16, u64)>,
    /// Pool -> the topology that CFG TOPOLOGY replies.
    pub(crate) pools: BTreeMap<String, String>,
    /// Reply to an agent that waits to restart its proxy.
    pub(crate) permission: &'static str,
    /// What was reported of proxies so far.
    pub(crate) reports: Vec<String>,
    /// Sent instead of the reply to SENTINEL MASTER.
    pub(crate) malformed: Option<Vec<u8>>,
    /// The node reads requests and does not reply.
    pub(crate) silent: bool,
    /// Number of SENTINEL MASTER requests so far.
    pub(crate) lookups: usize,
}

/// A fake node that listens on a port of its own.
pub(crate) struct FakeNode {
    pub(crate) port: u16,
    script: Arc<Mutex<Script>>,
    open: Arc<Mutex<Vec<TcpStream>>>,
}

impl FakeNode {
    /// Starts a node of `cluster` that is ready, has a leader, and has these groups: name, port of the primary, version.
    pub(crate) fn start(world: &Lab, cluster: &str, groups: &[(&str, u16, u64)]) -> Self {
        let port = world.port();
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let script = Script {
            cluster: cluster.to_owned(),
            contact_ms: 5,
            ready: true,
            groups: groups.iter().map(|(name, port, version)| ((*name).to_owned(), (*port, *version))).collect(),
            pools: BTreeMap::new(),
            permission: "wait",
            reports: Vec::new(),
            malformed: None,
            silent: false,
            lookups: 0,
        };
        let fake = Self { port, script: Arc::new(Mutex::new(script)), open: Arc::default() };
        let (script, open) = (fake.script.clone(), fake.open.clone());
        // The thread ends with the test process.
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                open.lock().unwrap().push(stream.try_clone().unwrap());
                let script = script.clone();
                std::thread::spawn(move || serve(stream, &script));
            }
        });
        fake
    }

    /// Changes the replies.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Script)) {
        change(&mut self.script.lock().unwrap());
    }

    /// Closes all its connections.
    pub(crate) fn hang_up(&self) {
        for stream in self.open.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// What was reported of proxies so far.
    pub(crate) fn reports(&self) -> Vec<String> {
        self.script.lock().unwrap().reports.clone()
    }

    /// Number of SENTINEL MASTER requests so far.
    pub(crate) fn lookups(&self) -> usize {
        self.script.lock().unwrap().lookups
    }
}

fn serve(stream: TcpStream, script: &Mutex<Script>) {
    let mut client = Client::accepted(stream);
    while let Ok(request) = client.read() {
        let words: Vec<&str> = request.items().iter().map(Value::text).collect();
        let mut script = script.lock().unwrap();
        let answer = answer(&mut script, &words);
        let silent = script.silent;
        drop(script);
        if !silent && client.send_bytes(&answer).is_err() {
            return;
        }
    }
}

fn answer(script: &mut Script, words: &[&str]) -> Vec<u8> {
    match words {
        ["CFG"] => b"-ERR wrong number of arguments for 'cfg' command\r\n".to_vec(),
        ["INFO", ..] => bulk(&format!(
            "# Raft\r\nraft_node_id:9\r\nraft_leader:9\r\nraft_contact_ms:{}\r\nraft_ready:{}\r\ncluster_id:{}\r\n\
             revision:1\r\n",
            script.contact_ms,
            u8::from(script.ready),
            script.cluster
        )),
        ["PING"] => array(&["pong", ""]),
        ["SUBSCRIBE", channels @ ..] => {
            let confirm = |(at, channel): (usize, &&str)| {
                let head = format!("*3\r\n$9\r\nsubscribe\r\n${}\r\n{channel}\r\n", channel.len());
                format!("{head}:{}\r\n", at + 1).into_bytes()
            };
            channels.iter().enumerate().flat_map(confirm).collect()
        }
        ["SENTINEL", "MASTER", group] => {
            script.lookups += 1;
            if let Some(malformed) = &script.malformed {
                return malformed.clone();
            }
            match script.groups.get(*group) {
                None => b"-ERR No such master with that name\r\n".to_vec(),
                Some((port, version)) => array(&[
                    "name",
                    group,
                    "ip",
                    "127.0.0.1",
                    "port",
                    &port.to_string(),
                    "group-version",
                    &version.to_string(),
                ]),
            }
        }
        ["SENTINEL", "REPLICAS", _] => b"*0\r\n".to_vec(),
        ["CFG", "TOPOLOGY", pool, ..] => match script.pools.get(*pool) {
            Some(document) => bulk(document),
            None => b"-ERR No such pool. CFG POOLS lists them\r\n".to_vec(),
        },
        ["CFG", "PROXY", "REPORT", report @ ..] => {
            // Without the ids of rings, and the processor.
            let words = report.iter().enumerate().filter(|(_, word)| !word.ends_with("SIGNED-CHARS"));
            let plain = words.map(|(at, word)| match word.split_once(':') {
                Some((version, _)) if at > 2 => version,
                _ => word,
            });
            script.reports.push(plain.collect::<Vec<_>>().join(" "));
            let waits = report.contains(&"waits");
            format!("+{}\r\n", if waits { script.permission } else { "OK" }).into_bytes()
        }
        ["CFG", "PROXY", "FORGET", address] => {
            script.reports.push(format!("forget {address}"));
            b"+OK\r\n".to_vec()
        }
        _ => b"-ERR unknown command\r\n".to_vec(),
    }
}

fn bulk(text: &str) -> Vec<u8> {
    format!("${}\r\n{text}\r\n", text.len()).into_bytes()
}

fn array(words: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    bytes.extend(words.iter().flat_map(|word| bulk(word)));
    bytes
}
