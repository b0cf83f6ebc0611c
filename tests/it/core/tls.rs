//! TLS with real processes: clients, nodes among themselves, and Redis instances that speak nothing else.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use cfgserver_io::net::connect_with_tls;
use cfgserver_io::tls::{CertificateFiles, Tls, TlsClient, TlsFiles};
use cfgserver_test_support::certificates::Authority;
use cfgserver_test_support::{
    Client, Cluster, FAILOVER, Lab, Node, Process, SOON, Value, cfgserver, holds_for, shown, wait_until,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A CA, and a client with a certificate.
struct Secured {
    authority: Authority,
    certificate: PathBuf,
    key: PathBuf,
}

impl Secured {
    /// `None` where redis-server speaks no TLS.
    fn open() -> Option<(Lab, Self)> {
        let world = Lab::open()?;
        let help = Command::new("redis-cli").arg("--help").output().unwrap();
        let help = [help.stdout, help.stderr].concat();
        if !String::from_utf8_lossy(&help).contains("--tls") {
            cfgserver_test_support::skip("redis-cli speaks no TLS");
            return None;
        }
        let authority = Authority::new();
        let (certificate, key) = authority.issue("client");
        Some((world, Self { authority, certificate, key }))
    }

    /// The reply to a request by TLS, as redis-cli prints it.
    fn call(&self, port: u16, words: &[&str]) -> String {
        let output = self.cli(port).args(words).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    fn cli(&self, port: u16) -> Command {
        let mut cli = Command::new("redis-cli");
        cli.args(["-p", &port.to_string(), "--tls"])
            .args([Path::new("--cacert"), &self.authority.ca()])
            .args([Path::new("--cert"), &self.certificate])
            .args([Path::new("--key"), &self.key]);
        cli
    }

    /// The status of a path by HTTPS, asked with this certificate and key.
    fn status(&self, port: u16, path: &str, own: Option<(&Path, &Path)>) -> u16 {
        let server =
            own.map(|(certificate, key)| CertificateFiles { certificate: certificate.to_owned(), key: key.to_owned() });
        let files = TlsFiles { server, ca: Some(self.authority.ca()), ..TlsFiles::default() };
        let client = TlsClient::new(Tls::load(files).unwrap(), "");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let response = runtime.unwrap().block_on(async {
            let address = format!("127.0.0.1:{port}");
            let mut stream = connect_with_tls(Some(&client), &address, SOON).await.unwrap();
            let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await.unwrap();
            String::from_utf8(response).unwrap()
        });
        response[9..12].parse().unwrap()
    }

    /// A line of INFO by TLS.
    fn info(&self, port: u16, name: &str) -> String {
        let info = self.call(port, &["INFO", "everything"]);
        let prefix = format!("{name}:");
        let line = info.lines().find_map(|line| line.trim().strip_prefix(&prefix));
        line.unwrap_or_default().to_owned()
    }

    /// The options of a node with a new certificate.
    fn node_words(&self, name: &str) -> Vec<String> {
        let (certificate, key) = self.authority.issue(name);
        let word = |path: PathBuf| path.display().to_string();
        vec![
            "--tls-cert-file".to_owned(),
            word(certificate),
            "--tls-key-file".to_owned(),
            word(key),
            "--tls-ca-cert-file".to_owned(),
            word(self.authority.ca()),
        ]
    }

    /// Starts a Redis without a plain port.
    fn redis(&self, world: &Lab, primary: Option<u16>) -> TlsRedis {
        let follow = primary.map_or(String::new(), |primary| format!("replicaof 127.0.0.1 {primary}\n"));
        let lines = "save \"\"\nrepl-diskless-sync-delay 0\nrepl-ping-replica-period 1\n";
        self.start(world, "--daemonize no", &format!("{lines}{follow}"))
    }

    /// Starts redis-server without a plain port, with this option and these lines.
    fn start(&self, world: &Lab, option: &str, lines: &str) -> TlsRedis {
        let port = world.port();
        let folder = world.folder().join(format!("redis-{port}"));
        fs::create_dir_all(&folder).unwrap();
        let (certificate, key) = self.authority.issue(&format!("redis-{port}"));
        let text = format!(
            "port 0\ntls-port {port}\ntls-replication yes\ntls-cert-file {}\ntls-key-file {}\ntls-ca-cert-file {}\n\
             bind 127.0.0.1\ndir {}\n{lines}",
            certificate.display(),
            key.display(),
            self.authority.ca().display(),
            folder.display(),
        );
        fs::write(folder.join("redis.conf"), text).unwrap();
        let mut command = Command::new("redis-server");
        command.arg(folder.join("redis.conf")).args(option.split(' '));
        command.current_dir(&folder);
        let process = Process::start(&mut command, &folder.join("log"));
        wait_until("the Redis answers by TLS", SOON, || self.call(port, &["PING"]) == "PONG");
        TlsRedis { port, process }
    }
}

/// A Redis that speaks nothing but TLS.
struct TlsRedis {
    port: u16,
    process: Process,
}

fn words(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

/// A node alone, with these further options.
fn node(world: &Lab, options: &[String]) -> Cluster {
    let mut cluster = Cluster::prepare(world, 1);
    cluster.nodes[0].add_words(&words(options));
    cluster.start_all();
    cluster
}

/// Returns the output of `cfgserver status`, which connects without TLS.
fn status(port: u16) -> String {
    let output = cfgserver().args(["status", "--node", &format!("127.0.0.1:{port}")]).output();
    shown(&output.unwrap()).1
}

fn monitor_by_tls(node: &Node, port: u16) {
    let port = port.to_string();
    let answer = node.call(&["SENTINEL", "MONITOR", "alpha", "127.0.0.1", &port, "1"]);
    assert!(answer.is_ok(), "{answer}");
    let settings = ["SENTINEL", "SET", "alpha", "tls", "yes", "down-after-milliseconds", "1000"];
    assert!(node.call(&settings).is_ok());
}

#[test]
fn the_outside_port_requires_tls_together_with_tls_listen() {
    let Some((world, secured)) = Secured::open() else { return };
    let outside = world.port();
    let mut options = secured.node_words("node");
    for (option, port) in [("--tls-listen", world.port()), ("--outside-listen", outside)] {
        options.extend([option.to_owned(), format!("127.0.0.1:{port}")]);
    }
    let cluster = node(&world, &options);
    let primary = secured.redis(&world, None);
    monitor_by_tls(&cluster.nodes[0], primary.port);
    let pair = format!("127.0.0.1:{}=db.example:7001", primary.port);
    assert!(cluster.nodes[0].call(&["SENTINEL", "SET", "alpha", "outside-addresses", &pair]).is_ok());
    let lookup = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "alpha"];
    assert_eq!(secured.call(outside, &lookup), "db.example\n7001");
    let plain = Client::connect(outside).unwrap().try_call(&lookup);
    assert!(plain.as_ref().map_or(true, Value::is_error), "{plain:?}");
}

#[test]
fn the_port_of_a_sentinel_requires_tls_if_the_nodes_own_port_does() {
    let Some((world, secured)) = Secured::open() else { return };
    let port = world.port();
    let mut node = Cluster::prepare(&world, 1).nodes.remove(0);
    let options = secured.node_words("node");
    node.add_words(&options.iter().map(String::as_str).collect::<Vec<_>>());
    node.add_words(&["--sentinel-listen", &format!("127.0.0.1:{port}")]);
    node.listen_by_tls();
    node.start();
    wait_until("the node takes the port", Duration::from_secs(30), || secured.call(port, &["PING"]) == "PONG");
    let plain = Client::connect(port).unwrap().try_call(&["PING"]);
    assert!(plain.as_ref().map_or(true, Value::is_error), "{plain:?}");
}

#[test]
fn a_group_that_speaks_only_tls_fails_over() {
    let Some((world, secured)) = Secured::open() else {
        return;
    };
    let cluster = node(&world, &secured.node_words("node"));
    let node = &cluster.nodes[0];
    let primary = secured.redis(&world, None);
    secured.call(primary.port, &["SET", "key", "value"]);
    let replicas = [0, 1].map(|_| secured.redis(&world, Some(primary.port)));
    monitor_by_tls(node, primary.port);
    node.wait_in_sync("alpha", 2);
    let entry = node.call(&["SENTINEL", "MASTER", "alpha"]);
    assert_eq!((entry.field("flags"), entry.field("warning")), (Some("master"), Some("")));
    primary.process.kill();
    let ports = replicas.each_ref().map(|replica| replica.port);
    wait_until("a replica is the primary", FAILOVER, || ports.contains(&node.primary_of("alpha")));
    let new = node.primary_of("alpha");
    let other = ports.into_iter().find(|port| *port != new).unwrap();
    wait_until("the other replica follows it", FAILOVER, || {
        let fact = |name| secured.info(other, name);
        fact("master_port") == new.to_string() && fact("master_link_status") == "up"
    });
    assert_eq!(secured.info(new, "role"), "master");
}

#[test]
fn a_primary_that_was_replaced_while_it_hung_acknowledges_nothing() {
    let Some((world, secured)) = Secured::open() else {
        return;
    };
    let cluster = node(&world, &secured.node_words("node"));
    let node = &cluster.nodes[0];
    let mut primary = secured.redis(&world, None);
    let replica = secured.redis(&world, Some(primary.port));
    monitor_by_tls(node, primary.port);
    node.wait_in_sync("alpha", 1);
    let mut client = secured.cli(primary.port).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut typed = client.stdin.take().unwrap();
    writeln!(typed, "ECHO ready").unwrap();
    wait_until("the client and the standby connection are there", SOON, || {
        let clients = secured.call(primary.port, &["CLIENT", "LIST"]);
        // Both connections of the probe have one name.
        let names: Vec<&str> =
            clients.split(' ').filter(|field| field.len() > "name=".len() && field.starts_with("name=")).collect();
        clients.contains("cmd=echo") && names.iter().any(|name| names.iter().filter(|other| *other == name).count() > 1)
    });
    primary.process.freeze();
    writeln!(typed, "SET queued 1").unwrap();
    wait_until("the replica is the primary", FAILOVER, || node.primary_of("alpha") == replica.port);
    holds_for("the primary hangs", Duration::from_secs(1), || client.try_wait().unwrap().is_none());
    primary.process.thaw();
    drop(typed);
    let said = shown(&client.wait_with_output().unwrap()).1;
    assert!(!said.contains("OK"), "{said}");
}

#[test]
fn groups_of_a_sentinel_that_speaks_only_tls_are_imported() {
    let Some((world, secured)) = Secured::open() else {
        return;
    };
    let cluster = node(&world, &secured.node_words("node"));
    let node = &cluster.nodes[0];
    let primary = secured.redis(&world, None);
    let sentinel =
        secured.start(&world, "--sentinel", &format!("sentinel monitor alpha 127.0.0.1 {} 1\n", primary.port));
    let import = |words: &[&str]| {
        let (from, to) = (format!("127.0.0.1:{}", sentinel.port), format!("127.0.0.1:{}", node.port));
        let mut command = cfgserver();
        command.args(["import", "--from", &from, "--to", &to, "--apply"]).args(words);
        command.output().unwrap()
    };
    let refused = import(&[]);
    let fault = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(fault.contains("it accepts only TLS: use --from-tls --tls-ca-cert-file FILE"), "{fault}");
    assert!(!fault.contains("needs --tls"), "{fault}");
    let (ca, certificate, key) = (secured.authority.ca(), &secured.certificate, &secured.key);
    let files = [("--tls-ca-cert-file", ca.as_path()), ("--tls-cert-file", certificate), ("--tls-key-file", key)];
    let files = files.map(|(option, file)| [option, file.to_str().unwrap()]).concat();
    let by_tls = [&["--from-tls"][..], &files].concat();
    // The second time the node is reached by TLS as well.
    for words in [by_tls.clone(), [&["--tls", "--tls-name", "node.test"][..], &by_tls].concat()] {
        let done = import(&words);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    wait_until("the node sees the primary by TLS", SOON, || {
        let entry = node.call(&["SENTINEL", "MASTER", "alpha"]);
        (entry.field("flags"), entry.field("tls")) == (Some("master"), Some("yes"))
    });
}

#[test]
fn an_instance_that_refuses_the_certificate_of_a_node_is_not_taken_for_dead() {
    let Some((world, secured)) = Secured::open() else {
        return;
    };
    let stranger = Authority::new();
    let (certificate, key) = stranger.issue("stranger");
    let mut options = secured.node_words("node");
    options.extend(["--tls-client-cert-file".to_owned(), certificate.display().to_string()]);
    options.extend(["--tls-client-key-file".to_owned(), key.display().to_string()]);
    let cluster = node(&world, &options);
    let node = &cluster.nodes[0];
    let primary = secured.redis(&world, None);
    monitor_by_tls(node, primary.port);
    let field = |name: &str| {
        let entry = node.call(&["SENTINEL", "MASTER", "alpha"]);
        entry.field(name).unwrap_or_default().to_owned()
    };
    wait_until("the node says why it sees nothing", SOON, || {
        field("flags").contains("s_down") && field("last-error").contains("certificate")
    });
    wait_until("status names TLS", SOON, || status(node.port).contains("or TLS fails: "));
    holds_for("the primary is not voted down", Duration::from_secs(2), || !field("flags").contains("o_down"));
}

#[test]
fn a_plan_names_tls_when_a_new_group_inherits_it_and_does_not_answer() {
    let Some((world, secured)) = Secured::open() else {
        return;
    };
    let cluster = node(&world, &secured.node_words("node"));
    // Redis waits for the end of what it takes for an inline command, unless a random byte of the handshake is one.
    let silent = std::net::TcpListener::bind(("127.0.0.1", world.port())).unwrap();
    let address = silent.local_addr().unwrap();
    let file = world.folder().join("fleet.toml");
    fs::write(&file, format!("[defaults]\ntls = \"yes\"\n[groups.one]\ninstances = [\"{address}\"]\n")).unwrap();
    let node = format!("127.0.0.1:{}", cluster.nodes[0].port);
    let (code, plan) = shown(&cfgserver().arg("plan").arg(file).args(["--node", &node]).output().unwrap());
    assert!(code == 1 && plan.contains("tls = \"no\""), "{plan}");
}

#[test]
fn clients_may_speak_tls_on_the_first_port_and_must_on_the_second() {
    let Some((world, secured)) = Secured::open() else {
        return;
    };
    let (port, http) = (world.port(), world.port());
    let mut options = secured.node_words("node");
    options.extend(["--tls-listen".to_owned(), format!("127.0.0.1:{port}")]);
    options.extend(["--http-listen".to_owned(), format!("127.0.0.1:{http}")]);
    let cluster = node(&world, &options);
    let node = &cluster.nodes[0];
    for port in [node.port, port] {
        assert_eq!(secured.call(port, &["PING"]), "PONG", "{port}");
    }
    let days: i64 = secured.info(port, "tls_cert_expires_in_days").parse().unwrap();
    assert!(days > 10_000, "{days}");
    // Probes have no certificate. Everything else needs one.
    let with = Some((&*secured.certificate, &*secured.key));
    for (path, without_certificate) in
        [("/live", 200), ("/ready", 200), ("/leader", 200), ("/", 403), ("/metrics", 403)]
    {
        assert_eq!(secured.status(http, path, None), without_certificate, "{path}");
        assert_eq!(secured.status(http, path, with), 200, "{path}");
    }
    assert_eq!(secured.status(http, "/v1/status", None), 403);
    for _ in 0..3 {
        let answer = Client::connect(port).and_then(|mut client| client.try_call(&["PING"]));
        assert!(answer.is_err(), "{answer:?}");
    }
    let warnings = || node.log_text().matches("TLS connection failed").count();
    wait_until("the log says why", SOON, || warnings() > 0);
    assert_eq!(warnings(), 1, "once a minute");
    let refusal = status(port);
    assert!(refusal.contains("needs --tls"), "{refusal}");
}

#[test]
fn nodes_turn_to_tls_one_after_the_other() {
    let Some((world, secured)) = Secured::open() else {
        return;
    };
    let mut cluster = Cluster::start(&world, 3);
    let answer = cluster.nodes[0].call(&["SENTINEL", "MONITOR", "alpha", "127.0.0.1", "11", "2"]);
    assert!(answer.is_ok(), "{answer}");
    let mut quorum = 2;
    // First every node gets a certificate, then every node uses TLS towards the others.
    for step in 0..2 {
        for at in 0..3 {
            let options = match step {
                0 => secured.node_words(&format!("node-{at}")),
                _ => vec!["--tls-peers".to_owned(), "yes".to_owned()],
            };
            let node = &mut cluster.nodes[at];
            node.terminate();
            node.add_words(&words(&options));
            node.start();
            node.wait_ready();
            cluster.leader();
            quorum = 5 - quorum;
            let value = quorum.to_string();
            let answer = cluster.nodes[at].call(&["SENTINEL", "SET", "alpha", "quorum", &value]);
            assert!(answer.is_ok(), "step {step}, node {at}: {answer}");
        }
    }
    // At last the plain port is closed.
    for node in &mut cluster.nodes {
        node.terminate();
        node.listen_by_tls();
        node.start();
        let port = node.port;
        wait_until("the node knows a leader", SOON, || {
            secured.info(port, "raft_ready") == "1" && !matches!(secured.info(port, "raft_leader").as_str(), "" | "0")
        });
    }
    let ports = cluster.nodes.iter().map(|node| node.port);
    for port in ports {
        wait_until("writes are accepted", SOON, || {
            secured.call(port, &["SENTINEL", "SET", "alpha", "quorum", "1"]) == "OK"
        });
        assert!(Client::connect(port).and_then(|mut client| client.try_call(&["PING"])).is_err());
    }
    let log = cluster.nodes[0].log_text();
    assert!(!log.contains("no TLS connection to a peer"), "a step was too early");
}
