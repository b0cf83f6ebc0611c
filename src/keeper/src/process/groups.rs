//! Reconciles the keeper's groups with the assignment from the nodes, and builds the keeper's
//! status report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cfgserver_io::lock;
use cfgserver_io::tasks::Tasks;
use cfgserver_model::{Address, DurationMs, GroupName};
use cfgserver_state::keepers::{KeeperAssignment, KeeperReport};
use tracing::{info, warn};

use super::history::HistoryBuffer;
use super::hosted_group::HostedGroup;
use super::{Keeper, STOP_TIMEOUT, folder_of, joined, left_behind, source};

/// A group without a stream for this long is reported as faulty. Longer than a failover takes.
const FAULT_MS: DurationMs = 15_000;
/// How long a refused replica stays in the report. A disconnected replica retries every second.
const STRAY_MS: DurationMs = 5_000;
/// Interval for retrying group directories that could not be opened.
const RETRY: Duration = Duration::from_secs(10);

/// The keeper's open groups, by name and by instance address.
#[derive(Default)]
pub(super) struct GroupRegistry {
    kept: BTreeMap<GroupName, (Arc<HostedGroup>, Tasks)>,
    /// The group of each instance.
    instances: BTreeMap<Address, GroupName>,
    /// Why a group's directory cannot be used, by group.
    unusable: BTreeMap<GroupName, String>,
}

impl GroupRegistry {
    pub(super) fn all(&self) -> Vec<Arc<HostedGroup>> {
        self.kept.values().map(|(kept, _)| kept.clone()).collect()
    }

    /// The group of an instance.
    pub(super) fn of(&self, address: Address) -> Option<Arc<HostedGroup>> {
        let (kept, _) = self.kept.get(self.instances.get(&address)?)?;
        Some(kept.clone())
    }

    pub(super) fn named(&self, name: &str) -> Option<Arc<HostedGroup>> {
        self.kept.get(name).map(|(kept, _)| kept.clone())
    }

    /// Returns the instances with this port, each with its group.
    pub(super) fn with_port(&self, port: u16) -> Vec<(Address, Arc<HostedGroup>)> {
        let own = self.instances.iter().filter(|(address, _)| address.port == port);
        let known = own.filter_map(|(address, name)| Some((*address, self.kept.get(name)?.0.clone())));
        known.collect()
    }
}

/// Applies each new assignment until the task is dropped. Runs separately from polling the nodes,
/// because opening thousands of directories takes a while.
pub(super) async fn reconcile(keeper: Arc<Keeper>) {
    let mut wanted = keeper.desired.subscribe();
    let mut has_begun = false;
    loop {
        let Ok(Some(now)) = wanted.wait_for(Option::is_some).await.map(|now| now.clone()) else {
            return;
        };
        if !std::mem::replace(&mut has_begun, true) {
            keeper.leave_others(&now).await;
        }
        keeper.apply(&now).await;
        let is_usable = lock(&keeper.groups).unusable.is_empty();
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if !is_usable => {}
        }
    }
}

impl Keeper {
    /// Archives the histories of unassigned groups that a previous process of this keeper left
    /// behind.
    async fn leave_others(&self, wanted: &KeeperAssignment) {
        let (dir, now) = (self.config.dir.clone(), self.clock.wall());
        let names: BTreeSet<String> = wanted.groups.keys().map(folder_of).collect();
        let leaving = tokio::task::spawn_blocking(move || left_behind::archive_unassigned(&dir, &names, now));
        if let Ok(Err(error)) = leaving.await {
            warn!(target: "cfgserver::keeper", %error, "cannot archive the histories of previously assigned groups");
        }
    }

    async fn apply(self: &Arc<Self>, wanted: &KeeperAssignment) {
        let instances = wanted.groups.iter().flat_map(|(name, group)| {
            let own = group.instances.iter();
            own.map(move |address| (*address, name.clone()))
        });
        let instances = instances.collect::<BTreeMap<_, _>>();
        let others: BTreeMap<_, _> = {
            let mut groups = lock(&self.groups);
            groups.instances = instances;
            groups.unusable.clear();
            let known = std::mem::take(&mut groups.kept).into_iter();
            let (kept, others) = known.partition(|(name, _)| wanted.groups.contains_key(name));
            groups.kept = kept;
            others
        };
        lock(&self.other_addresses).clear();
        for (name, (kept, tasks)) in others {
            info!(target: "cfgserver::keeper", group = %name, "group is no longer assigned to this keeper");
            tasks.shut_down(STOP_TIMEOUT).await;
            kept.update_history(HistoryBuffer::invalidate_readers);
            let now = self.clock.wall();
            let leaving = tokio::task::spawn_blocking(move || kept.archive(None, now));
            if let Ok(Err(error)) = leaving.await {
                warn!(target: "cfgserver::keeper", group = %name, %error, "cannot archive the group's history");
            }
        }
        for (name, group) in &wanted.groups {
            let known = lock(&self.groups).kept.get(name).map(|(kept, _)| kept.clone());
            if let Some(kept) = known {
                if kept.desired.borrow().login != group.login {
                    lock(&self.accepted).retain(|(of, _)| of != name);
                }
                if !kept.desired.borrow().instances.is_subset(&group.instances) {
                    // An instance has left the group, so make all replicas reconnect and pass admission again.
                    kept.update_history(HistoryBuffer::invalidate_readers);
                }
                kept.desired.send_if_modified(|now| {
                    let is_other = *now != *group;
                    now.clone_from(group);
                    is_other
                });
                continue;
            }
            let (folder, now) = (self.config.dir.join(folder_of(name)), self.clock.wall());
            let (own, group) = (name.clone(), group.clone());
            let kept = match tokio::task::spawn_blocking(move || HostedGroup::open(own, group, folder, now)).await {
                Ok(Ok(kept)) => Arc::new(kept),
                Ok(Err(error)) => {
                    warn!(target: "cfgserver::keeper", group = %name, %error, "cannot use the group's directory");
                    let why = format!("cannot use its directory: {error}");
                    lock(&self.groups).unusable.insert(name.clone(), why);
                    continue;
                }
                Err(_) => return,
            };
            let tasks = self.tasks.child();
            let following = source::replicate(kept.clone(), self.config.tls.clone(), self.followed.clone(), self.clock);
            tasks.spawn_until_stopped("source", following);
            tasks.spawn_until_stopped("joined", joined::run_group_tasks(self.clone(), kept.clone()));
            lock(&self.groups).kept.insert(name.clone(), (kept, tasks));
        }
    }

    /// Builds the keeper's status report; `None` before the first assignment has arrived.
    pub(super) fn report(&self) -> Option<KeeperReport> {
        let (wanted, now) = (self.desired.borrow().clone()?, self.clock.now());
        let can_accept = self.config.tls.can_accept();
        let (all, mut faults) = {
            let groups = lock(&self.groups);
            (groups.all(), groups.unusable.clone())
        };
        let (mut waiting, mut left_out) = (BTreeSet::new(), BTreeSet::new());
        for kept in all.iter().filter(|kept| !kept.is_receiving()) {
            let source = kept.source();
            if source.is_left_out {
                left_out.insert(kept.name.clone());
                waiting.insert(kept.name.clone());
                continue;
            }
            let is_old = source.idle_since.is_some_and(|at| now.since(at) >= FAULT_MS);
            match source.fault.filter(|_| is_old) {
                Some(fault) => _ = faults.insert(kept.name.clone(), fault),
                None => _ = waiting.insert(kept.name.clone()),
            }
        }
        for (name, _) in wanted.groups.iter().filter(|(_, group)| group.login.tls && !can_accept) {
            let why = "it uses TLS, but the keeper has no certificate: --tls-cert-file";
            faults.entry(name.clone()).or_insert_with(|| why.to_owned());
        }
        if all.len() < wanted.groups.len() {
            // A group whose directory is still being opened counts as waiting.
            let known: BTreeSet<&GroupName> = all.iter().map(|kept| &kept.name).collect();
            waiting.extend(wanted.groups.keys().filter(|name| !known.contains(name)).cloned());
        }
        for (name, why) in self.note_errors() {
            faults.entry(name).or_insert(why);
        }
        waiting.retain(|name| !faults.contains_key(name));
        let strays = {
            let mut strays = lock(&self.strays);
            strays.retain(|_, (at, _)| now.since(*at) < STRAY_MS);
            let mut groups: BTreeMap<GroupName, BTreeSet<Address>> = BTreeMap::new();
            for (address, (_, name)) in &*strays {
                groups.entry(name.clone()).or_default().insert(*address);
            }
            groups
        };
        let disk_fault = lock(&self.disk_fault).clone();
        let lost = lock(&self.lost).clone();
        Some(KeeperReport {
            strays,
            address: self.config.address,
            tls: can_accept,
            groups: wanted.groups.len() as u64,
            waiting,
            faults,
            left_out,
            disk_fault,
            disk_bytes: all.iter().map(|kept| kept.disk_bytes()).sum(),
            lost,
            joined: self.joined_reports(),
            time: wanted.groups.values().any(|group| group.is_joined).then(|| self.clock.wall()),
            check: self.check_report(),
        })
    }
}
