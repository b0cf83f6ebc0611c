//! *Moving from twemproxy*: one pool of two servers behind two proxies.

use std::net::Ipv4Addr;

use super::{Machine, Page, start_nodes};

const PORT: u16 = 26_379;
const FILE: &str = "sigma:\n  listen: 0.0.0.0:22121\n  hash: fnv1a_64\n  distribution: ketama\n  redis: true\n  timeout: 1000\n  \
                    servers:\n    - 10.1.0.1:6401:1 server001\n    - 10.1.0.1:6403:1 server002\n";
/// Enough keys for both servers.
const WRITES: &str = "for key in 1 2 3 4 5 6 7 8; do redis-cli -p 22121 SET key-$key written; done | sort | uniq -c";

pub(crate) fn follow() {
    let mut page =
        Page::between("proxies/twemproxy.md", "## Migrating from twemproxy", Some("## Run and inspect an agent"));
    let nodes = [1, 2, 3].map(|id| Machine::new(&format!("node-{id}"), Ipv4Addr::new(10, 0, 0, id)));
    let servers = [1, 2].map(|id| Machine::new(&format!("redis-{id}"), Ipv4Addr::new(10, 1, 0, id)));
    let proxies = [1, 2].map(|id| Machine::new(&format!("proxy-{id}"), Ipv4Addr::new(10, 2, 0, id)));
    for (server, port) in [(0, 6_401), (0, 6_403), (1, 6_402), (1, 6_404)] {
        servers[server].starts_redis(port);
    }
    for proxy in &proxies {
        proxy.write("/etc/nutcracker/nutcracker.yml", FILE);
        proxy.types("systemctl enable --now nutcracker");
        proxy.until(WRITES, "8 OK");
    }

    servers[1].types(&page.take("redis-cli -p 6402 REPLICAOF 10.1.0.1 6401"));
    servers[1].types("redis-cli -p 6404 REPLICAOF 10.1.0.1 6403");
    start_nodes(&nodes, PORT);
    let person = &nodes[0];
    for name in ["one", "two"] {
        person.write(&format!("hosts/{name}/nutcracker.yml"), FILE);
    }
    person.types(&page.take("cfgserver import --format toml hosts/*/nutcracker.yml"));
    for (primary, replica) in [(6_401, 6_402), (6_403, 6_404)] {
        let both = format!("s/\"10.1.0.1:{primary}\"/&, \"10.1.0.2:{replica}\"/");
        person.types(&format!("sed -i '{both}' fleet.toml"));
    }
    let (_, plan) = person.tries(&page.take("cfgserver plan fleet.toml"));
    assert!(plan.contains("0 groups to change, 2 to add"), "{plan}");
    person.types(&format!("{} --yes", page.take("cfgserver apply fleet.toml")));
    let status = page.take("cfgserver status");
    person.until(&status, " OK ");

    person.types(&page.take("cfgserver user add agent"));
    let password = person.types("cat agent.password");
    let agent = page.take("nodes = ");
    let check = page.take("cfgserver agent check --config /etc/cfgserver/agent.toml");
    let start = page.take("systemctl enable --now cfgserver-agent");
    for proxy in &proxies {
        proxy.write("/etc/cfgserver/agent.toml", &agent);
        proxy.write("/etc/cfgserver/agent.password", &password);
        proxy.types("chmod 600 /etc/cfgserver/agent.password");
        let checked = proxy.types(&check);
        assert!(checked.contains("sigma-server001") && checked.contains("sigma-server002"), "{checked}");
        proxy.types(&start);
    }
    let listed = page.take("cfgserver status proxies");
    person.until(&listed, "10.2.0.1");
    person.until(&listed, "10.2.0.2");
    let failover = page.take("cfgserver switchover GROUP");
    person.types(&failover.replace("GROUP", "sigma-server001"));
    proxies.iter().for_each(|proxy| drop(proxy.until(WRITES, "8 OK")));
    person.until(&status, " OK ");

    // 6. Pools: the file of the agent without the line that the page names.
    for proxy in &proxies {
        proxy.write("/etc/cfgserver/agent.toml", &agent.replace("follow = false\n", ""));
        proxy.types("systemctl restart cfgserver-agent");
        proxy.until(WRITES, "8 OK");
    }

    // Back.
    let stop = page.take("systemctl disable --now cfgserver-agent");
    let release = page.take("cfgserver agent release");
    for proxy in &proxies {
        proxy.types(&stop);
        proxy.types(&release);
        let files = proxy.types("cat /etc/nutcracker/nutcracker.yml /etc/hosts");
        assert!(files.contains("10.1.0.2:6402:1 server001"), "{files}");
        assert!(!files.contains(".cfgserver"), "{files}");
        proxy.until(WRITES, "8 OK");
    }
    let masters = person.types(&page.take("cfgserver group list"));
    assert!(masters.contains("10.1.0.2"), "{masters}");
    page.end();
}
