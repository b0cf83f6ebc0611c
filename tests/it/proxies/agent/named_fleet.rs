//! A group whose instances share a port on several loopback addresses, and proxies that follow it by host name.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Command;

use cfgserver_test_support::{
    Client, Cluster, Lab, Process, SOON, Value, cfgserver, has_program, shown, skip, wait_until,
};

use super::Agent;

pub(super) struct Instance {
    pub(super) address: SocketAddr,
    pub(super) process: Process,
}

impl Instance {
    pub(super) fn call(&self, words: &[&str]) -> Value {
        Client::reach(self.address, SOON).unwrap().call(words)
    }
}

/// One node, the group `alpha` of three instances, and the group `beta` of two.
pub(super) struct NamedFleet {
    pub(super) cluster: Cluster,
    pub(super) alpha: Vec<Instance>,
    pub(super) beta: Vec<Instance>,
}

impl NamedFleet {
    pub(super) fn start(lab: &Lab) -> Option<Self> {
        let unshared = Command::new("unshare").args(["--mount", "--map-root-user", "true"]).output();
        if !unshared.is_ok_and(|output| output.status.success()) {
            skip("mount namespaces are not allowed");
            return None;
        }
        has_program("nutcracker").then_some(())?;
        let fleet = Self {
            cluster: Cluster::start(lab, 1),
            alpha: start_group(lab, &[31, 32, 33]),
            beta: start_group(lab, &[34, 35]),
        };
        let group = |name: &str, instances: &[Instance]| {
            let addresses: Vec<String> = instances.iter().map(|one| one.address.to_string()).collect();
            format!("[groups.{name}]\ndown-after-milliseconds = 1000\ninstances = {addresses:?}\n")
        };
        fleet.cluster.nodes[0].apply_fleet(&(group("alpha", &fleet.alpha) + &group("beta", &fleet.beta)));
        fleet.cluster.nodes[0].wait_in_sync("alpha", 2);
        fleet.cluster.nodes[0].wait_in_sync("beta", 1);
        Some(fleet)
    }

    /// The index of the primary in `alpha`.
    pub(super) fn primary(&self) -> usize {
        let reply = self.cluster.nodes[0].call(&["SENTINEL", "MASTER", "alpha"]);
        let is_it = |one: &Instance| reply.field("ip") == Some(&one.address.ip().to_string());
        self.alpha.iter().position(is_it).unwrap()
    }

    /// Runs the command line against the node. Returns the exit code and the output.
    pub(super) fn run(&self, words: &[&str]) -> (i32, String) {
        let node = format!("127.0.0.1:{}", self.cluster.nodes[0].port);
        shown(&cfgserver().args(words).args(["--node", &node]).output().unwrap())
    }

    /// An agent that runs nutcracker with a hosts file of its own. `pools` is the rest of its configuration.
    pub(super) fn agent(&self, lab: &Lab, file: &str, pools: &str) -> Agent {
        let run = format!(
            "echo start >>starts; mount --bind hosts /etc/hosts && exec nutcracker -c $0 -a 127.0.0.1 -s {} -o nc.log",
            lab.port()
        );
        let run = ["unshare", "--mount", "--map-root-user", "sh", "-c", &run, "{file}"];
        let rest = format!(
            "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\nnames = true\nhosts = \"hosts\"\nrun = {run:?}\n{pools}"
        );
        let agent = Agent::new(lab, &[self.cluster.nodes[0].port], &rest);
        std::fs::write(agent.file("hosts"), "127.0.0.1 localhost\n").unwrap();
        std::fs::write(agent.file("n.yml"), file).unwrap();
        agent
    }
}

/// How often an agent has started its proxy.
pub(super) fn starts(agent: &Agent) -> usize {
    std::fs::read_to_string(agent.file("starts")).unwrap().lines().count()
}

fn start_group(lab: &Lab, hosts: &[u8]) -> Vec<Instance> {
    let port = lab.port();
    let start = |host: &u8| {
        let address = SocketAddr::from((Ipv4Addr::new(127, 0, 0, *host), port));
        let (ip, folder) = (address.ip(), lab.folder().join(format!("redis-{host}")));
        let mut config =
            format!("bind {ip}\nport {port}\nreplica-announce-ip {ip}\nsave \"\"\nrepl-diskless-sync-delay 0\n");
        if *host != hosts[0] {
            config += &format!("replicaof 127.0.0.{} {port}\n", hosts[0]);
        }
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("redis.conf"), config).unwrap();
        let mut command = Command::new("redis-server");
        let process = Process::start(command.arg("redis.conf").current_dir(&folder), &folder.join("log"));
        wait_until("it has its data", SOON, || {
            let info = Client::reach(address, SOON).and_then(|mut client| client.try_call(&["INFO", "replication"]));
            info.is_ok_and(|info| ["role:master", "link_status:up"].iter().any(|line| info.text().contains(line)))
        });
        Instance { address, process }
    };
    hosts.iter().map(start).collect()
}

/// Sends one request to a proxy's `listen` address, TCP or Unix, on a new connection. Returns the first line of a reply
/// that is no error: `+OK`, `$1` or `$-1`.
pub(super) fn ask(listen: &str, words: &[&str]) -> Option<String> {
    fn exchange(mut stream: impl Read + Write, words: &[&str]) -> Option<String> {
        let args = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
        let request = format!("*{}\r\n{}", words.len(), args.collect::<String>());
        stream.write_all(request.as_bytes()).ok()?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).ok()?;
        line.starts_with(['+', '$']).then(|| line.trim_end().to_owned())
    }
    if listen.starts_with('/') {
        let stream = UnixStream::connect(listen).ok()?;
        stream.set_read_timeout(Some(SOON)).ok()?;
        return exchange(stream, words);
    }
    let stream = TcpStream::connect(listen).ok()?;
    stream.set_read_timeout(Some(SOON)).ok()?;
    exchange(stream, words)
}
