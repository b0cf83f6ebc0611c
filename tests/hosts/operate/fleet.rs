//! The fleet of a run: nodes, keepers, hosts with Redis servers of several releases, and who is who.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cfgserver_test_support::certificates::{Authority, write_key};
use cfgserver_test_support::checkers::writes::ip;
use cfgserver_test_support::client::Value;

use super::bdrp::SubscribingProxy;
use super::design::{
    self, ACCEPT_LOSS, ACCEPT_LOSS_MS, CONFIRMING_REPLICAS, DESIGNS, NODE_ZONES, POOLS, PROXY_ZONES, SPLIT_POOL, ZONES,
};
use super::fleet_file::{FleetFile, PoolSection, quoted};
use super::joined::Joined;
use super::merges::Merge;
use super::operator::{self, Done, PASSWORD, USER};
use super::proxies::Proxy;
use super::releases::Programs;
use super::server::{Access, Server};
use super::shards::Shards;
use super::supervision::{self, Supervision};
use crate::enclosure::{FOLDER, NAMES};
use crate::keeper::Keeper;
use crate::moment::wait_for;
use crate::network::{self, Host};
use crate::node::{Node, PORT as NODE_PORT};
use crate::regions::Region;

const FORMED: Duration = Duration::from_secs(60);
const NODES: u8 = 3;
pub(crate) const NODE_NETWORK: u8 = 1;
pub(crate) const OUTSIDE_PORT: u16 = 26_390;
const PROXIES: u8 = 2;
/// Group number 1 is at this port, and so on.
const FIRST_PORT: u16 = 6_401;
/// The last number in the address of a keeper, behind those of the hosts in its zone.
const KEEPER: u8 = 9;
/// The defaults of a cluster from `cfgserver init`. No group has a longer down-after.
pub(crate) const DOWN_AFTER_MS: u64 = 5_000;
const REFUSED_AFTER_MS: u64 = 1_000;
const BUSY_DOWN_AFTER_MS: u64 = 30_000;
/// Nodes know a group that was just made as well as an old one when they have seen each instance again.
const INFO_EVERY_MS: &str = "2000";
/// Keys that all groups have: before Redis 7.0, only their number shows that a primary came back with less.
const FIRST_KEYS: &str = "for key = 1, 1000 do redis.call('SET', 'key:' .. key, key) end";

/// A group, and the servers that it is to have.
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) access: Access,
    pub(crate) members: Vec<Server>,
    /// Lines of `redis.conf` that all its servers have.
    pub(crate) options: String,
}

impl Group {
    pub(crate) fn place_of(&self, address: SocketAddr) -> Option<usize> {
        self.members.iter().position(|member| member.address == address)
    }
}

pub(crate) struct Fleet {
    pub(crate) nodes: Vec<Node>,
    /// One in each region.
    pub(crate) keepers: Vec<Keeper>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) groups: Vec<Group>,
    /// The merge of this round.
    pub(crate) merge: Option<Merge>,
    pub(crate) shards: Vec<Shards>,
    pub(crate) joined: Joined,
    pub(crate) proxies: Vec<Proxy>,
    pub(crate) bdrp: Option<SubscribingProxy>,
    pub(crate) programs: Programs,
    pub(crate) file: FleetFile,
    /// Hosts that are cut off from all others, by what has done it.
    cuts: Vec<Vec<Ipv4Addr>>,
    /// Its folder has the certificates.
    authority: Authority,
}

impl Fleet {
    /// Starts everything, and has the operator apply the first fleet file.
    pub(crate) fn open(has_joined: bool, seed: u64) -> Self {
        network::open();
        fs::create_dir_all(operator::folder()).unwrap();
        operator::write_secret("password", PASSWORD);
        let authority = Authority::new();
        let mut fleet = Self {
            nodes: nodes(&authority),
            keepers: Vec::new(),
            hosts: hosts(),
            groups: Vec::new(),
            merge: None,
            shards: Vec::new(),
            joined: Joined::default(),
            proxies: Vec::new(),
            bdrp: None,
            programs: Programs::given(),
            file: FleetFile::default(),
            cuts: Vec::new(),
            authority,
        };
        publish_names(&fleet.hosts);
        fleet.nodes.iter_mut().for_each(Node::start);
        fleet.shards = Shards::start_all(&fleet.hosts, &fleet.programs, seed);
        if has_joined {
            fleet.joined = Joined::start(&fleet.hosts, &fleet.programs);
        }
        fleet.nodes.iter_mut().for_each(|node| node.wait_ready());
        // The nodes are protected, so the first user is made on the host of one.
        let data = fleet.nodes[0].disk.data().display().to_string();
        let words = ["reset-password", "--data-dir", &data, "--user", USER, "--password-file", "password"];
        wait_for("the operator has a login", FORMED, || (operator::run(&words).code == 0).then_some(()));
        wait_for("host names are turned on", FORMED, || {
            let words = ["SENTINEL", "CONFIG", "SET", "resolve-hostnames", "yes"];
            operator::ask(&fleet.nodes[0], &words).filter(Value::is_ok)
        });
        fleet.command(&["maintenance", "resume"]);
        let protected = fleet.command(&["user", "protect-local"]);
        assert!(protected.code == 0, "{}", protected.said());
        wait_for("cfgserver run has a login", FORMED, || supervision::create_user(&fleet.nodes[0]));
        fleet.start_groups();
        fleet.start_keepers();
        fleet.write_first_file();
        // `run` creates its groups, and the fleet file takes them over.
        let servers = fleet.groups.iter().flat_map(|group| &group.members);
        for server in servers.filter(|server| server.is_supervised()) {
            wait_for(&format!("{} is ready", server.name()), FORMED, || server.readiness().ok());
        }
        // On a busy machine some servers take long to reply, or to copy, and keepers to report.
        let mut done = fleet.apply(&[]);
        for _ in 0..10 {
            if done.code != 0 {
                std::thread::sleep(Duration::from_secs(3));
                done = fleet.apply(&[]);
            }
        }
        assert!(done.code == 0, "the first fleet file cannot be applied: {}", done.said());
        for group in (0..fleet.groups.len()).filter(|group| design::has_writer(&fleet.groups[*group])) {
            let primary = fleet.primary(group).unwrap_or(0);
            fleet.groups[group].members[primary].call(&["EVAL", FIRST_KEYS, "0"]);
        }
        fleet.proxies = (1..=PROXIES).map(|number| Proxy::start(number, &fleet, seed)).collect();
        fleet.bdrp = Some(SubscribingProxy::start(&fleet));
        fleet
    }

    fn start_groups(&mut self) {
        for (number, design) in DESIGNS.iter().enumerate() {
            let options = if design.has_log { "appendonly yes\n" } else { "" };
            let port = FIRST_PORT + u16::try_from(number).unwrap();
            let hosts = design::places(number, design.size);
            let password_file = design.is_secret.then(|| format!("{}.password", design.name));
            if let Some(file) = &password_file {
                operator::write_secret(file, &design::password(design.name));
            }
            let access = Access {
                password_file,
                tls: design.has_tls.then(|| self.certificates(design.name)),
                has_names: design.has_names,
                supervision: design.is_supervised.then(|| Supervision {
                    group: design.name.to_owned(),
                    nodes: self.nodes.iter().map(|node| node.address()).collect(),
                    first: (self.hosts[hosts[0]].ip, port).into(),
                    hosts: self.hosts.iter().map(|host| host.ip).collect(),
                }),
            };
            let member = |host: usize| {
                let host = &self.hosts[host];
                Server::new(host, port, design.release, &access, &self.programs, options)
            };
            let members = hosts.into_iter().map(member).collect();
            self.groups.push(Group { name: design.name.to_owned(), access, members, options: options.to_owned() });
        }
    }

    /// Issues or renews a certificate, and returns the files for TLS: the CA, the certificate and its key.
    pub(crate) fn certificates(&self, name: &str) -> [PathBuf; 3] {
        let (certificate, key) = self.authority.issue(name);
        [self.authority.ca(), certificate, key]
    }

    fn start_keepers(&mut self) {
        let nodes: Vec<String> = self.nodes.iter().map(|node| node.address().to_string()).collect();
        for region in [Region::East, Region::West] {
            let name = format!("keep-{}", region.name());
            let ip = Ipv4Addr::new(10, 77, network_of(region), KEEPER);
            let [ca, certificate, key] = self.certificates(&name).map(|file| file.display().to_string());
            let keeper = Keeper::new(&name, ip, nodes.join(","), &[USER, PASSWORD]).with(&[
                "--tls-ca-cert-file",
                &ca,
                "--tls-cert-file",
                &certificate,
                "--tls-key-file",
                &key,
            ]);
            self.keepers.push(keeper);
        }
        self.keepers.iter_mut().for_each(Keeper::start);
    }

    fn write_first_file(&mut self) {
        let nodes = NODE_ZONES.iter().zip(&self.nodes).map(|(zone, node)| (*zone, node.host.ip));
        let proxies = PROXY_ZONES.iter().zip(1..).map(|(zone, number)| (*zone, super::proxies::ip(number)));
        let single: Vec<(&str, Ipv4Addr)> = nodes.chain(proxies).collect();
        for zone in ["a", "b", "c", "d"] {
            let networks = ZONES.iter().filter(|(name, ..)| *name == zone);
            let networks = networks.map(|(_, network, _)| format!("10.77.{network}.0/24"));
            let single = single.iter().filter(|(name, _)| *name == zone);
            let all = networks.chain(single.map(|(_, ip)| format!("{ip}/32")));
            self.file.zones.insert(zone.to_owned(), quoted(all));
        }
        for region in [Region::East, Region::West] {
            let zones = ZONES.iter().filter(|(_, _, of)| *of == region);
            let zones = quoted(zones.map(|(name, ..)| (*name).to_owned()));
            self.file.regions.insert(region.name().to_owned(), zones);
        }
        for (name, distribution) in POOLS {
            let groups = self.groups.iter().filter(|group| group.name.starts_with(name));
            // BDRP follows a server by itself only if its group is called `POOL-SERVER`.
            let server = |group: &str| group.trim_start_matches(&format!("{SPLIT_POOL}-")).to_owned();
            let servers = groups.map(|group| (server(&group.name), group.name.clone()));
            let mut pool = PoolSection { servers: servers.collect(), ..PoolSection::default() };
            let distribution = ("distribution".to_owned(), format!("\"{distribution}\""));
            pool.section.settings.extend([distribution]);
            self.file.pools.insert(name.to_owned(), pool);
        }
        for group in &self.groups {
            self.file.add(group);
        }
        for design in DESIGNS.iter().filter(|design| design.has_short_wait) {
            let settings = &mut self.file.groups.get_mut(design.name).unwrap().section.settings;
            settings.insert(ACCEPT_LOSS.to_owned(), ACCEPT_LOSS_MS.to_string());
        }
        for design in DESIGNS.iter().filter(|design| design.has_own_timings) {
            let settings = &mut self.file.groups.get_mut(design.name).unwrap().section.settings;
            settings.extend(design::OWN_TIMINGS.map(|(name, ms)| (name.to_owned(), ms.to_string())));
        }
        for design in DESIGNS.iter().filter(|design| design.keeps_files) {
            let settings = &mut self.file.groups.get_mut(design.name).unwrap().section.settings;
            settings.insert("config-rewrite".to_owned(), "\"no\"".to_owned());
        }
        for design in DESIGNS.iter().filter(|design| design.protects_writes) {
            let settings = &mut self.file.groups.get_mut(design.name).unwrap().section.settings;
            settings.insert(CONFIRMING_REPLICAS.to_owned(), "1".to_owned());
        }
        // The group's instances move between the hosts, and keep their port.
        let port =
            self.groups.iter().find(|group| group.name == design::OUTSIDE_GROUP).unwrap().members[0].address.port();
        let pair = |host: &Host| format!("\"{}:{port}\" = \"{}:{port}\"", host.ip, design::outside_ip(host.ip));
        let pairs: Vec<String> = self.hosts.iter().map(pair).collect();
        let settings = &mut self.file.groups.get_mut(design::OUTSIDE_GROUP).unwrap().section.settings;
        settings.insert("outside-addresses".to_owned(), format!("{{ {} }}", pairs.join(", ")));
        self.write_shards();
        self.file.joined = self.joined.sections();
    }

    pub(crate) fn write_shards(&mut self) {
        self.file.redis_clusters = self.shards.iter().map(Shards::section).collect();
    }

    /// The servers of Redis Clusters and joined pools on a host.
    pub(crate) fn others_on(&mut self, host: Ipv4Addr) -> impl Iterator<Item = &mut Server> {
        let shards = self.shards.iter_mut().flat_map(move |shards| shards.on_host(host));
        shards.chain(self.joined.on_host(host))
    }

    pub(crate) fn launch_others(&mut self, host: Ipv4Addr) {
        self.shards.iter_mut().for_each(|shards| shards.launch(host, &self.programs));
        for server in self.joined.on_host(host) {
            if !server.process.is_running() {
                server.launch(&self.programs);
            }
        }
    }

    pub(crate) fn launch_joined(&mut self) {
        for server in &mut self.joined.servers {
            if !server.process.is_running() {
                server.launch(&self.programs);
            }
        }
    }

    // ---- the operator

    pub(crate) fn command(&self, words: &[&str]) -> Done {
        operator::command(&self.nodes_at_hand(), words)
    }

    /// Applies the fleet file as it is now.
    pub(crate) fn apply(&self, options: &[&str]) -> Done {
        self.write_file();
        let words = [&["apply", "fleet.toml", "--yes"], options].concat();
        let done = self.command(&words);
        // A setting that is taken back can make the file one of before, and another operator may have cancelled what is wanted: then one has
        // to say that it is meant.
        let said = done.said();
        let insists = [
            ("--allow-revert", "--allow-revert"),
            ("-> cancelled", "--overwrite"),
            ("To restart the move", "--overwrite"),
            ("(not reverted) | redis cluster ", "--overwrite"),
        ];
        match insists.iter().find(|(text, _)| said.contains(text)) {
            Some((_, option)) => self.command(&[&words[..], &[option]].concat()),
            None => done,
        }
    }

    pub(crate) fn write_file(&self) {
        fs::write(FleetFile::path(), self.file.text()).unwrap();
    }

    /// The password of a pool: that of its groups.
    pub(crate) fn password_of(&self, pool: &str) -> Option<String> {
        let group = self.groups.iter().find(|group| group.name.starts_with(pool));
        group.and_then(|group| group.access.password())
    }

    // ---- who is who

    /// The primary of a group by the node that knows its last switch. One that is cut off, or was stopped, may name a former one.
    pub(crate) fn published(&self, group: &str) -> Option<SocketAddr> {
        let known = |node: &Node| {
            let reply = node.try_call(&["SENTINEL", "MASTER", group])?;
            let address = SocketAddr::new(reply.field("ip")?.parse().ok()?, reply.field("port")?.parse().ok()?);
            Some((reply.field("config-epoch")?.parse::<u64>().ok()?, address))
        };
        self.nodes.iter().filter_map(known).max().map(|(_, address)| address)
    }

    /// Whether the fleet file gives a group [`CONFIRMING_REPLICAS`].
    pub(crate) fn protects_writes(&self, group: usize) -> bool {
        let written = self.file.groups.get(&self.groups[group].name);
        written.is_some_and(|written| written.section.settings.contains_key(CONFIRMING_REPLICAS))
    }

    /// Whether a group has left the fleet file in this round, to be merged into another.
    pub(crate) fn is_merged(&self, group: usize) -> bool {
        self.merge.is_some_and(|merge| merge.source == group)
    }

    /// The member that is published as the primary of a group.
    pub(crate) fn primary(&self, group: usize) -> Option<usize> {
        let group = &self.groups[group];
        group.place_of(self.published(&group.name)?)
    }

    /// The server at an address.
    pub(crate) fn server(&mut self, address: SocketAddr) -> Option<&mut Server> {
        let mut members = self.groups.iter_mut().flat_map(|group| &mut group.members);
        members.find(|member| member.address == address)
    }

    /// Starts these servers, if they do not run, and does not wait until they reply. One that can only read its data after its upgrade
    /// gets that.
    pub(crate) fn launch(&mut self, addresses: &[SocketAddr]) {
        for group in &mut self.groups {
            let newest = group.members.iter().map(|member| member.release).max();
            let keeps_files = DESIGNS.iter().any(|design| design.name == group.name && design.keeps_files);
            let members = group.members.iter_mut();
            for server in members.filter(|member| addresses.contains(&member.address)) {
                if server.process.is_running() {
                    continue;
                }
                if server.needs_upgrade() {
                    server.release = newest.unwrap_or(server.release);
                }
                if keeps_files {
                    server.write_template(&self.file.redis_settings(&group.name));
                }
                server.launch(&self.programs);
            }
        }
    }

    /// The same, and waits for them.
    pub(crate) fn start(&mut self, addresses: &[SocketAddr]) {
        self.launch(addresses);
        for address in addresses {
            let Some(limit) = self.server(*address).map(|server| server.host.site().start_limit) else {
                continue;
            };
            // One that was ending by itself is started once more.
            let mut replies = || {
                self.launch(&[*address]);
                self.server(*address).is_none_or(Server::has_started)
            };
            wait_for(&format!("{address} replies"), limit, || replies().then_some(()));
        }
    }

    /// Starts a node that does not run.
    pub(crate) fn start_node(&mut self, node: usize) {
        if !self.nodes[node].process.is_running() {
            self.nodes[node].start();
        }
    }

    // ---- regions and the links between hosts

    fn all_hosts(&self) -> Vec<&Host> {
        let nodes = self.nodes.iter().map(|node| &node.host);
        let proxies = self.proxies.iter().map(|proxy| &proxy.host);
        let proxies = proxies.chain(self.bdrp.iter().map(|proxy| &proxy.host));
        let keepers = self.keepers.iter().map(|keeper| &keeper.host);
        nodes.chain(proxies).chain(keepers).chain(&self.hosts).collect()
    }

    /// Everything that stands in a region.
    pub(crate) fn hosts_in(&self, region: Region) -> Vec<Ipv4Addr> {
        let all = self.all_hosts().into_iter().map(|host| host.ip);
        all.filter(|ip| design::region_of(*ip) == Some(region)).collect()
    }

    /// The nodes that an operator asks: those that are cut off come last.
    pub(crate) fn nodes_at_hand(&self) -> Vec<&Node> {
        let is_cut_off = |node: &&Node| self.cuts.iter().any(|cut| cut.contains(&node.host.ip));
        let (away, mut here): (Vec<&Node>, Vec<&Node>) = self.nodes.iter().partition(is_cut_off);
        here.extend(away);
        here
    }

    /// Cuts these hosts off from all others. Clients still reach them.
    pub(crate) fn cut(&mut self, side: &[Ipv4Addr]) {
        network::part(&self.all_hosts(), side);
        self.cuts.push(side.to_vec());
    }

    /// Ends that; other cuts last.
    pub(crate) fn mend(&mut self, side: &[Ipv4Addr]) {
        if let Some(place) = self.cuts.iter().position(|cut| cut == side) {
            self.cuts.remove(place);
        }
        let hosts = self.all_hosts();
        hosts.iter().for_each(|host| host.mend());
        self.cuts.iter().for_each(|cut| network::part(&hosts, cut));
    }

    /// Ends all cuts.
    pub(crate) fn mend_all(&mut self) {
        self.cuts.clear();
        self.all_hosts().iter().for_each(|host| host.mend());
    }

    /// The servers on a host: group and member.
    pub(crate) fn on_host(&self, host: Ipv4Addr) -> Vec<(usize, usize)> {
        let mut found = Vec::new();
        for (group, one) in self.groups.iter().enumerate() {
            let here = one.members.iter().enumerate().filter(|(_, member)| member.ip() == host);
            found.extend(here.map(|(member, _)| (group, member)));
        }
        found
    }

    /// Hosts on which a group has a server.
    pub(crate) fn hosts_of(&self, group: usize) -> BTreeSet<Ipv4Addr> {
        self.groups[group].members.iter().map(|member| ip(member.address)).collect()
    }
}

pub(crate) fn published_by(node: &Node, group: &str) -> Option<SocketAddr> {
    crate::writer::primary_of(&mut node.connect().ok()?, group)
}

/// The network of the first zone in a region.
fn network_of(region: Region) -> u8 {
    let zone = ZONES.iter().find(|(_, _, of)| *of == region);
    zone.map_or(0, |(_, network, _)| *network)
}

fn hosts() -> Vec<Host> {
    let zones = ZONES.iter().flat_map(|(zone, network, _)| (1..=2).map(move |number| (zone, *network, number)));
    let host =
        |(zone, network, number)| Host::new(&format!("host-{zone}{number}"), Ipv4Addr::new(10, 77, network, number));
    zones.map(host).collect()
}

/// Adds the hosts to `/etc/hosts`, which the enclosure has replaced by a file of its own.
fn publish_names(hosts: &[Host]) {
    let mut file = fs::OpenOptions::new().append(true).open(NAMES).unwrap();
    for host in hosts {
        writeln!(file, "{} {}", host.ip, design::host_name(host.ip)).unwrap();
    }
}

fn nodes(authority: &Authority) -> Vec<Node> {
    let secret = PathBuf::from(FOLDER).join("secret");
    write_key(&secret, "a secret of the nodes in this run\n");
    let ip = |id: u8| Ipv4Addr::new(10, 77, NODE_NETWORK, id);
    let peers: Vec<String> = (1..=NODES).map(|id| format!("{id}={}:{NODE_PORT}", ip(id))).collect();
    let peers = peers.join(",");
    let ca = authority.ca().display().to_string();
    let defaults = format!(
        "down-after-milliseconds={DOWN_AFTER_MS},refused-after-milliseconds={REFUSED_AFTER_MS},\
         busy-down-after-milliseconds={BUSY_DOWN_AFTER_MS}"
    );
    let node = |id| {
        Node::new(u64::from(id), ip(id), &peers, &secret).with(&[
            "--outside-listen",
            &format!("{}:{OUTSIDE_PORT}", ip(id)),
            "--outside-address",
            &format!("{}:{OUTSIDE_PORT}", design::outside_ip(ip(id))),
            "--tls-ca-cert-file",
            &ca,
            "--info-every-ms",
            INFO_EVERY_MS,
            "--protect-new-cluster",
            "yes",
            "--initial-defaults",
            &defaults,
        ])
    };
    (1..=NODES).map(node).collect()
}
