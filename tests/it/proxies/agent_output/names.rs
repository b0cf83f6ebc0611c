//! Debian's nutcracker follows a server by its name: no connection of a client is closed, and no process restarted.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use cfgserver_agent::{ApplyOutcome, Config, ProxyOutput, RoutingTable};
use cfgserver_model::Address;
use cfgserver_test_support::{Client, Lab, Process, SOON, has_program, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use super::folder::{AgentFolder, eventually, open, table};

const HOSTS: [[u8; 4]; 2] = [[127, 0, 0, 21], [127, 0, 0, 22]];
/// The section of an agent that finds the proxy running.
pub(super) const RESTARTED: &str = "[proxy]\nkind = \"nutcracker\"\ntemplate = \"proxy.yml\"\nnames = true\nhosts = \"hosts\"\nrestart = [\"./restart\"]\n";

/// A Redis on one of several addresses of this host, which all have the same port.
struct Instance {
    address: SocketAddr,
    process: Process,
}

impl Instance {
    fn start(world: &Lab, host: [u8; 4], port: u16) -> Self {
        let address = SocketAddr::new(IpAddr::from(host), port);
        let mut command = Command::new("redis-server");
        command.args(["--save", "", "--bind", &address.ip().to_string(), "--port", &port.to_string()]);
        let log = world.folder().join(format!("redis-{}", address.ip()));
        let process = Process::start(command.current_dir(world.folder()), &log);
        let instance = Self { address, process };
        wait_until("it answers", SOON, || instance.call(&["SET", "who", &address.ip().to_string()]).is_some());
        instance
    }

    fn call(&self, words: &[&str]) -> Option<String> {
        let mut client = Client::reach(self.address, SOON).ok()?;
        client.try_call(words).ok().map(|answer| answer.text().to_owned())
    }
}

/// The proxy sees the file `hosts` as its hosts file; that of this machine stays as it is.
fn config(folder: &AgentFolder, stats: u16) -> Config {
    folder.write("hosts", "127.0.0.1 localhost\n");
    folder.script("own-hosts", "mount --bind hosts /etc/hosts && exec \"$@\"");
    let run = format!(
        "unshare --mount --map-root-user ./own-hosts nutcracker -c {{file}} -a 127.0.0.1 -s {stats} -o nutcracker.log"
    );
    let words: Vec<&str> = run.split(' ').collect();
    folder.config(&format!(
        "[proxy]\nkind = \"nutcracker\"\ntemplate = \"proxy.yml\"\nnames = true\nhosts = \"hosts\"\nrun = {words:?}\n"
    ))
}

fn may_mount() -> bool {
    let allowed = Command::new("unshare").args(["--mount", "--map-root-user", "true"]).output();
    allowed.is_ok_and(|output| output.status.success())
}

fn members(addresses: &[SocketAddr]) -> BTreeSet<Address> {
    let address = |at: &SocketAddr| Address::new(at.ip(), at.port()).unwrap();
    addresses.iter().map(address).collect()
}

fn one(instance: &Instance, version: u64) -> RoutingTable {
    table(&[("one", &instance.address.to_string(), version, &[])])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_keeps_its_connection_when_the_primary_moves() {
    let Some(world) = Lab::open().filter(|_| has_program("nutcracker") && may_mount()) else {
        return;
    };
    let (backend, port) = (world.port(), world.port());
    let [first, second] = HOSTS.map(|host| Instance::start(&world, host, backend));
    let folder = AgentFolder::new();
    folder.write(
        "proxy.yml",
        &format!(
            "alpha:\n  listen: 127.0.0.1:{port}\n  redis: true\n  timeout: 400\n  servers:\n   - {}:1 one # mine\n",
            first.address
        ),
    );
    let mut output = open(&config(&folder, world.port())).await;
    output.start(&one(&first, 1)).await;
    let mut client = None;
    eventually("the proxy serves its clients", || {
        client = Client::connect(port).ok();
        let answer = client.as_mut().and_then(|client| client.try_call(&["GET", "who"]).ok());
        answer.is_some_and(|answer| answer.text() == "127.0.0.21")
    })
    .await;
    let mut client = client.unwrap();
    let process = output.status().child.unwrap().pid;
    assert!(process.is_some());
    assert!(
        folder.read("proxy.yml").contains(&format!(".cfgserver:{backend}:1 one # cfgserver: at 127.0.0.21 # mine"))
    );

    // The former primary still answers: its connections have to be closed.
    for (version, to) in [(2, &second), (3, &first), (4, &second)] {
        assert!(output.update_host_names(&one(to, version)), "nothing else is to be done");
        let name = to.address.ip().to_string();
        eventually("the same connection leads to the new primary", || {
            client.try_call(&["GET", "who"]).unwrap().text() == name
        })
        .await;
        assert_eq!(output.apply(&one(to, version)).await, ApplyOutcome::Unchanged);
        assert!(folder.read("proxy.yml").contains(&format!("# cfgserver: at {name} # mine")));
    }

    // It hangs, and the proxy leaves it after its timeout.
    let mut second = second;
    second.process.freeze();
    assert!(output.update_host_names(&one(&first, 5)));
    eventually("the new primary answers", || client.try_call(&["GET", "who"]).unwrap().text() == "127.0.0.21").await;
    second.process.thaw();
    tokio::time::sleep(Duration::from_millis(50)).await;

    // An agent is killed after it has changed the name, and before it has closed the connections.
    output.apply(&one(&first, 5)).await;
    let hosts = folder.read("hosts").replace("127.0.0.21 ", "127.0.0.22 ");
    folder.write("hosts", &hosts);
    let mut next = open(&folder.config(RESTARTED)).await;
    next.start(&one(&second, 6)).await;
    eventually("the next agent closes them", || client.try_call(&["GET", "who"]).unwrap().text() == "127.0.0.22").await;
    assert_eq!(folder.count("restarted"), 0);
    next.stop().await;

    // The same after it has written the proxy's file as well: only the connection shows the former primary.
    folder.write("hosts", &folder.read("hosts").replace("127.0.0.22 ", "127.0.0.21 "));
    folder.write("proxy.yml", &folder.read("proxy.yml").replace("at 127.0.0.22", "at 127.0.0.21"));
    let mut next = open(&folder.config(RESTARTED)).await;
    let mut back = one(&first, 7);
    back.members.insert("one".to_owned(), members(&[first.address, second.address]));
    next.start(&back).await;
    eventually("the next agent finds them", || client.try_call(&["GET", "who"]).unwrap().text() == "127.0.0.21").await;
    assert_eq!(folder.count("restarted"), 0);
    next.stop().await;
    assert!(output.update_host_names(&one(&first, 7)));

    // Another program writes the file anew.
    folder.write("hosts", "127.0.0.1 localhost other\n");
    assert!(output.template_changed().await);
    output.apply(&one(&first, 7)).await;
    assert!(folder.read("hosts").starts_with("127.0.0.1 localhost other\n# cfgserver agent "));
    assert!(folder.read("hosts").contains("127.0.0.21"));
    assert_eq!(output.status().child.unwrap().pid, process, "the proxy was never restarted");
    assert_eq!(output.status().restarted, None);
    output.stop().await;
}

fn pool(port: u16, instance: &Instance) -> String {
    let server = format!("{}:1 one", instance.address);
    format!("alpha:\n  listen: 127.0.0.1:{port}\n  redis: true\n  timeout: 400\n  servers:\n   - {server}\n")
}

/// Starts a proxy whose one server is the first of two instances; returns the port of the proxy as well.
async fn serving(world: &Lab, folder: &AgentFolder) -> ([Instance; 2], ProxyOutput, u16) {
    let (backend, port) = (world.port(), world.port());
    let instances = HOSTS.map(|host| Instance::start(world, host, backend));
    folder.write("proxy.yml", &pool(port, &instances[0]));
    let mut output = open(&config(folder, world.port())).await;
    output.start(&one(&instances[0], 1)).await;
    eventually("the proxy serves its clients", || who(port) == "127.0.0.21").await;
    (instances, output, port)
}

/// The address of the instance that the proxy leads to.
fn who(port: u16) -> String {
    let reply = Client::connect(port).and_then(|mut client| client.try_call(&["GET", "who"]));
    reply.map(|reply| reply.text().to_owned()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_that_answers_late_costs_no_restart() {
    let Some(world) = Lab::open().filter(|_| has_program("nutcracker") && may_mount()) else {
        return;
    };
    let folder = AgentFolder::new();
    let ([mut first, second], mut output, port) = serving(&world, &folder).await;
    // No request is sent meanwhile, so the timeout of the pool closes nothing.
    first.process.freeze();
    assert!(output.update_host_names(&one(&second, 2)));
    tokio::time::sleep(Duration::from_millis(3_500)).await;
    first.process.thaw();
    eventually("the connection is closed", || who(port) == "127.0.0.22").await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    output.template_changed().await;
    assert_eq!(output.apply(&one(&second, 2)).await, ApplyOutcome::Unchanged);
    output.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_does_not_see_the_new_address_gets_addresses() {
    let Some(world) = Lab::open().filter(|_| has_program("nutcracker") && may_mount()) else {
        return;
    };
    let folder = AgentFolder::new();
    let ([_first, second], mut output, port) = serving(&world, &folder).await;
    // The mount of the proxy keeps the file that was replaced.
    folder.write("hosts.new", &folder.read("hosts"));
    std::fs::rename(folder.path("hosts.new"), folder.path("hosts")).unwrap();
    assert!(output.update_host_names(&one(&second, 2)));
    let deadline = cfgserver_test_support::now() + SOON;
    while output.status().names_fault.is_none() {
        assert!(cfgserver_test_support::now() < deadline, "the agent does not notice");
        who(port);
        output.template_changed().await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    output.apply(&one(&second, 2)).await;
    assert!(folder.read("proxy.yml").contains(&format!("- {}:1 one", second.address)));
    eventually("the new primary answers", || who(port) == "127.0.0.22").await;
    output.stop().await;
}

/// Installs a file as configuration management does, and has the proxy restarted with it.
async fn restart_with(folder: &AgentFolder, output: &ProxyOutput, file: &str, port: u16) {
    folder.write("proxy.yml", file);
    let process = || output.status().child.unwrap().pid;
    let before = process();
    let id = Pid::from_raw(before.unwrap().try_into().unwrap()).unwrap();
    kill_process(id, Signal::KILL).unwrap();
    eventually("the proxy has the address of that file", || process() != before && who(port) == "127.0.0.21").await;
}

/// Acts as the delivery loop until it has restarted the proxy.
async fn deliver_until_restart(output: &mut ProxyOutput, table: &RoutingTable) {
    let deadline = cfgserver_test_support::now() + SOON;
    while !output.template_changed().await || output.apply(table).await == ApplyOutcome::Unchanged {
        assert!(cfgserver_test_support::now() < deadline, "the agent does not notice");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_is_restarted_with_an_old_file_returns_to_the_primary() {
    let Some(world) = Lab::open().filter(|_| has_program("nutcracker") && may_mount()) else {
        return;
    };
    let folder = AgentFolder::new();
    let ([first, second], mut output, port) = serving(&world, &folder).await;
    let old = pool(port, &first);
    // The address is still right, but the next failover would not reach the proxy.
    output.template_changed().await;
    restart_with(&folder, &output, &old, port).await;
    deliver_until_restart(&mut output, &one(&first, 1)).await;
    output.apply(&one(&second, 2)).await;
    eventually("the proxy has names again", || who(port) == "127.0.0.22").await;

    // The agent never sees the old file, so only the proxy's connection shows it.
    let own = folder.read("proxy.yml");
    output.stop().await;
    // A new agent no longer watches the former primary, as the last one does for some seconds.
    let mut output = open(&config(&folder, world.port())).await;
    output.start(&one(&second, 2)).await;
    let mut known = one(&second, 2);
    known.members.insert("one".to_owned(), members(&[first.address, second.address]));
    output.apply(&known).await;
    restart_with(&folder, &output, &old, port).await;
    folder.write("proxy.yml", &own);
    deliver_until_restart(&mut output, &known).await;
    eventually("the primary answers", || who(port) == "127.0.0.22").await;
    assert_eq!(output.status().names_fault, None);
    output.stop().await;
}

#[tokio::test]
async fn a_hosts_file_that_cannot_be_written_leaves_addresses_and_restarts() {
    let folder = AgentFolder::new();
    let names = "names = true\nhosts = \"none/hosts\"";
    let mut output = open(&folder.restarted(names)).await;
    let address = table(&[("one", "10.0.0.7:6379", 1, &[]), ("two", "10.0.0.2:6379", 1, &[])]);
    output.start(&address).await;
    assert!(folder.read("proxy.yml").contains("- 10.0.0.7:6379:1 one"), "{}", folder.read("proxy.yml"));
    assert_eq!(folder.count("restarted"), 1);
    let status = output.status();
    assert!(status.names_fault.is_some_and(|fault| fault.starts_with("cannot write ")));
    assert_eq!(status.named, 0);
    assert!(!output.update_host_names(&address));
}

#[tokio::test]
async fn the_status_names_a_server_whose_group_has_two_ports() {
    let folder = AgentFolder::new();
    folder.write("hosts", "127.0.0.1 localhost\n");
    let mut output = open(&folder.restarted("names = true\nhosts = \"hosts\"")).await;
    assert!(output.needed().members.contains("one"));
    let mut known = table(&[("one", "10.0.0.7:6379", 1, &[]), ("two", "10.0.0.2:6379", 1, &[])]);
    for (group, replica) in [("one", "10.0.0.8:6380"), ("two", "10.0.0.3:6379")] {
        known.members.insert(group.to_owned(), members(&[replica.parse().unwrap()]));
    }
    output.start(&known).await;
    let named = output.status().other_ports;
    assert!(matches!(named.as_slice(), [server] if server.ends_with("/one")), "{named:?}");
}

/// At the new address another group may have an instance with the former port.
#[tokio::test]
async fn until_a_restart_a_name_leads_nowhere_with_the_port_of_another_primary() {
    let folder = AgentFolder::new();
    folder.write("hosts", "127.0.0.1 localhost\n");
    let mut output = open(&folder.restarted("names = true\nhosts = \"hosts\"")).await;
    let at = |one: &str, version| table(&[("one", one, version, &[]), ("two", "10.0.0.2:6379", 1, &[])]);
    output.start(&at("10.0.0.7:6379", 1)).await;
    let restarts = folder.count("restarted");
    assert!(!output.update_host_names(&at("10.0.0.2:6380", 2)), "it needs a restart");
    let hosts = folder.read("hosts");
    let address_of = |port: &str| {
        let is_it = |line: &&str| line.contains(" one.") && line.contains(port);
        hosts.lines().find(is_it).and_then(|line| line.split_whitespace().next())
    };
    assert_eq!((address_of("6379"), address_of("6380")), (Some("10.0.0.7"), Some("10.0.0.2")));
    let outcome = output.apply(&at("10.0.0.2:6380", 2)).await;
    assert!(matches!(outcome, ApplyOutcome::Applied { .. }), "{outcome:?}");
    assert_eq!(folder.count("restarted"), restarts + 1);
    assert!(!folder.read("hosts").contains("10.0.0.7"), "nobody uses that name any more");
}
