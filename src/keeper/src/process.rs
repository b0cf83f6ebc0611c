//! A running keeper: its groups, its tasks, and the state for admitting replicas.

mod admission;
mod cluster;
mod copy;
mod disk;
mod groups;
mod history;
mod hosted_group;
mod joined;
mod left_behind;
mod log;
mod server;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use cfgserver_io::clock::Clock;
use cfgserver_io::net::TlsPolicy;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::{lock, net, watch};
use cfgserver_model::{Address, GroupName, Instant};
use cfgserver_state::keepers::{KeeperAssignment, KeeperLossReport, KeeperReport, StreamExtent};
use groups::GroupRegistry;
use hosted_group::HostedGroup;
use joined::RelayRegistry;
use rustix::fs::FlockOperation;
use source::PolledPrimaries;
use tokio::sync::Semaphore;

use crate::KeeperConfig;

/// Maximum number of full resyncs forwarded concurrently.
const FULL_RESYNCS_MAX: usize = 2;
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A running keeper.
pub struct Keeper {
    config: KeeperConfig,
    clock: Clock,
    started_at: Instant,
    tasks: Tasks,
    /// The assignment from the nodes; `None` until the first one arrives.
    desired: watch::Sender<Option<Arc<KeeperAssignment>>>,
    groups: Mutex<GroupRegistry>,
    /// The credentials that an instance of their group has accepted, and none has rejected since.
    accepted: Mutex<BTreeSet<admission::GroupLogin>>,
    /// The group of each replica that this keeper has admitted.
    served: Mutex<BTreeMap<Address, GroupName>>,
    /// Previously admitted replicas that now get refused, with the time of their last attempt and
    /// their former group.
    strays: Mutex<BTreeMap<Address, (Instant, GroupName)>>,
    /// The lost writes recovered for each group after a switch.
    lost: Mutex<BTreeMap<GroupName, KeeperLossReport>>,
    copies: Semaphore,
    /// The current disk error, if any.
    disk_fault: Mutex<Option<String>>,
    /// Counts the primaries that this keeper replicates from directly.
    followed: PolledPrimaries,
    /// When each replica's last full resync began.
    copied: Mutex<BTreeMap<Address, Instant>>,
    /// Pairs of a replica and an instance whose RDB it cannot load, with the time of detection.
    unloadable: Mutex<BTreeMap<(Address, Address), Instant>>,
    /// Maps the source address of a multi-homed replica to the address under which its group knows
    /// it.
    other_addresses: Mutex<BTreeMap<Address, Address>>,
    joined: RelayRegistry,
    /// Lock that keeps other keepers out of the data directory.
    _lock: File,
}

impl Keeper {
    /// Locks the data directory, binds the listener and spawns the keeper's tasks.
    pub async fn start(config: KeeperConfig, clock: Clock) -> anyhow::Result<Arc<Self>> {
        let folder = config.dir.display().to_string();
        let lock = lock_folder(&config.dir).with_context(|| format!("cannot use the directory {folder}"))?;
        let Some(lock) = lock else {
            bail!("another keeper is using the directory {folder}");
        };
        let listener = net::listen_when_assigned(config.listen)
            .await
            .with_context(|| format!("cannot listen on {}", config.listen))?;
        let listener = listener.with_tls(&config.tls, TlsPolicy::Accepted);
        let keeper = Arc::new(Self {
            config,
            clock,
            started_at: clock.now(),
            tasks: Tasks::default(),
            desired: watch::Sender::new(None),
            groups: Mutex::default(),
            accepted: Mutex::default(),
            served: Mutex::default(),
            strays: Mutex::default(),
            lost: Mutex::default(),
            copies: Semaphore::new(FULL_RESYNCS_MAX),
            disk_fault: Mutex::default(),
            followed: PolledPrimaries::default(),
            copied: Mutex::default(),
            unloadable: Mutex::default(),
            other_addresses: Mutex::default(),
            joined: RelayRegistry::default(),
            _lock: lock,
        });
        let tasks = &keeper.tasks;
        tasks.spawn("tls", keeper.config.tls.clone().watch_files(clock, tasks.stopping()));
        tasks.spawn_until_stopped("server", server::serve(keeper.clone(), listener, tasks.clone()));
        tasks.spawn_until_stopped("cluster", cluster::poll_nodes(keeper.clone()));
        tasks.spawn_until_stopped("groups", groups::reconcile(keeper.clone()));
        tasks.spawn_until_stopped("relays", joined::reconcile_relays(keeper.clone()));
        tasks.spawn_until_stopped("disk", disk::save(keeper.clone()));
        tasks.spawn_until_stopped("left-behind", left_behind::recover_lost_writes(keeper.clone()));
        Ok(keeper)
    }

    /// Stops all tasks, and saves what has been received.
    pub async fn stop(&self) {
        self.tasks.shut_down(STOP_TIMEOUT).await;
        disk::save_at_exit(self).await;
    }

    fn groups(&self) -> Vec<Arc<HostedGroup>> {
        lock(&self.groups).all()
    }

    /// Renders the `INFO` reply. Includes a replication section for monitoring tools that take the
    /// keeper for a replica.
    fn info(&self) -> String {
        let groups = self.groups();
        let report = self.report().unwrap_or_else(|| KeeperReport::new(self.config.address));
        let mut text = format!(
            "# Replication\r\nrole:slave\r\nslave_priority:0\r\nreplica_announced:0\r\n\r\n# Keeper\r\nkeeper_groups:{}\r\n\
             keeper_groups_receiving:{}\r\nkeeper_replicas:{}\r\nkeeper_disk_bytes:{}\r\n",
            report.groups,
            report.groups.saturating_sub((report.faults.len() + report.waiting.len()) as u64),
            groups.iter().map(|kept| kept.replicas()).sum::<usize>(),
            report.disk_bytes
        );
        if let Some(fault) = &report.disk_fault {
            _ = write!(text, "keeper_disk_fault:{}\r\n", fault.replace(['\r', '\n'], " "));
        }
        for kept in groups {
            let (name, source, replicas) = (&kept.name, kept.source(), kept.replicas());
            let from = match (source.connected, source.fault) {
                (Some((address, _)), _) => format!("source={address}"),
                (None, Some(why)) if source.is_left_out => format!("source=none,{why}"),
                (None, fault) => format!("fault={}", fault.unwrap_or_default()),
            };
            let StreamExtent { first, next, .. } = *kept.history().extent();
            _ = write!(text, "group_{name}:first={first},next={next},replicas={replicas},{from}\r\n");
        }
        text
    }
}

/// Percent-encodes a group name for use in file names, since it may contain any printable
/// character.
fn folder_of(name: &GroupName) -> String {
    let letter = |letter: char| match letter {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_' => letter.to_string(),
        other => format!("%{:02x}", u32::from(other)),
    };
    name.as_str().chars().map(letter).collect()
}

/// Creates the data directory with mode 0700 and locks it; `None` if another process holds the
/// lock.
fn lock_folder(folder: &Path) -> std::io::Result<Option<File>> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let file = File::create(folder.join("keeper.lock"))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
