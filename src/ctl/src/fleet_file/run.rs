//! Runs `plan`, `apply` and `export --format toml`. `export --update` is in `update`, and `import
//! --format toml` in `import_files`.
//!
//! Parsing is in `read` and plan formatting in `show`. The node computes the plan.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use anyhow::bail;
use bytes::Bytes;
use cfgserver_client::ask::{
    self, EXIT_FAILED, EXIT_OK, EXIT_PENDING, EXIT_USAGE, FLEET_TIMEOUT, NodeClient, block_on,
};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::{NOTHING_DONE, confirm, read_file, say, say_sanitized};
use cfgserver_io::clock::Clock;
use cfgserver_io::complain;
use cfgserver_io::files::SharedLimit;
use cfgserver_maintenance::fleet::{FleetPlan, FleetPlanLine, FleetRefusal, PendingInstanceChange, RefusalCode};
use cfgserver_maintenance::planned_work::{PlannedStatus, SplitPhase};
use cfgserver_model::text::{count_have, shell};
use cfgserver_model::{DurationMs, GroupName, HostPort, Timestamp};
use cfgserver_protocol::{ALLOW_REVERT, Fleet, FleetRequest};
use cfgserver_redis::LinkError;
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use serde::de::DeserializeOwned;

use super::follow::{moved_groups, wait_for_rollout, was_aborted};
use super::show::{has_leftovers, short_cluster_id};
use super::{
    ApplyOptions, ParsedFleet, PlanDetail, PlanOptions, SourceFile, parse, show_changes, show_mode_differences,
    show_plan, show_refusal, to_toml,
};
use crate::changes::{ProgressPrinter, wait_for_shape, wait_until_joined, with_spinner};

/// Interval at which `apply` polls its progress.
pub(super) const APPLY_POLL_INTERVAL_MS: DurationMs = 500;
/// How long `apply` waits without any progress.
pub(super) const APPLY_STALL_TIMEOUT_MS: DurationMs = 60_000;
/// Chunk size for the request document, because a node limits the size of a single argument.
const PART_BYTES: usize = 512 << 10;
const FAULTS_SHOWN: usize = 20;

/// Returns the error message for an `apply` whose outcome is unknown.
fn unknown(files: &str) -> String {
    format!("the changes may or may not have been applied: check with cfgserver plan {files}")
}

/// Prints the fleet as a file; returns the exit code.
pub fn print_fleet(nodes: &ClusterClient) -> anyhow::Result<u8> {
    block_on(async {
        let fleet = NodeClient::connect_any(nodes).await?.fleet(&["CFG", "FLEET"]).await?;
        say(&to_toml(&fleet));
        Ok(EXIT_OK)
    })
}

/// Maximum size of the fleet files of one command. Ten thousand groups take about 2 MB, and parsing takes many times a file's size.
pub(super) const FLEET_BYTES_MAX: u64 = 8 << 20;

pub(super) fn read_sources(files: &[PathBuf]) -> anyhow::Result<Vec<SourceFile>> {
    let mut limit = SharedLimit::new(FLEET_BYTES_MAX);
    let read = |path: &PathBuf| {
        let content = read_file(path, &mut limit)?;
        let path = path.clone();
        Ok(SourceFile { path, content })
    };
    files.iter().map(read).collect()
}

/// Parses the fleet files. On failure, prints the errors and returns `None`.
pub(super) fn read_fleet(files: &[SourceFile]) -> Option<ParsedFleet> {
    match parse(files) {
        Ok(parsed) => Some(parsed),
        Err(faults) => {
            print_first(&faults, |fault| complain!("cfgserver: {fault}"));
            None
        }
    }
}

/// Prints up to `FAULTS_SHOWN` errors, followed by the note that nothing was done.
fn print_first<Fault>(faults: &[Fault], print: impl Fn(&Fault)) {
    faults.iter().take(FAULTS_SHOWN).for_each(print);
    if faults.len() > FAULTS_SHOWN {
        complain!("cfgserver: and {} more", faults.len() - FAULTS_SHOWN);
    }
    complain!("{NOTHING_DONE}");
}

fn request(options: &PlanOptions, parsed: &ParsedFleet) -> FleetRequest {
    FleetRequest {
        fleet: parsed.fleet.clone(),
        files: options.files.iter().map(|path| file_name(path)).collect(),
        revision: options.revision,
        only: options.only.clone(),
        prune: options.prune,
        allow_key_moves: options.allow_key_moves.clone(),
        overwrite: options.overwrite,
        discard_data: options.discard_data.clone(),
        keep_foreign_keys: options.keep_foreign_keys,
        drop_foreign_keys: options.drop_foreign_keys,
        max_pause_ms: options.max_pause_ms,
        ignore_proxy: options.ignore_proxy.clone(),
        beside_sentinels: options.beside_sentinels,
        fill: options.fill.clone(),
        ..FleetRequest::default()
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned()
}

fn print_refusals(
    plan: &FleetPlan,
    parsed: &ParsedFleet,
    options: &PlanOptions,
    nodes: &ClusterClient,
    node: &HostPort,
) {
    let files = options.file_args();
    print_first(&plan.refused, |refusal| {
        if refusal.code == RefusalCode::WrongCluster {
            let wanted = parsed.fleet.cluster.as_deref().unwrap_or_default();
            let id = short_cluster_id(&plan.cluster);
            complain!("cfgserver: {files} is for cluster {wanted}, and {node} belongs to {id}.");
        } else {
            let text = show_refusal(refusal, parsed.location(&refusal.place), &files);
            complain!("{}", options.with_options(nodes, &text, &options.only_args()).trim_end());
        }
    });
}

/// Whether a refusal is only because a later `apply` has superseded this file.
fn is_reverting(refusal: &FleetRefusal) -> bool {
    refusal.option == ALLOW_REVERT
}

/// Whether every refusal can be overridden by an option. The plan is then complete, and is shown
/// despite the refusals.
fn is_complete(plan: &FleetPlan) -> bool {
    plan.refused.iter().all(|refusal| !refusal.option.is_empty())
}

/// Fetches the plan for a request. With `--allow-revert`, drops the refusal of a superseded file.
async fn plan_for(node: &mut NodeClient, request: &FleetRequest, options: &PlanOptions) -> anyhow::Result<FleetPlan> {
    let mut plan = with_spinner("computing the plan", node.plan(request)).await?;
    plan.refused.retain(|refusal| !(options.allow_revert && is_reverting(refusal)));
    Ok(plan)
}

/// Returns the exit code for a plan that is not refused: `DONE` if nothing remains to do, otherwise
/// `LEFT`.
fn left(plan: &FleetPlan) -> u8 {
    if !has_leftovers(plan) && (plan.applied || plan.changes.is_empty()) { EXIT_OK } else { EXIT_PENDING }
}

/// Prints what the files would change; returns the exit code.
pub fn plan(options: &PlanOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    block_on(async {
        let Some(parsed) = read_fleet(&read_sources(&options.files)?) else {
            return Ok(EXIT_FAILED);
        };
        let mut node = with_spinner("connecting", NodeClient::connect_any(nodes)).await?;
        let plan = plan_for(&mut node, &request(options, &parsed), options).await?;
        if options.json {
            say(&format!("{}\n", serde_json::to_string(&plan)?));
        } else if is_complete(&plan) {
            let text = show_plan(&plan, &options.file_args(), PlanDetail::from_full_flag(options.full));
            say_sanitized(&options.with_options(nodes, &text, &options.apply_args()));
        }
        if !plan.refused.is_empty() {
            print_refusals(&plan, &parsed, options, nodes, &node.address);
            // A plan that is refused only because a later `apply` superseded the file is still valid:
            // report it as pending.
            let is_earlier = plan.refused.iter().all(is_reverting);
            return Ok(if is_earlier { EXIT_PENDING } else { EXIT_FAILED });
        }
        Ok(left(&plan))
    })
}

/// Runs `cfgserver apply`: shows the plan, asks for confirmation, submits it and waits for the
/// resulting work. Returns the exit code.
pub fn apply(
    options: &PlanOptions,
    own: &ApplyOptions,
    operator: &Operator,
    nodes: &ClusterClient,
) -> anyhow::Result<u8> {
    block_on(async {
        let Some(parsed) = read_fleet(&read_sources(&options.files)?) else {
            return Ok(EXIT_FAILED);
        };
        let mut node = with_spinner("connecting", NodeClient::connect_any(nodes)).await?;
        let mut request = request(options, &parsed);
        request.soak_ms = own.soak;
        let plan = plan_for(&mut node, &request, options).await?;
        if !plan.refused.is_empty() {
            print_refusals(&plan, &parsed, options, nodes, &node.address);
            return Ok(EXIT_FAILED);
        }
        if !options.json {
            let text = show_changes(&plan, &options.file_args(), PlanDetail::from_full_flag(options.full));
            say_sanitized(&options.with_options(nodes, &text, &options.apply_args()));
        }
        if !plan.changes.is_empty() && !own.yes {
            if options.json || !std::io::stdin().is_terminal() {
                complain!("cfgserver: without a terminal or with --json, apply needs --yes\n{NOTHING_DONE}");
                return Ok(EXIT_USAGE);
            }
            let id = short_cluster_id(&plan.cluster);
            if !confirm(&format!("Apply this to cluster {id}?"))? {
                return Ok(EXIT_FAILED);
            }
        }
        request.apply = true;
        // Pin the revision, so that exactly the plan that was shown is applied.
        request.revision = Some(options.revision.unwrap_or(plan.revision));
        operator.identify(&mut node.link, FLEET_TIMEOUT).await;
        let mut applied = match with_spinner("applying", node.send("APPLY", &request)).await {
            Ok(Ok(applied)) => applied,
            Ok(Err(refusal)) if ErrorReplyKind::of(&refusal) == ErrorReplyKind::OutcomeUnknown => {
                bail!(unknown(&options.file_args()))
            }
            Ok(Err(refusal)) => {
                // Another change may have come first. Plan again, to report the refusals with their file and line.
                request.apply = false;
                match node.plan(&request).await {
                    Ok(plan) if !plan.refused.is_empty() => {
                        print_refusals(&plan, &parsed, options, nodes, &node.address)
                    }
                    _ => complain!("cfgserver: {refusal}\n{NOTHING_DONE}"),
                }
                return Ok(EXIT_FAILED);
            }
            Err(error) if error.is::<LinkError>() => return Err(error.context(unknown(&options.file_args()))),
            Err(error) => return Err(error),
        };
        if options.json {
            say(&format!("{}\n", serde_json::to_string(&applied)?));
        } else if !applied.changes.is_empty() {
            say_sanitized(&show_mode_differences(&plan, &applied));
            say(&accepted(&applied));
        }
        if own.no_wait {
            return Ok(EXIT_OK);
        }
        request.apply = false;
        request.revision = None;
        // An empty file list tells the leader that this client is polling, so it may use cached Redis settings.
        request.files.clear();
        let (unfinished, parts) = node.wait(&request, nodes, &moved_groups(&applied), options).await?;
        applied.unfinished = unfinished;
        let settings = match applied.rollout {
            true => wait_for_rollout(&mut node, nodes, options.json).await?,
            false => EXIT_OK,
        };
        let parted = if parts { EXIT_PENDING } else { EXIT_OK };
        let mut code = left(&applied).max(settings).max(parted);
        for change in &applied.changes {
            if let FleetPlanLine::ReshapeRedisCluster { name, .. } = change {
                code = code.max(wait_for_shape(nodes, name.as_str(), options.json).await?);
            } else if let FleetPlanLine::JoinPools { name, .. } = change {
                code = code.max(wait_until_joined(nodes, name.as_str(), options.json).await?);
            }
        }
        Ok(code)
    })
}

fn accepted(plan: &FleetPlan) -> String {
    let revision = plan.revision;
    if std::io::stdout().is_terminal() {
        return format!("\nAccepted (revision {revision}). Ctrl-C stops watching; the changes continue.\n");
    }
    format!("{} accepted revision={revision} changes={}\n", utc(Clock::start().wall()), plan.changes.len())
}

/// Formats a timestamp such as `2026-03-14T02:14:07Z`.
pub(super) fn utc(time: Timestamp) -> String {
    let (date, time) = time.date_and_time();
    format!("{date}T{time}Z")
}

/// Fleet-related requests on a connection to a node.
pub(crate) trait FleetRequests {
    /// Sends `CFG PLAN` or `CFG APPLY`, as given by `command`. Returns the resulting plan or the
    /// node's refusal.
    async fn send(
        &mut self,
        command: &'static str,
        request: &FleetRequest,
    ) -> anyhow::Result<ask::NodeResult<FleetPlan>>;

    async fn plan(&mut self, request: &FleetRequest) -> anyhow::Result<FleetPlan>;

    /// Fetches the fleet, or a related JSON document, with the given `CFG FLEET` command.
    async fn fleet<T: DeserializeOwned>(&mut self, words: &[&str]) -> anyhow::Result<T>;

    /// Returns the remaining planned work, or `None` if there is none or the request fails.
    async fn planned(&mut self) -> Option<PlannedStatus>;

    /// Reconnects to any node that answers after `error`. Returns the error instead if `is_late`,
    /// that is, the wait has timed out.
    async fn replace(&mut self, nodes: &ClusterClient, error: anyhow::Error, is_late: bool) -> anyhow::Result<()>;

    /// Returns the groups in which an instance is no longer leaving but is still a member. No plan
    /// shows this, because members may be attached manually.
    async fn not_left(&mut self, before: &[PendingInstanceChange], plan: &FleetPlan) -> Vec<GroupName>;

    /// Waits until all joining instances are in sync and all leaving ones are detached, or progress
    /// stalls. Returns the unfinished instances, and whether splits are still pending. Keeps
    /// waiting if the leader or the connected node goes away.
    async fn wait(
        &mut self,
        request: &FleetRequest,
        nodes: &ClusterClient,
        moved: &BTreeSet<String>,
        options: &PlanOptions,
    ) -> anyhow::Result<(Vec<PendingInstanceChange>, bool)>;
}

impl FleetRequests for NodeClient {
    async fn send(
        &mut self,
        command: &'static str,
        request: &FleetRequest,
    ) -> anyhow::Result<ask::NodeResult<FleetPlan>> {
        let document = serde_json::to_vec(request)?;
        let secrets = request.fleet.secrets();
        secrets.for_each(|secret| self.link.redact(secret.as_bytes()));
        let mut words = vec![Bytes::from_static(b"CFG"), Bytes::from_static(command.as_bytes())];
        words.extend(document.chunks(PART_BYTES).map(Bytes::copy_from_slice));
        self.query_document(words, "the node's plan").await
    }

    async fn plan(&mut self, request: &FleetRequest) -> anyhow::Result<FleetPlan> {
        let plan = self.send("PLAN", request).await?;
        plan.map_err(|refusal| anyhow::anyhow!("the node at {}: {refusal}", self.address))
    }

    async fn fleet<T: DeserializeOwned>(&mut self, words: &[&str]) -> anyhow::Result<T> {
        // Without NAMES, a node of 0.8.0 leaves out host names.
        let with_names = [words, &["NAMES"]].concat();
        let fleet = self.query_document(ask::request(&with_names), "the node's fleet").await?;
        fleet.map_err(|refusal| anyhow::anyhow!("the node at {}: {refusal}", self.address))
    }

    async fn planned(&mut self) -> Option<PlannedStatus> {
        let words = cfgserver_redis::request(["CFG", "CHANGES", "JSON"]);
        let status: PlannedStatus = self.query_document(words, "the maintenance status").await.ok()?.ok()?;
        Some(status).filter(|status| !status.is_done())
    }

    async fn replace(&mut self, nodes: &ClusterClient, error: anyhow::Error, is_late: bool) -> anyhow::Result<()> {
        if is_late {
            return Err(error.context("the changes were accepted, but their progress cannot be queried"));
        }
        if let Ok(node) = Self::connect_any(nodes).await {
            *self = node;
        }
        Ok(())
    }

    async fn not_left(&mut self, before: &[PendingInstanceChange], plan: &FleetPlan) -> Vec<GroupName> {
        let ended = Vec::from_iter(before.iter().filter(|one| one.leaves && !plan.unfinished.contains(one)));
        if ended.is_empty() {
            return Vec::new();
        }
        let groups = self.fleet::<Fleet>(&["CFG", "FLEET"]).await.map(|fleet| fleet.groups).unwrap_or_default();
        let stays = |one: &&PendingInstanceChange| {
            groups.get(&one.group).is_some_and(|group| group.instances.contains(&one.instance))
        };
        ended.into_iter().filter(stays).map(|one| one.group.clone()).collect()
    }

    async fn wait(
        &mut self,
        request: &FleetRequest,
        nodes: &ClusterClient,
        moved: &BTreeSet<String>,
        options: &PlanOptions,
    ) -> anyhow::Result<(Vec<PendingInstanceChange>, bool)> {
        let (clock, json, files) = (Clock::start(), options.json, options.file_args());
        let mut left: Option<Vec<PendingInstanceChange>> = None;
        let (mut since, mut progress) = (clock.now(), ProgressPrinter::default());
        let mut stayed = BTreeSet::new();
        loop {
            let is_late = clock.now().since(since) >= APPLY_STALL_TIMEOUT_MS;
            match self.plan(request).await {
                Ok(plan) if plan.unfinished.is_empty() && was_aborted(&plan, moved) => {
                    bail!(
                        "the nodes have aborted the operation, for example after a restore from backup: cfgserver plan {files}"
                    )
                }
                Ok(plan) => {
                    // A move was cancelled by another operator if its group has kept its previous instances.
                    let is_move = |name: &str| ["instances", "split", "merge"].contains(&name);
                    let kept = plan.kept.iter().filter(|kept| is_move(&kept.value.name));
                    let mut before = left.take().unwrap_or_default();
                    stayed.extend(self.not_left(&before, &plan).await);
                    let cancelled: BTreeSet<&str> = kept
                        .map(|kept| kept.of.as_str())
                        .filter(|group| moved.contains(*group))
                        .chain(stayed.iter().map(GroupName::as_str))
                        .collect();
                    let is_cancelled = |instance: &PendingInstanceChange| cancelled.contains(instance.group.as_str());
                    before.retain(|instance| !is_cancelled(instance));
                    let joined = before.iter().filter(|instance| !plan.unfinished.contains(instance));
                    let joined: Vec<&PendingInstanceChange> = joined.collect();
                    if !joined.is_empty() {
                        since = clock.now();
                        progress.clear();
                        show_joined(&joined, plan.unfinished.len(), json);
                    }
                    let planned = self.planned().await;
                    // Wait for a split until the proxies have picked it up,
                    // because one half lacks a replica until then. The key cleanup can finish in the background.
                    let parts = |status: &PlannedStatus| {
                        let mut splits = status.splits.iter();
                        splits.any(|split| split.phase != SplitPhase::Cleaning) || !status.merges.is_empty()
                    };
                    let parts = planned.as_ref().is_some_and(parts);
                    let is_detaching = |status: &PlannedStatus| {
                        let mut rows = status.groups.iter().filter(|row| status.is_detaching(row));
                        rows.any(|row| request.fleet.groups.contains_key(row.group.as_str()))
                    };
                    let is_detaching = planned.as_ref().is_some_and(is_detaching);
                    let planned = planned.filter(|_| parts || !plan.unfinished.is_empty());
                    if let Some(status) = planned.as_ref().filter(|_| !json) {
                        progress.show(status, &clock, nodes);
                    }
                    // A running copy is not a stall, however long it takes.
                    if is_late && planned.as_ref().is_some_and(PlannedStatus::is_copying) {
                        since = clock.now();
                        left = Some(plan.unfinished);
                        continue;
                    }
                    if plan.unfinished.is_empty() && !cancelled.is_empty() {
                        let groups: Vec<&str> = cancelled.into_iter().collect();
                        bail!(
                            "another operator has cancelled the move of {}: its instances are unchanged. To restart the move: \
                             cfgserver apply {files} --overwrite",
                            groups.join(", ")
                        );
                    }
                    // Do not wait for groups in observe mode: the leader does not reconfigure their instances.
                    let is_observed = |left: &PendingInstanceChange| plan.observed.contains(&left.group);
                    if plan.unfinished.iter().all(is_observed) && !parts && !is_detaching || is_late {
                        for finished in plan.unfinished.iter().take(FAULTS_SHOWN) {
                            let (group, instance) = (&finished.group, finished.instance);
                            let what = match finished.leaves {
                                _ if is_observed(finished) => "is waiting for observe mode to end",
                                true => "has not left yet",
                                false => "has not finished its initial sync",
                            };
                            let mut rows = planned.iter().flat_map(|status| &status.groups);
                            let waits = rows.find(|row| row.group == group.as_str()).and_then(|row| row.waits.first());
                            let mut merges = planned.iter().flat_map(|status| &status.merges);
                            let waits = waits.or_else(|| merges.find(|row| row.group == group.as_str())?.waits.first());
                            let why = waits.map_or_else(String::new, |why| format!("{why}: "));
                            nodes.print_error(&format!(
                                "cfgserver: {group}: {instance} {what}: {why}cfgserver maintenance {}",
                                shell::operand(group)
                            ));
                        }
                        let splits = planned.iter().flat_map(|status| &status.splits);
                        for split in splits.filter(|split| parts && !split.waits.is_empty()) {
                            let (group, why) = (&split.group, &split.waits[0]);
                            nodes.print_error(&format!(
                                "cfgserver: {group}: waiting: {why}: cfgserver maintenance {}",
                                shell::operand(group)
                            ));
                        }
                        return Ok((plan.unfinished, parts));
                    }
                    left = Some(plan.unfinished);
                }
                Err(error) => self.replace(nodes, error, is_late).await?,
            }
            clock.sleep_until(clock.now().plus(APPLY_POLL_INTERVAL_MS)).await;
        }
    }
}

/// Reports instances that have joined or left: one line each for logs, or a count on a terminal.
fn show_joined(joined: &[&PendingInstanceChange], left: usize, json: bool) {
    if json {
        return;
    }
    if std::io::stdout().is_terminal() {
        return say(&format!("{} joined or left, {left} remaining\n", count_have(joined.len() as u64, "instance")));
    }
    let time = utc(Clock::start().wall());
    for instance in joined {
        let what = if instance.leaves { "left" } else { "joined" };
        let (group, address) = (&instance.group, instance.instance);
        say(&format!("{time} {what} group={group} instance={address}\n"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_shown_in_utc() {
        assert_eq!(utc(Timestamp(0)), "1970-01-01T00:00:00Z");
        assert_eq!(utc(Timestamp(1_709_164_799_999)), "2024-02-28T23:59:59Z");
        assert_eq!(utc(Timestamp(1_709_164_800_000)), "2024-02-29T00:00:00Z");
        assert_eq!(utc(Timestamp(1_773_454_447_000)), "2026-03-14T02:14:07Z");
    }
}
