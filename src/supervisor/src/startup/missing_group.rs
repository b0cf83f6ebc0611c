//! Creates a group that the nodes do not have. No leader knows its instances yet, and they may have been running for years, so this
//! finds their primary. A group is never created from a replica's data.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cfgserver_model::{Address, DurationMs, HostPort, InstanceInfo, Instant, Role, StartReport};
use tokio::io::AsyncReadExt;
use tracing::info;

use super::Startup;
use crate::group::resolve;
use crate::instance::{Instance, is_silence, place};
use crate::{LOG, RunConfig, monitor};

/// How long an instance waits for a running primary to register a missing group itself.
const CREATE_AFTER_MS: DurationMs = 2 * monitor::POLL_MS;
/// A snapshot that was written this long before the replicas lost their links is the one of the shutdown.
const SHUTDOWN_MS: DurationMs = 5_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The proxy of a service mesh gives up on an address after 10 s at the latest.
const HELD_BY_PROXY: Duration = Duration::from_secs(12);

impl Startup<'_, '_> {
    pub(super) async fn create_group(&mut self, me: &StartReport, missing_since: Instant) -> anyhow::Result<()> {
        let config = self.config;
        let RunConfig { group, name, redis, .. } = config;
        let Some(first) = &config.first else {
            bail!("the nodes have no group {group}: create it, or pass --first");
        };
        let mut addresses = Vec::new();
        for member in &config.members {
            addresses.extend(addresses_of(member).await?);
        }
        let (saved_ms, mut source) = (redis.saved_ms(), None);
        if let Some(named) = &redis.source {
            let its = addresses_of(named).await?;
            let is_member = its.iter().any(|address| addresses.contains(address));
            // Without data, a `replicaof` that names no member is a leftover.
            if is_member || saved_ms.is_some() {
                source = Some((named.clone(), is_member));
                addresses.extend(its);
            }
        }
        addresses.sort();
        addresses.dedup();
        let mut running = Vec::<(Address, InstanceInfo)>::new();
        for address in addresses {
            match Instance::at(config, place(address)).info().await {
                // A dual-stack name leads to one process twice.
                Ok(info) if running.iter().any(|(_, known)| known.run_id == info.run_id) => {}
                Ok(info) => running.push((address, info)),
                Err(fault) if is_silence(&fault) && !holds_connections(address).await => continue,
                Err(fault) => {
                    self.has_seen_members = true;
                    bail!(
                        "the nodes have no group {group}, but other instances are running, and {address} cannot be queried: {fault}"
                    );
                }
            }
            self.has_seen_members = true;
        }
        let facts = Facts {
            me,
            first,
            is_first: first == name,
            saved_ms,
            has_append_only_file: !redis.append_only_files().is_empty(),
            source,
            has_seen_members: self.has_seen_members,
            running,
        };
        let primary = facts.primary().with_context(|| format!("the nodes have no group {group}"))?;
        let is_due = self.clock.now().since(missing_since) >= CREATE_AFTER_MS;
        ensure!(is_due, "the nodes have no group {group}: waiting in case it has a running primary");
        let primary = match primary {
            Primary::This => name.clone(),
            Primary::Running(address) => self.name_of(address).await,
            Primary::Stopped(source) => source,
        };
        self.nodes.create_group(&primary).await?;
        info!(target: LOG, %primary, "created the group");
        Ok(())
    }

    /// Returns the host name that an instance announces, since a pod's address does not last; or else its address.
    async fn name_of(&self, address: Address) -> HostPort {
        let announced = Instance::at(self.config, place(address)).setting("replica-announce-ip").await;
        match announced {
            Ok(host) if resolve(&host).await.is_ok_and(|ips| ips.contains(&address.ip)) => {
                HostPort { host, port: address.port }
            }
            _ => place(address),
        }
    }
}

async fn addresses_of(name: &HostPort) -> anyhow::Result<Vec<Address>> {
    let ips = resolve(&name.host).await.with_context(|| format!("cannot resolve {}", name.host))?;
    let with_port = |ip: IpAddr| Address { ip, port: name.port };
    Ok(ips.into_iter().map(with_port).collect())
}

/// Whether a process that hangs, or speaks another protocol, is running there. That keeps an idle connection open, whereas the proxy of
/// a service mesh accepts every connection, and closes it if nothing is behind it.
async fn holds_connections(address: Address) -> bool {
    let Ok(mut stream) = cfgserver_io::net::connect(&address.to_string(), CONNECT_TIMEOUT).await else {
        return false;
    };
    let read = tokio::time::timeout(HELD_BY_PROXY, stream.read(&mut [0])).await;
    !matches!(read, Ok(Ok(0) | Err(_)))
}

#[derive(Debug, PartialEq, Eq)]
enum Primary {
    This,
    Running(Address),
    /// The member that this instance's file names.
    Stopped(HostPort),
}

struct Facts<'a> {
    me: &'a StartReport,
    first: &'a HostPort,
    is_first: bool,
    saved_ms: Option<DurationMs>,
    has_append_only_file: bool,
    /// The `replicaof` of this instance's file, and whether that is one of `--members`.
    source: Option<(HostPort, bool)>,
    has_seen_members: bool,
    running: Vec<(Address, InstanceInfo)>,
}

impl Facts<'_> {
    /// Returns the primary to register, or what to wait for.
    fn primary(&self) -> anyhow::Result<Primary> {
        let (masters, replicas): (Vec<_>, Vec<_>) =
            self.running.iter().partition(|(_, info)| info.role == Role::Primary);
        let best = replicas.iter().max_by_key(|(_, info)| (info.keys > 0, info.data_offset()));
        match (masters.as_slice(), best) {
            ([(address, master)], _) => {
                let follows = |info: &InstanceInfo| {
                    let has_its_stream =
                        info.position().zip(master.position()).is_some_and(|(own, its)| own.replid == its.replid);
                    has_its_stream || info.primary == Some(*address)
                };
                match replicas.iter().find(|(_, info)| info.keys > 0 && !follows(info)) {
                    None => Ok(Primary::Running(*address)),
                    Some((other, _)) => bail!(
                        "other instances are running, and {other} does not replicate from the master at {address}. If that is the \
                         primary: redis-cli -h {} -p {} REPLICAOF {} {}",
                        other.ip,
                        other.port,
                        address.ip,
                        address.port
                    ),
                }
            }
            ([(one, _), (other, _), ..], _) => {
                bail!("other instances are running, and both {one} and {other} are masters")
            }
            ([], Some(_)) if replicas.iter().all(|(_, info)| self.has_all_of(info)) => Ok(Primary::This),
            ([], Some((best, _))) => bail!(
                "other instances are running without a primary. Start it, or promote the one with the most data: \
                 redis-cli -h {} -p {} REPLICAOF NO ONE",
                best.ip,
                best.port
            ),
            ([], None) => self.primary_of_stopped_group(),
        }
    }

    /// Whether this instance was the primary of a replica, and has saved all that the replica has.
    fn has_all_of(&self, replica: &InstanceInfo) -> bool {
        let is_named = replica.primary_host.eq_ignore_ascii_case(&self.me.host) && replica.primary_port == self.me.port;
        let follows_me = is_named || replica.primary.is_some_and(|source| self.me.has_address(source));
        let is_current = self.saved_ms.is_some_and(|saved_ms| {
            self.has_append_only_file || replica.primary_link_down_ms.is_some_and(|ms| saved_ms <= ms + SHUTDOWN_MS)
        });
        follows_me && self.source.is_none() && !replica.loading && (is_current || replica.keys == 0)
    }

    fn primary_of_stopped_group(&self) -> anyhow::Result<Primary> {
        ensure!(self.is_first, "waiting for {} to create it", self.first);
        match &self.source {
            Some((source, true)) => Ok(Primary::Stopped(source.clone())),
            Some((source, false)) => bail!(
                "this instance has the data of a replica of {source}, which is not running. Start that; or to make this instance the \
                 primary, remove replicaof from its file and restart it"
            ),
            None if self.has_seen_members => bail!(
                "other instances were running, and may have newer data. Start their primary; or to make this instance the primary, restart it"
            ),
            None => Ok(Primary::This),
        }
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, healthy_info};

    use super::*;

    fn replica_of(source: Address, down_ms: DurationMs) -> InstanceInfo {
        InstanceInfo {
            primary: Some(source),
            primary_link_down_ms: Some(down_ms),
            lineage: None,
            ..healthy_info("b", Role::Replica)
        }
    }

    #[test]
    fn the_group_is_created_with_the_primary_that_its_instances_have() {
        let [own, second, third] = ADDRESSES;
        let (first, me) = (
            place(own),
            StartReport {
                host: own.ip.to_string(),
                port: own.port,
                ips: vec![own.ip],
                saved_ms: None,
                waited_ms: 0,
                ended: None,
            },
        );
        let primary = |change: &dyn Fn(&mut Facts<'_>)| {
            let mut facts = Facts {
                me: &me,
                first: &first,
                is_first: true,
                saved_ms: Some(60_000),
                has_append_only_file: false,
                source: None,
                has_seen_members: false,
                running: Vec::new(),
            };
            change(&mut facts);
            facts.primary().ok()
        };
        let master = || healthy_info("a", Role::Primary);
        assert_eq!(primary(&|_| {}), Some(Primary::This));
        assert_eq!(primary(&|facts| facts.is_first = false), None);
        assert_eq!(primary(&|facts| facts.has_seen_members = true), None);
        assert_eq!(primary(&|facts| facts.source = Some((place(second), true))), Some(Primary::Stopped(place(second))));
        assert_eq!(primary(&|facts| facts.source = Some((place(second), false))), None);

        let beside = |running: Vec<InstanceInfo>, saved_ms| {
            primary(&|facts| {
                (facts.is_first, facts.saved_ms) = (false, saved_ms);
                facts.running = [second, third].into_iter().zip(running.clone()).collect();
            })
        };
        assert_eq!(beside(vec![master(), replica_of(second, 0)], None), Some(Primary::Running(second)));
        assert_eq!(beside(vec![master(), replica_of(own, 0)], None), None, "a stray master");
        assert_eq!(beside(vec![master(), master()], None), None);
        assert_eq!(beside(vec![replica_of(own, 3_000)], Some(3_500)), Some(Primary::This));
        assert_eq!(beside(vec![replica_of(own, 3_000)], Some(60_000)), None, "an old snapshot");
        assert_eq!(beside(vec![replica_of(own, 3_000)], None), None, "no snapshot");
        assert_eq!(beside(vec![replica_of(third, 3_000)], Some(0)), None, "another primary");
    }
}
