//! Tools whose address leads to another server than a node: a Redis or a Sentinel, which may have its port.

use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use cfgserver_test_support::{Client, Lab, SOON, Value, cfgserver, shown, wait_until};

use crate::proxies::agent::Agent;

const PASSWORD: &str = "hush-hush";

/// A server that repeats each request in its error, and notes it.
struct Parrot {
    port: u16,
    heard: Arc<Mutex<Vec<String>>>,
}

impl Parrot {
    /// `to_cfg`: its reply to the request by which tools recognise a node.
    fn start(world: &Lab, to_cfg: &'static str) -> Self {
        let port = world.port();
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let heard = Arc::<Mutex<Vec<String>>>::default();
        let noted = heard.clone();
        // The threads end with the test process.
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let noted = noted.clone();
                std::thread::spawn(move || {
                    let mut client = Client::accepted(stream);
                    while let Ok(request) = client.read() {
                        let words: Vec<&str> = request.items().iter().map(Value::text).collect();
                        let words = words.join(" ");
                        let reply = match words.as_str() {
                            "CFG" => format!("-{to_cfg}\r\n"),
                            other => format!("-ERR what is '{other}'?\r\n"),
                        };
                        noted.lock().unwrap().push(words);
                        if client.send_bytes(reply.as_bytes()).is_err() {
                            return;
                        }
                    }
                });
            }
        });
        Self { port, heard }
    }

    fn heard(&self) -> Vec<String> {
        std::mem::take(&mut self.heard.lock().unwrap())
    }
}

/// Runs every command that asks nodes, and passes what it printed on.
fn ask_all(world: &Lab, port: u16, mut check: impl FnMut(&str, i32, &str)) {
    let password = world.secret("password", PASSWORD);
    let fleet = "[defaults]\nauth-pass = { file = \"password\" }\n[groups.g]\ninstances = [\"127.0.0.1:1\"]\n";
    let fleet = world.secret("fleet.toml", fleet);
    let conf = format!("sentinel monitor g 127.0.0.1 1 1\nsentinel auth-pass g {PASSWORD}\n");
    let conf = world.secret("sentinel.conf", &conf);
    let place = format!("127.0.0.1:{port}");
    for line in [
        &format!("plan {fleet}"),
        &format!("apply {fleet} --yes"),
        "export --format toml",
        "export",
        &format!("export --update {fleet}"),
        "status",
        "status g",
        "status unused",
        "history",
        "maintenance",
        "maintenance resume",
        "maintenance cancel g",
        "drain 127.0.0.1 --for 1h --yes",
        "undrain 127.0.0.1",
        "balance --check",
        "region switch nj --yes",
        "region takeover nj --lost bj",
        "region",
        "lost",
        "redis-config",
        "split sigma",
        "backup",
        &format!("snapshot g --output {}", world.folder().display()),
        "forget-proxy 127.0.0.1:1",
        &format!("import {conf} --apply"),
        "import --mode manage --apply",
    ] {
        let mut words: Vec<&str> = line.split(' ').collect();
        let to = if words[0] == "import" { ["--to", "--to-password-file"] } else { ["--node", "--node-password-file"] };
        words.extend([to[0], &place, to[1], &password]);
        let output = cfgserver().args(&words).stdin(Stdio::null()).output().unwrap();
        let (code, text) = shown(&output);
        check(line, code, &text);
    }
}

/// By these a node is recognised, and a Sentinel.
const QUESTIONS: [&str; 2] = ["CFG", "SENTINEL"];

#[test]
fn a_server_that_is_no_node_is_sent_nothing() {
    let world = Lab::bare();
    let parrot = Parrot::start(&world, "ERR unknown command 'CFG', with args beginning with: ");
    ask_all(&world, parrot.port, |line, code, text| {
        assert_eq!(code, 1, "{line}: {text}");
        assert!(text.contains("not a cfgserver node: a Redis server is listening there"), "{line}: {text}");
        let heard = parrot.heard();
        assert!(
            !heard.is_empty() && heard.iter().all(|words| QUESTIONS.contains(&words.as_str())),
            "{line}: {heard:?}"
        );
    });
    let password = world.folder().join("password");
    let hook = format!("password-file = \"{}\"\n[hook]\ncommand = [\"true\"]\ngroups = [\"g\"]\n", password.display());
    let mut agent = Agent::new(&world, &[parrot.port], &hook);
    agent.start();
    wait_until("the agent has met the server", SOON, || agent.logged(&["not a cfgserver node"]) > 0);
    agent.kill();
    let mut keeper = keeper(&world, parrot.port, &password);
    wait_until("the keeper has met the server", SOON, || parrot.heard.lock().unwrap().len() > 3);
    keeper.kill().unwrap();
    keeper.wait().unwrap();
    let heard = parrot.heard();
    assert!(heard.iter().all(|words| QUESTIONS.contains(&words.as_str())), "{heard:?}");
}

#[test]
fn an_address_with_a_login_is_refused_without_showing_it() {
    let place = format!("redis://joe:{PASSWORD}@127.0.0.1:1");
    for words in [["status", "--node", &place], ["import", "--to", &place]] {
        let (code, text) = shown(&cfgserver().args(words).output().unwrap());
        assert!(code == 64 && text.contains("***@127.0.0.1:1") && !text.contains("hush"), "{text}");
    }
    let (code, text) = shown(&cfgserver().arg("status").env("CFGSERVER_NODES", &place).output().unwrap());
    assert!(code != 0 && !text.contains("hush"), "{text}");
}

fn keeper(world: &Lab, port: u16, password: &Path) -> std::process::Child {
    let (listen, node) = (format!("127.0.0.1:{}", world.port()), format!("127.0.0.1:{port}"));
    let mut command = cfgserver();
    command.args(["keeper", "--listen", &listen, "--node", &node, "--dir"]);
    command.arg(world.folder().join("keeper")).arg("--node-password-file").arg(password);
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

#[test]
fn no_tool_prints_a_password_that_an_error_repeats() {
    let world = Lab::bare();
    let parrot = Parrot::start(&world, "ERR wrong number of arguments for 'cfg' command");
    let mut repeated = 0;
    ask_all(&world, parrot.port, |line, code, text| {
        assert_ne!(code, 0, "{line}: {text}");
        assert!(!text.contains("hush"), "{line}: {text}");
        repeated += parrot.heard().iter().filter(|words| words.contains(PASSWORD)).count();
    });
    assert!(repeated > 20, "the server has got the password {repeated} times");
}
