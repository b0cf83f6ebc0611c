//! `cfgserver snapshot`: saves the keys of a group or a pool as RDB files.
//!
//! ```text
//! scope      which groups and rings a name means, from the nodes' state
//! source     which instance a group's file comes from
//! transfer   one RDB, from an instance into a file
//! checksum   checks an RDB while it passes
//! folder     the output folder: its lock, the draft, and the snapshots in it
//! manifest   snapshot.json
//! retention  which older snapshots are deleted
//! ```
//!
//! The data goes from the instances to this process, never through a node.

mod checksum;
mod folder;
mod manifest;
mod retention;
mod scope;
mod source;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use cfgserver_client::ask::EXIT_OK;
use cfgserver_client::login::ClusterClient;
use cfgserver_client::terminal::{say_document, say_sanitized};
use cfgserver_io::clock::Clock;
use cfgserver_io::complain;
use cfgserver_io::tls::Tls;
use cfgserver_model::text::{count, data_size, format_duration, shell};
use cfgserver_model::{Address, Group};
use clap::Args;
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::sync::{Mutex, Semaphore};

use self::folder::{Draft, OutputFolder};
use self::manifest::{Manifest, SavedGroup};
use self::scope::Scope;
use self::source::Source;
use crate::changes::{Progress, ProgressUnit, WorkBar};

pub const HELP: &str = "\
Each group's file comes from a replica that is in sync, or from the primary if there is none. Only one instance of a host works on it at a
time. The --tls-* files also apply to the instances. The user needs the right to CFG BACKUP, which has the groups' passwords.

Examples:
  cfgserver snapshot orders --output /srv/snapshots             # creates /srv/snapshots/orders-2027-01-08T021500Z
  cfgserver snapshot sigma --output /srv/snapshots --keep 7     # a pool; then deletes all but its last 7 snapshots

To save the state of the nodes, use cfgserver backup.
Manual, with the steps of a restore: docs/operations/backup.md

Exit codes: 0 saved, 1 refused or failed, 64 invalid command line.";

/// Ends every error from before a snapshot is whole.
pub const NOTHING_SAVED: &str = "No snapshot was saved, and earlier ones are unchanged.";

/// Maximum number of concurrent transfers. More would only share this host's disk, while each source keeps its fork for longer.
const TRANSFERS_MAX: usize = 8;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub struct SnapshotOptions {
    /// Name of the group or the pool
    #[arg(value_name = "GROUP|POOL")]
    name: String,
    /// Folder in which each snapshot gets a dated folder; created if it does not exist
    #[arg(short, long, value_name = "FOLDER")]
    output: PathBuf,
    /// Afterwards, delete all but this many snapshots of that name. The last one before a FLUSHALL stays [default: delete none]
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    keep: Option<NonZeroUsize>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn parse_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "must be a whole number of 1 or more")
}

/// The output of `--json`.
#[derive(Serialize)]
struct Report {
    folder: String,
    #[serde(flatten)]
    manifest: Manifest,
    deleted: Vec<String>,
}

/// Runs `cfgserver snapshot`. `certificates` is called only if a group uses TLS. Returns the exit code.
pub async fn run(
    options: &SnapshotOptions,
    nodes: &ClusterClient,
    certificates: impl FnOnce() -> anyhow::Result<Tls>,
) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let began = clock.now();
    let groups = Scope::read(nodes, &options.name).await?.groups;
    let tls = if groups.iter().any(|group| group.config.tls) { certificates()? } else { Tls::default() };
    let output = OutputFolder::lock(&options.output).await?;
    let saved = save(options, nodes, &tls, &output).await;
    let (folder, manifest) = saved.map_err(|error| anyhow!("{error:#}. {NOTHING_SAVED}"))?;

    for warning in manifest.warnings() {
        complain!("cfgserver: warning: {warning}");
    }
    let took = format_duration(clock.now().since(began));
    let deleted = match options.keep {
        Some(keep) => delete_older(&output, &folder, &manifest, keep)
            .with_context(|| format!("{} was saved, but older snapshots cannot be deleted", shell::path(&folder)))?,
        None => Vec::new(),
    };
    let report = Report { folder: folder.display().to_string(), manifest, deleted };
    say_document(options.json, &report, || {
        let groups = &report.manifest.groups;
        let keys = count(groups.iter().map(|group| group.keys).sum(), "key");
        let size = data_size(groups.iter().map(|group| group.bytes).sum());
        let deleted: String =
            report.deleted.iter().map(|folder| format!("Deleted {}.\n", shell::path(folder))).collect();
        format!("Saved {keys} ({size}) to {} in {took}.\n{deleted}", shell::path(&folder))
    })?;
    Ok(EXIT_OK)
}

/// Takes the snapshot. Returns its folder and manifest.
async fn save(
    options: &SnapshotOptions,
    nodes: &ClusterClient,
    tls: &Tls,
    output: &OutputFolder,
) -> anyhow::Result<(PathBuf, Manifest)> {
    // Read the state again: the wait for the lock may have been long.
    let scope = Scope::read(nodes, &options.name).await?;
    let draft = output.begin(&options.name).await?;
    let groups = Transfers::new(options, nodes, tls, &draft, &scope).save_all(&scope).await?;
    let end = Scope::read(nodes, &options.name).await.context("cannot check that no keys have moved meanwhile")?;
    scope.check_unchanged(&end)?;
    end.check_primaries(&groups)?;
    let mut manifest = Manifest {
        name: options.name.clone(),
        cluster: scope.cluster.clone(),
        time: draft.time(),
        groups,
        pools: scope.rings(&end),
    };
    retention::note_flushes(&mut manifest, output)?;
    Ok((draft.finish(&manifest)?, manifest))
}

/// Deletes the snapshots beyond `keep`, and returns their folders.
fn delete_older(
    output: &OutputFolder,
    folder: &Path,
    new: &Manifest,
    keep: NonZeroUsize,
) -> anyhow::Result<Vec<String>> {
    let mut older = output.snapshots_like(new)?;
    older.retain(|snapshot| snapshot.folder != folder);
    let surplus = retention::surplus(new, older, keep);
    for (snapshot, why) in &surplus.spared {
        complain!("cfgserver: warning: {} is not deleted: {why}", shell::path(&snapshot.folder));
    }
    let mut deleted = Vec::new();
    for snapshot in &surplus.expired {
        output.delete(snapshot)?;
        deleted.push(snapshot.folder.display().to_string());
    }
    Ok(deleted)
}

/// What the concurrent transfers of one snapshot share.
struct Transfers<'a> {
    options: &'a SnapshotOptions,
    nodes: &'a ClusterClient,
    tls: &'a Tls,
    draft: &'a Draft,
    /// Each source forks, which may double its memory, so the instances of a host take turns.
    hosts: BTreeMap<IpAddr, Mutex<()>>,
    slots: Semaphore,
    received_bytes: Cell<u64>,
    bar: RefCell<WorkBar>,
}

impl<'a> Transfers<'a> {
    fn new(
        options: &'a SnapshotOptions,
        nodes: &'a ClusterClient,
        tls: &'a Tls,
        draft: &'a Draft,
        scope: &Scope,
    ) -> Self {
        let members = scope.groups.iter().flat_map(|group| group.members.keys());
        Self {
            options,
            nodes,
            tls,
            draft,
            hosts: members.map(|member| (member.ip, Mutex::new(()))).collect(),
            slots: Semaphore::new(TRANSFERS_MAX),
            received_bytes: Cell::new(0),
            bar: RefCell::default(),
        }
    }

    /// Saves every group, or stops at the first error.
    async fn save_all(&self, scope: &Scope) -> anyhow::Result<Vec<SavedGroup>> {
        let planned = scope.groups.iter().zip(source::preferences(scope));
        let mut saving = try_join_all(planned.map(|(group, members)| async move {
            self.save_group(group, &members).await.with_context(|| format!("group {}", group.name))
        }));
        loop {
            if let Ok(saved) = tokio::time::timeout(PROGRESS_INTERVAL, &mut saving).await {
                return saved;
            }
            let progress = Progress { unit: ProgressUnit::ReceivedBytes, done: self.received_bytes.get(), total: 0 };
            self.bar.borrow_mut().show(Some(progress));
        }
    }

    /// Saves a group from the first of `members` that is a suitable replica, or else from its primary.
    async fn save_group(&self, group: &Group, members: &[Address]) -> anyhow::Result<SavedGroup> {
        let mut objections = Vec::new();
        let mut group = group.clone();
        let mut members = VecDeque::from(members.to_vec());
        let mut is_refreshed = false;
        let mut postponed = BTreeSet::new();
        while let Some(address) = members.pop_front() {
            let turn = self.hosts[&address.ip].lock().await;
            let slot = self.slots.acquire().await?;
            if let Err(error) = source::primary_info(&group, self.tls).await {
                if is_refreshed {
                    return Err(error);
                }
                // The group may have got another primary while it waited for its turn.
                group = self.current_record(&group).await?;
                is_refreshed = true;
                members.push_front(address);
                members.make_contiguous().sort_by_key(|member| *member == group.primary);
                continue;
            }
            let source = match source::again_if_closed(async || Source::check(&group, address, self.tls).await).await {
                Ok(source) => source,
                Err(objection) => {
                    objections.push(format!("{address}: {objection:#}"));
                    continue;
                }
            };
            if !source.suits_primary && postponed.insert(address) {
                // Try the other replicas first. The primary is last.
                members.insert(members.len().saturating_sub(1), address);
                continue;
            }
            let (name, file) = self.draft.create_file(&group.name)?;
            let saved = transfer::save(source, self.tls, name, &file, &self.received_bytes).await;
            let saved = saved.with_context(|| format!("the transfer from {address}"))?;
            drop((turn, slot));
            let synced = tokio::task::spawn_blocking(move || file.sync_all()).await?;
            synced.with_context(|| format!("cannot write {}", saved.file))?;
            self.report(&saved, &objections);
            return Ok(saved);
        }
        Err(anyhow!("no instance can be the source: {}", objections.join("; ")))
    }

    /// Returns the group as the nodes know it now.
    async fn current_record(&self, group: &Group) -> anyhow::Result<Group> {
        let scope = Scope::read(self.nodes, &self.options.name).await?;
        let current = scope.groups.iter().find(|current| current.id == group.id);
        Ok(Group::clone(current.context("it was removed or merged during the snapshot")?))
    }

    fn report(&self, saved: &SavedGroup, objections: &[String]) {
        self.bar.borrow().around(|| {
            if saved.from_primary && !objections.is_empty() {
                let objections = objections.join("; ");
                complain!("cfgserver: warning: group {} has no replica in sync: {objections}", saved.group);
            }
            if !self.options.json {
                let role = if saved.from_primary { "primary" } else { "replica" };
                let keys = count(saved.keys, "key");
                say_sanitized(&format!(
                    "{}: {keys}, {}, from {role} {}\n",
                    saved.group,
                    data_size(saved.bytes),
                    saved.source
                ));
            }
        });
    }
}
