//! Real twemproxy with all pairs of its options, through a switchover, a hang and a kill.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, RwLock};
use std::time::Duration;

use cfgserver_test_support::{Lab, Process, SOON, holds_for, wait_until};

use super::Agent;
use super::named_fleet::{NamedFleet, ask, starts};

/// Each option with its two values. An empty line is the default.
const OPTIONS: [[&str; 2]; 6] = [
    ["", "auto_eject_hosts: true"],
    ["", "server_failure_limit: 1"],
    ["", "server_connections: 8"],
    ["", "preconnect: true"],
    ["timeout: 400", ""],
    ["distribution: ketama", "distribution: modula"],
];
const UNNAMED: usize = 6;
const UNIX_SOCKET: usize = 7;
/// One proxy per row: the value of each option, then [`UNNAMED`] and [`UNIX_SOCKET`].
const ROWS: [[usize; 8]; 6] = [
    [0, 0, 0, 0, 0, 0, 0, 0],
    [1, 1, 1, 1, 1, 1, 0, 0],
    [1, 1, 1, 0, 0, 0, 1, 1],
    [1, 0, 0, 1, 1, 0, 1, 1],
    [0, 1, 0, 1, 0, 1, 1, 0],
    [0, 0, 1, 0, 1, 1, 0, 1],
];
/// So many writes in a row reach both shards.
const STREAK: usize = 30;

struct Proxy {
    row: [usize; 8],
    listen: String,
    agent: Agent,
    acknowledged: Mutex<Vec<String>>,
    /// Acknowledged writes since the last error or fault.
    streak: AtomicUsize,
}

impl Proxy {
    /// Writes keys through the proxy as it was configured, without an agent, and then hands it to one.
    fn start(lab: &Lab, fleet: &NamedFleet, row: [usize; 8]) -> Self {
        let listen = match row[UNIX_SOCKET] {
            0 => format!("127.0.0.1:{}", lab.port()),
            _ => format!("{}/{}.sock", lab.folder().display(), lab.port()),
        };
        let mut file = format!("shop:\n  listen: {listen}\n  redis: true\n");
        let options = OPTIONS.iter().zip(row).map(|(values, value)| values[value]);
        file.extend(options.filter(|line| !line.is_empty()).map(|line| format!("  {line}\n")));
        let names = [[" alpha", " beta"], ["", ""]][row[UNNAMED]];
        file += &format!("  servers:\n   - {}:1{}\n", fleet.alpha[0].address, names[0]);
        file += &format!("   - {}:1{}\n", fleet.beta[0].address, names[1]);
        let mut proxy = Self {
            agent: fleet.agent(lab, &file, ""),
            row,
            listen,
            acknowledged: Mutex::default(),
            streak: AtomicUsize::new(0),
        };
        let mut command = Command::new("nutcracker");
        command.arg("-c").arg(proxy.agent.file("n.yml"));
        command.args(["-a", "127.0.0.1", "-s", &lab.port().to_string()]);
        let alone = Process::start(&mut command, &proxy.agent.file("alone.log"));
        wait_until("the proxy serves", SOON, || proxy.write(0));
        assert!((1..STREAK).all(|number| proxy.write(number)));
        alone.kill();
        proxy.agent.start();
        proxy
    }

    fn write(&self, number: usize) -> bool {
        let key = format!("{}:{:?}:{number}", number * 7_919, self.row);
        let is_acknowledged = ask(&self.listen, &["SET", &key, "1"]).is_some();
        if is_acknowledged {
            self.acknowledged.lock().unwrap().push(key);
            self.streak.fetch_add(1, Ordering::SeqCst);
        } else {
            self.streak.store(0, Ordering::SeqCst);
        }
        is_acknowledged
    }
}

/// Stops the writers, also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn the_rows_have_every_pair_of_values() {
    for one in 0..8 {
        for other in 0..one {
            let pairs: BTreeSet<_> = ROWS.iter().map(|row| (row[one], row[other])).collect();
            assert_eq!(pairs.len(), 4, "columns {one} and {other}");
        }
    }
}

#[test]
fn no_acknowledged_key_is_lost_whatever_the_options() {
    let Some(lab) = Lab::open() else { return };
    let Some(mut fleet) = NamedFleet::start(&lab) else {
        return;
    };
    let proxies = ROWS.map(|row| Proxy::start(&lab, &fleet, row));
    let all_serve = |what: &str| {
        proxies.iter().for_each(|proxy| proxy.streak.store(0, Ordering::SeqCst));
        for proxy in &proxies {
            let what = format!("{:?} serves {what}", proxy.row);
            wait_until(&what, SOON, || proxy.streak.load(Ordering::SeqCst) >= STREAK);
        }
    };
    let (gate, is_over) = (RwLock::new(()), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for proxy in &proxies {
            proxy.agent.wait_up_to_date();
            let (gate, is_over) = (&gate, &is_over);
            scope.spawn(move || {
                for number in (STREAK..).take_while(|_| !is_over.load(Ordering::SeqCst)) {
                    let open = gate.read();
                    proxy.write(number);
                    drop(open);
                    std::thread::sleep(Duration::from_millis(10));
                }
            });
        }
        all_serve("with its agent");
        let before = proxies.each_ref().map(|proxy| starts(&proxy.agent));
        let (code, said) = fleet.run(&["failover", "alpha", "--yes"]);
        assert_eq!(code, 0, "{said}");
        all_serve("after a switchover");
        assert_eq!(proxies.each_ref().map(|proxy| starts(&proxy.agent)), before, "restarts");
        for (replicas, signal) in [(2, "STOP"), (1, "KILL")] {
            fleet.cluster.nodes[0].wait_in_sync("alpha", replicas);
            let old = fleet.primary();
            // Replication is asynchronous: a write that no replica has yet would be lost behind any proxy.
            let closed = gate.write();
            let mut client = cfgserver_test_support::Client::reach(fleet.alpha[old].address, SOON).unwrap();
            client.call(&["SET", "last", "1"]);
            client.call(&["WAIT", &replicas.to_string(), "0"]);
            fleet.alpha[old].process.signal(signal);
            drop(closed);
            wait_until("the failover", SOON, || fleet.primary() != old);
            all_serve(&format!("after SIG{signal}"));
        }
    });
    for proxy in &proxies {
        let keys = proxy.acknowledged.lock().unwrap();
        let is_missing = |key: &&String| ask(&proxy.listen, &["GET", key]).as_deref() != Some("$1");
        let missing = keys.iter().filter(is_missing).count();
        assert_eq!(missing, 0, "of {} keys behind {:?}", keys.len(), proxy.row);
    }
    fleet.alpha.clear();
}

/// Closing that connection would make the proxy eject the server, and send its writes to the other one.
#[test]
fn a_late_agent_restarts_a_proxy_that_ejects_instead_of_closing_its_connection_to_a_replica() {
    let Some(lab) = Lab::open() else { return };
    let Some(fleet) = NamedFleet::start(&lab) else { return };
    let listen = format!("127.0.0.1:{}", lab.port());
    let file = format!(
        "shop:\n  listen: {listen}\n  redis: true\n  auto_eject_hosts: true\n  server_failure_limit: 1\n  preconnect: true\n  \
         servers:\n   - {}:1 alpha\n   - {}:1 beta\n",
        fleet.alpha[1].address, fleet.beta[0].address
    );
    // The restart never ends, so the old process keeps serving.
    let rest = "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\nnames = true\nhosts = \"hosts\"\n\
                restart = [\"sh\", \"-c\", \"touch restarting; sleep 5\"]\n";
    let mut agent = Agent::new(&lab, &[fleet.cluster.nodes[0].port], rest);
    std::fs::write(agent.file("hosts"), "127.0.0.1 localhost\n").unwrap();
    std::fs::write(agent.file("n.yml"), file).unwrap();
    let mut command = Command::new("nutcracker");
    command.arg("-c").arg(agent.file("n.yml"));
    command.args(["-a", "127.0.0.1", "-s", &lab.port().to_string()]);
    let _proxy = Process::start(&mut command, &agent.file("alone.log"));
    let accepted = || {
        let keys = (0..STREAK).map(|number| format!("{}:key", number * 7_919));
        Vec::from_iter(keys.filter(|key| ask(&listen, &["SET", key, "1"]).is_some()))
    };
    wait_until("the proxy serves", SOON, || !accepted().is_empty());
    let of_beta = accepted();
    assert!(of_beta.len() < STREAK);
    agent.start();
    wait_until("the restart begins", SOON, || agent.file("restarting").exists());
    holds_for("no other key is accepted", Duration::from_secs(1), || accepted() == of_beta);
}

/// Every acknowledged key should stay readable. But until its agent has started, twemproxy ejects a server that closes its connection,
/// as a demoted primary does, and stores that server's keys on the other one. The agent does not move keys.
#[test]
fn expected_failure_an_ejection_before_the_agent_starts_loses_keys() {
    let Some(lab) = Lab::open() else { return };
    let Some(fleet) = NamedFleet::start(&lab) else { return };
    let listen = format!("127.0.0.1:{}", lab.port());
    let file = format!(
        "shop:\n  listen: {listen}\n  redis: true\n  auto_eject_hosts: true\n  server_failure_limit: 1\n  preconnect: true\n  \
         server_retry_timeout: 600000\n  servers:\n   - {}:1 alpha\n   - {}:1 beta\n",
        fleet.alpha[0].address, fleet.beta[0].address
    );
    let mut agent = fleet.agent(&lab, &file, "");
    let mut command = Command::new("nutcracker");
    command.arg("-c").arg(agent.file("n.yml"));
    command.args(["-a", "127.0.0.1", "-s", &lab.port().to_string()]);
    let alone = Process::start(&mut command, &agent.file("alone.log"));
    let keys = |prefix: &str| Vec::from_iter((0..STREAK).map(|number| format!("{}:{prefix}", number * 7_919)));
    let accepts_all = |keys: &[String]| keys.iter().all(|key| ask(&listen, &["SET", key, "1"]).is_some());
    wait_until("the proxy serves", SOON, || accepts_all(&keys("before")));
    let (code, said) = fleet.run(&["failover", "alpha", "--yes"]);
    assert_eq!(code, 0, "{said}");
    wait_until("the proxy ejects the server", SOON, || accepts_all(&keys("ejected")));
    alone.kill();
    agent.start();
    wait_until("the agent's proxy serves", SOON, || accepts_all(&keys("after")));
    let is_readable = |key: &String| ask(&listen, &["GET", key]).as_deref() == Some("$1");
    assert!(keys("before").iter().all(is_readable));
    assert!(!keys("ejected").iter().all(is_readable), "this no longer fails");
}
