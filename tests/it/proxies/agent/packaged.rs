//! Agents with the capabilities of the packaged systemd unit, beside proxies that run under another user.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use cfgserver_test_support::{Lab, Process, SOON, skip, wait_until};

use super::Agent;
use super::named_fleet::{Instance, NamedFleet, ask, starts};

const UNIT: &str = include_str!("../../../../scripts/packaging/debian/cfgserver-agent.service");

/// Stands in for the service manager: runs the proxy as `nobody`, and restarts it when the file `restart` appears.
const SERVICE: &str = r#"
mount --bind hosts /etc/hosts
while :; do
    echo start >>starts
    setpriv --reuid 65534 --regid 65534 --clear-groups --pdeathsig KILL nutcracker -c n.yml -a 127.0.0.1 -s "$0" -o nc.log &
    [ -e restart ] && sleep 0.2 && rm restart
    until [ -e restart ]; do sleep 0.05; done
    kill -9 $!; wait
done"#;

/// The command prefix that limits a process to the unit's capabilities.
fn unit_limits() -> Vec<String> {
    let capabilities = UNIT.lines().find_map(|line| line.strip_prefix("CapabilityBoundingSet="));
    let capabilities = capabilities.unwrap().to_lowercase().replace("cap_", ",+").replace(' ', "");
    let bounding_set = format!("--bounding-set=-all{capabilities}");
    ["setpriv", "--no-new-privs", "--inh-caps=-all", &bounding_set].map(String::from).into()
}

/// A proxy under a service manager, and its agent.
struct Service {
    agent: Agent,
    listen: String,
    _manager: Process,
}

impl Service {
    /// `stats` are the proxy's statistics port, and the one that its agent reads.
    fn start(lab: &Lab, fleet: &NamedFleet, (pool, listen): (&str, String), stats: [u16; 2], rest: &str) -> Self {
        let restart = ["sh", "-c", "touch restart; while [ -e restart ]; do sleep 0.02; done"];
        let config = format!(
            "[proxy]\nkind = \"nutcracker\"\nstats = \"127.0.0.1:{}\"\ntemplate = \"n.yml\"\nnames = true\nhosts = \"hosts\"\n\
             restart = {restart:?}\n{rest}",
            stats[1]
        );
        let mut agent = Agent::new(lab, &[fleet.cluster.nodes[0].port], &config);
        let server = fleet.beta[0].address;
        let file =
            format!("{pool}:\n  listen: {listen}\n  redis: true\n  timeout: 400\n  servers:\n   - {server}:1 beta\n");
        fs::write(agent.file("n.yml"), file).unwrap();
        fs::write(agent.file("hosts"), "127.0.0.1 localhost\n").unwrap();
        for (name, mode) in [("", 0o755), ("n.yml", 0o644), ("hosts", 0o644)] {
            std::os::unix::fs::chown(agent.file(name), Some(65_534), None).unwrap();
            fs::set_permissions(agent.file(name), Permissions::from_mode(mode)).unwrap();
        }
        lab.watch_log(&agent.file("service.log"));
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", SERVICE, &stats[0].to_string()]);
        let manager = Process::start(command.current_dir(agent.file("")), &agent.file("service.log"));
        wait_until("the proxy serves", SOON, || ask(&listen, &["GET", "key"]).is_some());
        agent.start_under(&unit_limits());
        agent.wait_up_to_date();
        Self { agent, listen, _manager: manager }
    }

    fn wait_reads_from(&self, instance: &Instance) {
        instance.call(&["CONFIG", "RESETSTAT"]);
        wait_until("the proxy reads from the instance", SOON, || {
            ask(&self.listen, &["STRLEN", "key"]);
            instance.call(&["INFO", "commandstats"]).text().contains("cmdstat_strlen")
        });
    }
}

/// The ids of the connections whose last command was `SET`.
fn writers(instance: &Instance) -> Vec<String> {
    let clients = instance.call(&["CLIENT", "LIST"]);
    let writers = clients.text().lines().filter(|line| line.contains(" cmd=set "));
    writers.map(|line| line.split(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn two_agents_of_one_host_switch_their_own_proxies_without_a_restart() {
    let Some(lab) = Lab::open() else { return };
    if !rustix::process::geteuid().is_root() {
        return skip("only root can run a proxy under another user");
    }
    let Some(fleet) = NamedFleet::start(&lab) else { return };
    // Other users cannot enter the folder of the test.
    let sockets = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(sockets.path(), Permissions::from_mode(0o777)).unwrap();
    let (socket, stats) = (sockets.path().join("shop").display().to_string(), lab.port());
    let writer = Service::start(&lab, &fleet, ("shop", socket), [stats; 2], "");
    let (listen, reads) = (format!("127.0.0.1:{}", lab.port()), "[pools]\nread = { pool = \"none\", reads = true }\n");
    let reader = Service::start(&lab, &fleet, ("read", listen), [lab.port(), stats], reads);
    writer.wait_reads_from(&fleet.beta[0]);
    reader.wait_reads_from(&fleet.beta[1]);
    let started = [&writer, &reader].map(|service| starts(&service.agent));

    // The instance that the reader leaves is the one that the writer moves to.
    assert_eq!(fleet.run(&["failover", "beta", "--yes"]).0, 0);
    let write = || ask(&writer.listen, &["SET", "key", "value"]).is_some();
    wait_until("the writer has switched", SOON, write);
    let connections = writers(&fleet.beta[1]);
    assert_eq!(connections.len(), 1);
    reader.wait_reads_from(&fleet.beta[0]);
    // An agent that cannot see its proxy's connections restarts it after two seconds.
    for _ in 0..30 {
        assert!(write());
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    assert_eq!(writers(&fleet.beta[1]), connections);
    assert_eq!([&writer, &reader].map(|service| starts(&service.agent)), started);

    let of_neighbour = |service: &Service| service.agent.logged(&["statistics belong to another proxy"]);
    wait_until("the reader's agent recognises its neighbour", SOON, || of_neighbour(&reader) > 0);
    assert_eq!(of_neighbour(&writer), 0);
}
