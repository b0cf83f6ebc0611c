//! A running keeper: its groups, and who may have their data.

mod admission;
mod cluster;
mod copy;
mod disk;
mod groups;
mod history;
mod joined;
mod kept;
mod left_behind;
mod log;
mod server;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use cfgserver_io::clock::Clock;
use cfgserver_io::net::TlsPolicy;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::{lock, net, watch};
use cfgserver_model::{Address, GroupName, Instant};
use cfgserver_state::keepers::{Extent, KeeperReport, KeptGroups, KeptLoss};
use groups::Groups;
use joined::JoinedWork;
use kept::Kept;
use rustix::fs::FlockOperation;
use source::Followed;
use tokio::sync::Semaphore;

use crate::KeeperConfig;

/// Copies of all data that are passed on at the same time.
const COPIES_AT_ONCE: usize = 2;
const STOP_LIMIT: Duration = Duration::from_secs(2);

/// A running keeper.
pub struct Keeper {
    config: KeeperConfig,
    clock: Clock,
    tasks: Tasks,
    /// What the nodes want; `None` until one has said it.
    wanted: watch::Sender<Option<Arc<KeptGroups>>>,
    groups: Mutex<Groups>,
    /// Logins of replicas that an instance of their group has accepted.
    accepted: Mutex<BTreeSet<(GroupName, Option<Vec<Bytes>>)>>,
    /// The replicas that had data of a group, and those of them that come in vain: when, and of which group.
    served: Mutex<BTreeMap<Address, GroupName>>,
    strays: Mutex<BTreeMap<Address, (Instant, GroupName)>>,
    /// What was found of writes that a switch has lost.
    lost: Mutex<BTreeMap<GroupName, KeptLoss>>,
    copies: Semaphore,
    /// What is wrong with the disk.
    disk_fault: Mutex<Option<String>>,
    /// The primaries that take this keeper for a replica.
    followed: Followed,
    /// When a copy for each replica was begun last.
    copied: Mutex<BTreeMap<Address, Instant>>,
    /// Replicas, with an instance whose data they cannot load, and since when.
    unloadable: Mutex<BTreeMap<(Address, Address), Instant>>,
    /// Addresses from which replicas come, with those at which they are known.
    other_addresses: Mutex<BTreeMap<Address, Address>>,
    joined: JoinedWork,
    /// No other keeper may write to the folder.
    _lock: File,
}

impl Keeper {
    pub fn start(config: KeeperConfig, clock: Clock) -> anyhow::Result<Arc<Self>> {
        let folder = config.dir.display().to_string();
        let lock = lock_folder(&config.dir).with_context(|| format!("cannot use the folder {folder}"))?;
        let Some(lock) = lock else {
            bail!("another keeper uses the folder {folder}");
        };
        let listener = net::listen(config.listen).with_context(|| format!("cannot listen on {}", config.listen))?;
        let listener = listener.with_tls(&config.tls, TlsPolicy::Accepted);
        let keeper = Arc::new(Self {
            config,
            clock,
            tasks: Tasks::default(),
            wanted: watch::Sender::new(None),
            groups: Mutex::default(),
            accepted: Mutex::default(),
            served: Mutex::default(),
            strays: Mutex::default(),
            lost: Mutex::default(),
            copies: Semaphore::new(COPIES_AT_ONCE),
            disk_fault: Mutex::default(),
            followed: Followed::default(),
            copied: Mutex::default(),
            unloadable: Mutex::default(),
            other_addresses: Mutex::default(),
            joined: JoinedWork::default(),
            _lock: lock,
        });
        let tasks = &keeper.tasks;
        tasks.spawn("tls", keeper.config.tls.clone().follow(clock, tasks.stopping()));
        tasks.spawn_until_stopped("server", server::serve(keeper.clone(), listener, tasks.clone()));
        tasks.spawn_until_stopped("cluster", cluster::follow(keeper.clone()));
        tasks.spawn_until_stopped("groups", groups::follow(keeper.clone()));
        tasks.spawn_until_stopped("relays", joined::follow(keeper.clone()));
        tasks.spawn_until_stopped("disk", disk::save(keeper.clone()));
        tasks.spawn_until_stopped("left-behind", left_behind::look(keeper.clone()));
        Ok(keeper)
    }

    pub async fn stop(&self) {
        self.tasks.shut_down(STOP_LIMIT).await;
    }

    fn groups(&self) -> Vec<Arc<Kept>> {
        lock(&self.groups).all()
    }

    /// `INFO`, also for monitors of Redis that take it for a replica.
    fn info(&self) -> String {
        let groups = self.groups();
        let report = self.report().unwrap_or_else(|| KeeperReport::new(self.config.address));
        let replicas = |kept: &Arc<Kept>| kept.replicas.load(Ordering::Relaxed);
        let mut text = format!(
            "# Replication\r\nrole:slave\r\nslave_priority:0\r\nreplica_announced:0\r\n\r\n# Keeper\r\nkeeper_groups:{}\r\n\
             keeper_groups_receiving:{}\r\nkeeper_replicas:{}\r\nkeeper_disk_bytes:{}\r\n",
            report.groups,
            report
                .groups
                .saturating_sub((report.faults.len() + report.waiting.len()) as u64),
            groups.iter().map(replicas).sum::<usize>(),
            report.disk_bytes
        );
        if let Some(fault) = &report.disk_fault {
            _ = write!(text, "keeper_disk_fault:{}\r\n", fault.replace(['\r', '\n'], " "));
        }
        for kept in groups {
            let (name, source, replicas) = (&kept.name, kept.source(), replicas(&kept));
            let from = match (source.connected, source.fault) {
                (Some((address, _)), _) => format!("source={address}"),
                (None, Some(why)) if source.is_left_out => format!("source=none,{why}"),
                (None, fault) => format!("fault={}", fault.unwrap_or_default()),
            };
            let Extent { first, next, .. } = *kept.history().extent();
            _ = write!(
                text,
                "group_{name}:first={first},next={next},replicas={replicas},{from}\r\n"
            );
        }
        text
    }
}

/// A name for files: group names may have any printable character.
fn folder_of(name: &GroupName) -> String {
    let letter = |letter: char| match letter {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_' => letter.to_string(),
        other => format!("%{:02x}", u32::from(other)),
    };
    name.as_str().chars().map(letter).collect()
}

/// Creates the folder for this user alone, and locks it; `None` if another process has locked it.
fn lock_folder(folder: &Path) -> std::io::Result<Option<File>> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let file = File::create(folder.join("keeper.lock"))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
