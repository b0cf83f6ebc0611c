//! A node with one group, and the clients of an incident.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use cfgserver_test_support::{Client, Cluster, Group, Lab, Node, Redis, cfgserver, shown};
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
use serde_json::Value as Json;

use crate::core::http::get;

pub(super) const GROUP: &str = "orders";
pub(super) const PASSWORD: &str = "password-of-redis";
/// No failover ends an incident before its remedy.
const DOWN_AFTER: &str = "down-after-milliseconds=300000";

pub(super) struct Scene<'a> {
    pub(super) lab: &'a Lab,
    pub(super) group: Group,
    node: Node,
    http_port: u16,
    /// A connection that was opened before the accident.
    pub(super) admin: Option<Client>,
    is_writing: Arc<AtomicBool>,
    /// Printed if the row fails.
    last_seen: Mutex<String>,
}

impl<'a> Scene<'a> {
    pub(super) fn start(lab: &'a Lab, replicas: usize, options: &[&str]) -> Self {
        Self::of(lab, Group::start_with(lab, GROUP, replicas, options), &[])
    }

    pub(super) fn with_password(lab: &'a Lab) -> Self {
        let group = Group::start(lab, GROUP, 2);
        group.members.iter().for_each(|redis| redis.set_password(PASSWORD));
        Self::of(lab, group, &["--set", &format!("auth-pass={PASSWORD}")])
    }

    pub(super) fn of(lab: &'a Lab, group: Group, options: &[&str]) -> Self {
        let (mut cluster, http_port) = (Cluster::prepare(lab, 1), lab.port());
        cluster.nodes[0].add_words(&["--http-listen", &format!("127.0.0.1:{http_port}")]);
        cluster.start_all();
        let primary = group.members[0].address().to_string();
        let scene = Self {
            lab,
            group,
            node: cluster.nodes.remove(0),
            http_port,
            admin: None,
            is_writing: Arc::default(),
            last_seen: Mutex::default(),
        };
        scene.must(&[&["group", "add", GROUP, &primary, "--set", DOWN_AFTER], options].concat());
        scene
    }

    pub(super) fn primary(&mut self) -> &mut Redis {
        &mut self.group.members[0]
    }

    pub(super) fn replica(&mut self) -> &mut Redis {
        &mut self.group.members[1]
    }

    pub(super) fn run(&self, arguments: &[&str]) -> (i32, String) {
        let node = self.node.address().to_string();
        shown(&cfgserver().args(arguments).args(["--node", &node]).output().unwrap())
    }

    #[track_caller]
    pub(super) fn must(&self, arguments: &[&str]) -> String {
        let (code, text) = self.run(arguments);
        assert_eq!(code, 0, "{arguments:?}: {text}");
        text
    }

    pub(super) fn status(&self, about: &[&str]) -> Json {
        let (_, text) = self.run(&[&["status", "--json"], about].concat());
        let document = text.lines().next().unwrap_or_default();
        serde_json::from_str(document).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    pub(super) fn page(&self) -> String {
        format!("http://127.0.0.1:{}/", self.http_port)
    }

    pub(super) fn metrics(&self) -> String {
        thread::sleep(Duration::from_millis(500));
        get(self.http_port, "/metrics", "").1
    }

    pub(super) fn remember(&self, text: &str) {
        text.clone_into(&mut self.last_seen.lock().unwrap());
    }

    /// Keeps writing values of this size to a member, whatever it replies.
    pub(super) fn start_writing(&self, member: usize, bytes: usize) {
        let (mut client, value) = (self.group.members[member].client().unwrap(), "x".repeat(bytes));
        let (is_writing, address) = (self.is_writing.clone(), self.group.members[member].address());
        is_writing.store(true, Ordering::Relaxed);
        thread::spawn(move || {
            while is_writing.load(Ordering::Relaxed) {
                if client.try_call(&["SET", "written", &value]).is_err()
                    && let Ok(again) = Client::connect(address.port())
                {
                    client = again;
                }
                thread::sleep(Duration::from_millis(100));
            }
        });
    }

    pub(super) fn stop_writing(&self) {
        self.is_writing.store(false, Ordering::Relaxed);
    }
}

impl Drop for Scene<'_> {
    fn drop(&mut self) {
        self.stop_writing();
        if thread::panicking() {
            let name = thread::current().name().unwrap_or_default().to_owned();
            eprintln!("{name}: last seen:\n{}", self.last_seen.lock().unwrap());
        }
    }
}

/// Forwards connections from `port` to `to`. Redis 7.0 sees them come from another host, because their source is not 127.0.0.1.
pub(super) fn forward_from_afar(port: u16, to: SocketAddr) {
    fn pass_on(mut from: &TcpStream, mut to: &TcpStream) {
        _ = io::copy(&mut from, &mut to);
        _ = to.shutdown(Shutdown::Write);
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
            bind(&server, &SocketAddr::from(([127, 0, 0, 5], 0))).unwrap();
            if connect(&server, &to).is_err() {
                continue;
            }
            let server = TcpStream::from(server);
            thread::spawn(move || {
                thread::scope(|scope| {
                    scope.spawn(|| pass_on(&client, &server));
                    pass_on(&server, &client);
                });
            });
        }
    });
}
