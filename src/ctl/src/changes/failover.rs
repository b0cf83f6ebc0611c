//! `cfgserver failover` and `cfgserver switchover`: switch the primary of one group, without losing writes where possible.

use std::io::{self, IsTerminal as _};

use anyhow::bail;
use cfgserver_api::status::{GroupHealth, GroupStatus, InstanceRow, InstanceState, Kind};
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, strip_error_code};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::replies::Fields;
use cfgserver_client::terminal::{confirm, say};
use cfgserver_io::clock::Clock;
use cfgserver_model::resp::Reply;
use cfgserver_model::text::{count, data_size, format_duration, shell};
use cfgserver_model::{DurationMs, HostPort};
use cfgserver_state::proxies::UNSUBSCRIBED_STATE;
use cfgserver_state::sentinel::errors::{ErrorReplyKind, FAILOVER_IN_PROGRESS, split_code};
use clap::Args;
use serde_json::json;

use super::host_names::{ip_of, resolve_among};
use super::run::{CommandRefused, POLL_INTERVAL, is_confirmed, run_command, send_command};
use crate::status::is_at;

/// How long to wait for the new primary. A coordinated failover aborts and rolls back before this
/// expires.
const FAILOVER_TIMEOUT_MS: DurationMs = 60_000;
/// How long to retry while no replica is eligible, since one may be reconnecting.
const REPLICA_CONNECT_TIMEOUT_MS: DurationMs = 2_000;
/// How long to wait for the failover to become visible. A lagging node reports it late.
const FAILOVER_START_TIMEOUT_MS: DurationMs = 2_000;
/// A primary that keeps its connections may be silent for this long because of a fork or a slow command.
const STALL_MS: DurationMs = 3_000;
/// The leader may have missed the primary for this much less time than the node that answers.
const LEADER_LATE_MS: DurationMs = 1_000;

pub const FAILOVER_HELP: &str = "\
Promotes a replica to be the group's new primary. If the current primary is healthy, this is a switchover and no writes are lost.
Otherwise the command shows what may be lost and asks for confirmation.

  cfgserver failover orders-1 --dry-run
  cfgserver failover orders-1
  cfgserver failover orders-1 --to 10.0.0.7:6379

Exit codes: 0 the group has a new primary, 1 refused or failed, 64 invalid command line.";

pub const SWITCHOVER_HELP: &str = "\
Lets the primary hand over to a replica, without losing writes. If a primary that counts as up cannot hand over, nothing changes, with or
without --yes. A primary that is down is replaced as by cfgserver failover. The command asks for confirmation in that case, and after a
warning about the replica or the proxies.

  cfgserver switchover orders-1 --dry-run
  cfgserver switchover orders-1 --to 10.0.0.7:6379

Exit codes: 0 the group has a new primary, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct FailoverOptions {
    /// Group name
    #[arg(value_name = "GROUP")]
    group: String,
    /// Replica to promote [default: the best replica]
    #[arg(long, value_name = "HOST[:PORT]")]
    to: Option<String>,
    /// Allow a replica with stale or no data; with --to, any reachable member
    #[arg(long)]
    allow_old_data: bool,
    /// Dry run: show what would happen
    #[arg(long = "dry-run", alias = "check")]
    check: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// How a failover has ended.
enum Outcome {
    Switched {
        primary: String,
        after_ms: DurationMs,
    },
    /// The failover was aborted or has not finished, with the message for the operator.
    Failed(String),
    /// The primary cannot take part in a switchover, for this reason.
    NeedsForce(String),
}

/// The name under which the command was given.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Failover,
    /// Never replaces a primary that counts as up.
    Switchover,
}

/// One run of the command.
struct Failover<'a> {
    verb: Verb,
    options: &'a FailoverOptions,
    operator: &'a Operator,
    nodes: &'a ClusterClient,
    /// The address of `--to`.
    to: Option<String>,
}

/// Runs `cfgserver failover`; returns the exit code.
pub fn failover(options: &FailoverOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run(Verb::Failover, options, operator, nodes)
}

/// Runs `cfgserver switchover`; returns the exit code.
pub fn switchover(options: &FailoverOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run(Verb::Switchover, options, operator, nodes)
}

fn run(verb: Verb, options: &FailoverOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let group = settled_status(nodes, &options.group).await?;
        if let Some(why) = obstacle(&group).filter(|_| options.check) {
            bail!(CommandRefused(why));
        }
        let to = options.target(&group).await?.map(|row| row.address.clone());
        let run = Failover { verb, options, operator, nodes, to };
        if options.check && !options.allow_old_data {
            check_candidates(&group, run.target(&group))?;
        }
        match options.switchover_blocker(&group) {
            Some(why) => run.force(&group, &why).await,
            None => run.switch_over(&group).await,
        }
    })
}

async fn read_status(nodes: &ClusterClient, name: &str) -> anyhow::Result<GroupStatus> {
    let asked = nodes.query_document::<GroupStatus>(&["CFG", "STATUS", name]).await?;
    let group = asked.map_err(|refusal| match ErrorReplyKind::of(&refusal) {
        ErrorReplyKind::NoSuchGroup => CommandRefused(format!("there is no group {name}")),
        _ => CommandRefused(refusal),
    })?;
    Ok(group)
}

/// Reads the status. A primary that has only stalled gets a moment to reply, because it can then hand over without loss.
async fn settled_status(nodes: &ClusterClient, name: &str) -> anyhow::Result<GroupStatus> {
    let clock = Clock::start();
    let since = clock.now();
    loop {
        let group = read_status(nodes, name).await?;
        let is_stalled = |row: &InstanceRow| row.silent_ms.is_some_and(|ms| ms < STALL_MS);
        if !group.instances.iter().any(is_stalled) || clock.now().since(since) >= STALL_MS {
            return Ok(group);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Failover<'_> {
    fn target<'a>(&self, group: &'a GroupStatus) -> Option<&'a InstanceRow> {
        group.instances.iter().find(|row| Some(&row.address) == self.to.as_ref())
    }

    fn request<'a>(&'a self, group: &'a GroupStatus, option: Option<&'a str>) -> Vec<&'a str> {
        let to = self.to.iter().flat_map(|to| ["TO", to.as_str()]);
        ["SENTINEL", "FAILOVER", &group.name].into_iter().chain(option).chain(to).collect()
    }

    /// Replaces a primary that seems healthy, without losing writes.
    async fn switch_over(&self, group: &GroupStatus) -> anyhow::Result<u8> {
        let warnings =
            self.warn_of_rejoining(group) + self.warn_of_successor(group) + self.warn_of_deaf_proxies().await;
        if self.options.check {
            // A real run just tries, because the permission may have been granted since the last check.
            if !group.cannot_switch_over.is_empty() {
                bail!(CommandRefused(group.cannot_switch_over.clone()));
            }
            self.tell(&format!("{}: no writes will be lost.", change(group, self.target(group))));
            return Ok(self.report(group, None, false));
        }
        // Scripts that have no terminal go on, as they always have.
        if warnings > 0 && !self.options.yes && io::stdin().is_terminal() && !confirm("Switch over anyway?")? {
            return Ok(EXIT_FAILED);
        }
        let outcome = match coordinate(self.operator, self.nodes, &self.request(group, Some("COORDINATED"))).await {
            Ok(Some(why)) => Ok(Outcome::NeedsForce(why)),
            Ok(None) => wait(group, self.target(group), self.nodes).await,
            Err(error) => Err(error),
        };
        // The primary may have failed a moment ago, before any node could tell.
        if !matches!(outcome, Ok(Outcome::Switched { .. }))
            && let Ok(now) = read_status(self.nodes, &group.name).await
            && now.condition.primary == group.condition.primary
            && let Some(why) = self.options.switchover_blocker(&now)
        {
            return self.force(&now, &why).await;
        }
        match outcome? {
            Outcome::NeedsForce(why) => self.force(group, &why).await,
            outcome @ Outcome::Switched { .. } if self.was_failed_over(group).await => {
                let why = format!(
                    "{} did not hand over. The nodes have replaced it as down, and its last writes may be lost",
                    group.condition.primary
                );
                if self.verb == Verb::Switchover {
                    return Ok(self.finish(group, Outcome::Failed(why), true));
                }
                self.tell(&format!("{why}."));
                Ok(self.finish(group, outcome, true))
            }
            outcome => Ok(self.finish(group, outcome, false)),
        }
    }

    /// Whether an automatic failover has overtaken the switchover.
    async fn was_failed_over(&self, before: &GroupStatus) -> bool {
        let last = read_status(self.nodes, &before.name).await.ok().and_then(|now| now.last_switch);
        last.is_some_and(|switch| switch.automatic && switch.from == before.condition.primary)
    }

    /// Replaces a primary that cannot hand over, for the reason `why`.
    async fn force(&self, group: &GroupStatus, why: &str) -> anyhow::Result<u8> {
        self.check_may_force(group, why).await?;
        let (options, target) = (self.options, self.target(group));
        let risk = loss(group, target) + &overwritten(group, target.filter(|_| options.allow_old_data));
        self.tell(&format!("{}: {why}.\n{risk}", change(group, target)));
        if self.awaits_verdict(group) {
            self.tell(&format!(
                "With confirming-replicas, the primary is replaced once it counts as down, after at most {}.",
                format_duration(group.down_after_ms)
            ));
        }
        if options.check {
            return Ok(self.report(group, None, true));
        }
        if !is_confirmed(options.yes, "failover", "Fail over anyway?")? {
            return Ok(EXIT_FAILED);
        }
        let clock = Clock::start();
        let since = clock.now();
        let mut now = read_status(self.nodes, &group.name).await?;
        while self.awaits_verdict(&now) && clock.now().since(since) < group.down_after_ms + LEADER_LATE_MS {
            tokio::time::sleep(POLL_INTERVAL).await;
            now = read_status(self.nodes, &group.name).await?;
        }
        // The nodes may have failed over meanwhile, and their new primary must not be replaced too.
        if now.condition.primary == group.condition.primary {
            self.check_may_force(&now, "it responds again").await?;
            let old_data = options.allow_old_data.then_some("ALLOW-OLD-DATA");
            let sent = send_command(self.operator, self.nodes, &self.request(group, old_data)).await;
            // If the nodes have just begun the same failover, its end is the answer.
            let is_begun = |error: &anyhow::Error| {
                let refusal = error.downcast_ref::<CommandRefused>();
                self.to.is_none() && refusal.is_some_and(|refusal| refusal.0 == FAILOVER_IN_PROGRESS)
            };
            if let Some(error) = sent.err().filter(|error| !is_begun(error)) {
                return Err(error);
            }
        } else if self.to.as_ref().is_some_and(|to| *to != now.condition.primary) {
            bail!(CommandRefused(format!("{} has become the primary meanwhile", now.condition.primary)));
        }
        let outcome = wait(group, target, self.nodes).await?;
        Ok(self.finish(group, outcome, true))
    }

    /// Refuses a switchover whose primary counts as up, and cannot hand over for the reason `why`.
    async fn check_may_force(&self, group: &GroupStatus, why: &str) -> anyhow::Result<()> {
        if self.verb == Verb::Failover || is_agreed_down(self.nodes, &group.name).await? {
            return Ok(());
        }
        let why = if self.options.allow_old_data { "--allow-old-data skips the handover" } else { why };
        let mut flags = Vec::new();
        if let Some(to) = &self.to {
            flags.push(shell::option("--to", to).to_string());
        }
        if self.options.allow_old_data {
            flags.push("--allow-old-data".to_owned());
        }
        let arguments = if flags.is_empty() {
            shell::operand(&group.name).to_string()
        } else {
            shell::operand_with(&group.name, &flags.join(" ")).to_string()
        };
        bail!(CommandRefused(format!(
            "{} cannot hand over, and remains the primary of {}: {why}. To replace it anyway, which may lose writes: cfgserver failover \
             {arguments}",
            group.condition.primary, group.name
        )))
    }

    /// Whether the nodes would refuse the failover for now: with `confirming-replicas`, a primary must hand over until it has missed
    /// down-after.
    fn awaits_verdict(&self, group: &GroupStatus) -> bool {
        let is_silent = group.problems.iter().any(|problem| problem.kind == Kind::PrimarySilent);
        let overdue_ms = group.down_after_ms + LEADER_LATE_MS;
        let is_overdue = group.instances.iter().any(|row| row.silent_ms >= Some(overdue_ms));
        is_silent && !is_overdue && group.confirmed_writes.is_some() && !self.options.allow_old_data
    }

    /// Names the members that could not replicate after the switchover, and returns their number.
    fn warn_of_rejoining(&self, group: &GroupStatus) -> usize {
        let faulty = Vec::from_iter(
            group.problems.iter().filter(|problem| matches!(problem.kind, Kind::CannotRejoin | Kind::PasswordIgnored)),
        );
        for problem in &faulty {
            self.nodes.print_error(&format!("Warning: {} {}", problem.what, problem.text));
        }
        // That is a usual step of an upgrade, so it needs no confirmation.
        if let Some(next) = self.target(group).or(best_replica(group)).filter(|row| row.is_newer) {
            self.nodes.print_error(&format!(
                "Warning: {} cannot load the data of version {}, so it cannot resync afterwards until you upgrade it.",
                group.condition.primary, next.version
            ));
        }
        faulty.len()
    }

    /// Names what clients would miss on the next primary, and returns the number of such problems.
    fn warn_of_successor(&self, group: &GroupStatus) -> usize {
        let Some(next) = self.target(group).or(best_replica(group)) else { return 0 };
        let mut warnings = 0;
        for problem in &group.problems {
            let is_about_next = match problem.kind {
                Kind::WouldRefuseWrites | Kind::WouldRefuseClients => problem.names.contains(&next.address),
                // That finding names the group, not its replicas.
                Kind::MissingUsers => true,
                _ => false,
            };
            if is_about_next {
                self.nodes.print_error(&format!("Warning: {} {}", problem.what, problem.text));
                warnings += 1;
            }
        }
        warnings
    }

    /// Names the proxies that would miss the switch, and returns their number. A user who may not list proxies can still switch over.
    async fn warn_of_deaf_proxies(&self) -> usize {
        let Ok(Ok(Reply::Array(proxies))) = self.nodes.query(&["CFG", "PROXIES"]).await else {
            return 0;
        };
        let hosts: Vec<&str> = proxies
            .iter()
            .filter(|proxy| proxy.value("state").and_then(Reply::as_text) == Some(UNSUBSCRIBED_STATE))
            .filter_map(|proxy| proxy.value("address")?.as_text())
            .collect();
        for host in &hosts {
            self.nodes.print_error(&format!(
                "Warning: BDRP on {host} is subscribed to no node, and would stay with the old primary. Restart it."
            ));
        }
        hosts.len()
    }

    /// Prints text for a person. With `--json` it goes to standard error, so that the output stays one document.
    fn tell(&self, text: &str) {
        if self.options.json {
            self.nodes.print_error(text);
        } else {
            self.nodes.print(&format!("{text}\n"));
        }
    }

    fn finish(&self, group: &GroupStatus, outcome: Outcome, may_lose: bool) -> u8 {
        match outcome {
            Outcome::Switched { primary, after_ms } => {
                let after = format_duration(after_ms);
                self.tell(&format!("{primary} is the primary of {}, after {after}.", group.name));
                self.report(group, Some((&primary, after_ms)), may_lose)
            }
            Outcome::Failed(why) | Outcome::NeedsForce(why) => {
                self.nodes.print_error(&format!("cfgserver: {why}"));
                EXIT_FAILED
            }
        }
    }

    /// Prints the document of `--json`. `done` has the new primary and the time taken, unless this is a dry run.
    fn report(&self, group: &GroupStatus, done: Option<(&str, DurationMs)>, may_lose: bool) -> u8 {
        if self.options.json {
            let (primary, after_ms) = done.unzip();
            let planned = self.target(group).or(best_replica(group)).map(|row| row.address.as_str());
            let document = json!({
                "group": group.name, "from": group.condition.primary, "to": primary.or(planned),
                "may-lose-writes": may_lose, "duration-ms": after_ms, "dry-run": self.options.check,
            });
            say(&format!("{document}\n"));
        }
        EXIT_OK
    }
}

/// Whether a quorum sees the primary down. The node that answers may be the only one that cannot reach it.
async fn is_agreed_down(nodes: &ClusterClient, name: &str) -> anyhow::Result<bool> {
    let entry = nodes.query(&["SENTINEL", "MASTER", name]).await?.map_err(CommandRefused)?;
    let flags = Fields::parse(&entry)?.get("flags").unwrap_or_default();
    Ok(flags.split(',').any(|flag| flag == "o_down"))
}

/// Returns the instances that `HOST[:PORT]` may stand for.
async fn find_instances<'a>(group: &'a GroupStatus, place: &str) -> Vec<&'a InstanceRow> {
    let exact = Vec::from_iter(group.instances.iter().filter(|row| is_at(row, place)));
    let Some(parsed) = HostPort::parse_with_default_port(place, 1).ok().filter(|_| exact.is_empty()) else {
        return exact;
    };
    let has_port = HostPort::parse_with_default_port(place, 2).is_ok_and(|other| other == parsed);
    let is_named = |row: &InstanceRow| row.host_name.eq_ignore_ascii_case(&parsed.host);
    let hosts = match parsed.ip() {
        Some(ip) => vec![ip],
        None if group.instances.iter().any(is_named) => Vec::new(),
        None => {
            let known = group.instances.iter().filter_map(|row| ip_of(&row.address)).collect();
            resolve_among(&parsed.host, &known).await.unwrap_or_default()
        }
    };
    let is_meant = |row: &&InstanceRow| {
        let is_on_host = is_named(row) || ip_of(&row.address).is_some_and(|ip| hosts.contains(&ip));
        is_on_host && (!has_port || row.address.ends_with(&format!(":{}", parsed.port)))
    };
    group.instances.iter().filter(is_meant).collect()
}

impl FailoverOptions {
    /// Returns the instance named by `--to`, if any.
    async fn target<'a>(&self, group: &'a GroupStatus) -> Result<Option<&'a InstanceRow>, CommandRefused> {
        let Some(to) = &self.to else { return Ok(None) };
        let replicas = group.instances.iter().filter(|row| !row.is_primary);
        let known = match Vec::from_iter(replicas.map(|row| row.address.as_str())).as_slice() {
            [] => "none".to_owned(),
            all => all.join(", "),
        };
        let name = &group.name;
        match find_instances(group, to).await.as_slice() {
            // The recorded primary may have become a replica, so `--allow-old-data` may name it. The nodes verify that.
            [row] if row.is_primary && !self.allow_old_data => {
                Err(CommandRefused(format!("{to} is already the primary of {name}")))
            }
            [row] => Ok(Some(row)),
            [] => Err(CommandRefused(format!("{to} is not a replica of {name} (replicas: {known})"))),
            _ => Err(CommandRefused(format!("{to} has several instances of {name}: add the port (replicas: {known})"))),
        }
    }

    /// Returns why a lossless switchover is impossible, or `None` if the primary can hand over.
    fn switchover_blocker(&self, group: &GroupStatus) -> Option<String> {
        if self.allow_old_data {
            return Some("a replica that was disconnected is missing the writes made since then".to_owned());
        }
        let Some(primary) = group.instances.iter().find(|row| row.is_primary) else {
            return Some("the node cannot see the group's primary".to_owned());
        };
        if primary.is_out_of_service {
            return Some(group.condition.reason.clone());
        }
        if primary.state == InstanceState::Up {
            let has_none = group.condition.health == GroupHealth::NoPrimary;
            return has_none.then(|| format!("clients have no primary ({})", group.condition.reason));
        }
        let since = primary.downtime().map(|downtime| format!(" for {downtime}"));
        Some(format!("{} is down{}", primary.address, since.unwrap_or_default()))
    }
}

/// Requests a coordinated (lossless) failover. Returns `None` if it was accepted, or the reason why
/// the primary cannot take part.
async fn coordinate(operator: &Operator, nodes: &ClusterClient, words: &[&str]) -> anyhow::Result<Option<String>> {
    let clock = Clock::start();
    let since = clock.now();
    loop {
        let refusal = match send_command(operator, nodes, words).await {
            Ok(_) => return Ok(None),
            Err(error) => error.downcast::<CommandRefused>()?.0,
        };
        match ErrorReplyKind::of(&refusal) {
            ErrorReplyKind::NoGoodPrimary => return Ok(Some(split_code(&refusal).1.to_owned())),
            // Retry: a replica that was just repointed to another instance is briefly disconnected.
            ErrorReplyKind::NoGoodReplica if clock.now().since(since) < REPLICA_CONNECT_TIMEOUT_MS => {
                tokio::time::sleep(POLL_INTERVAL).await
            }
            _ => bail!(CommandRefused(refusal)),
        }
    }
}

/// Returns why the nodes would fail to promote any replica.
fn obstacle(group: &GroupStatus) -> Option<String> {
    if group.is_observed {
        return Some("the group is in mode observe".to_owned());
    }
    if !group.source.is_current() {
        return Some("no failover is possible without a leader".to_owned());
    }
    let mut problems = group.problems.iter();
    let problem = problems.find(|problem| problem.kind == Kind::RefusesOrders)?;
    Some(problem.text.clone())
}

/// Checks that `target`, or any replica if there is no target, is up and eligible for promotion.
fn check_candidates(group: &GroupStatus, target: Option<&InstanceRow>) -> Result<(), CommandRefused> {
    let is_meant = |row: &&InstanceRow| !row.is_primary && target.is_none_or(|target| target.address == row.address);
    let rows: Vec<&InstanceRow> = group.instances.iter().filter(is_meant).collect();
    if rows.iter().any(|row| row.unfit.is_empty() && row.state == InstanceState::Up) {
        return Ok(());
    }
    let why = |row: &&InstanceRow| match row.unfit.as_str() {
        "" => format!("{} is not up", row.address),
        unfit => format!("{}: {unfit}", row.address),
    };
    let reasons: Vec<String> = rows.iter().map(why).collect();
    let reasons = if reasons.is_empty() { "the group has no replicas".to_owned() } else { reasons.join("; ") };
    Err(CommandRefused(format!("no replica of {} can take over: {reasons}", group.name)))
}

/// Whether the nodes may choose the recorded primary itself: with `confirming-replicas`, it does not serve after a restart.
fn may_keep_its_primary(group: &GroupStatus) -> bool {
    group.confirmed_writes.is_some() && group.condition.health == GroupHealth::NoPrimary
}

fn best_replica(group: &GroupStatus) -> Option<&InstanceRow> {
    group.instances.iter().find(|row| row.is_next)
}

/// Describes the move from the old to the new primary, for messages.
fn change(group: &GroupStatus, target: Option<&InstanceRow>) -> String {
    if target.is_none() && may_keep_its_primary(group) {
        return format!("{} gets the member with the best data as its primary", group.name);
    }
    let to = match (target, best_replica(group)) {
        (Some(row), _) => row.address.clone(),
        (None, Some(best)) => format!("the best replica, currently {}", best.address),
        (None, None) => "the best replica".to_owned(),
    };
    format!("{} moves from {} to {to}", group.name, group.condition.primary)
}

/// Describes the writes that may be lost, based on the last `INFO` replies that the node saw.
fn loss(group: &GroupStatus, target: Option<&InstanceRow>) -> String {
    let replicas = group.instances.iter().filter(|row| !row.is_primary);
    let behind = match target {
        Some(row) => row.behind_bytes,
        None => replicas.filter_map(|row| row.behind_bytes).min(),
    };
    match behind {
        Some(bytes) if bytes > 0 => {
            format!("Writes may be lost: the replica lagged by {} when both were last seen.", data_size(bytes))
        }
        _ => "The primary's most recent writes may be lost.".to_owned(),
    }
}

/// If the target is ineligible, describes the reason being overridden and the data that will be
/// overwritten. Otherwise returns an empty string.
fn overwritten(group: &GroupStatus, target: Option<&InstanceRow>) -> String {
    let has_no_primary = group.condition.health == GroupHealth::NoPrimary;
    let Some(target) = target.filter(|row| !row.unfit.is_empty() || row.is_primary && has_no_primary) else {
        return String::new();
    };
    let keys = |row: &InstanceRow| row.keys.map_or("unknown data".to_owned(), |keys| count(keys, "key"));
    let others = group.instances.iter().filter(|row| row.address != target.address);
    let others: Vec<String> = others.map(|row| format!("{} ({})", row.address, keys(row))).collect();
    format!(
        "\n{}: {}.\nIts {} will replace the data of {}.",
        target.address,
        if target.is_primary { "the recorded primary, which does not serve" } else { &target.unfit },
        keys(target),
        others.join(", ")
    )
}

/// Returns how long the promotion took that has replaced the primary of `before`. Most are over long before the first poll.
async fn recorded_duration(before: &GroupStatus, nodes: &ClusterClient) -> Option<DurationMs> {
    let now = read_status(nodes, &before.name).await.ok()?;
    now.last_switch.filter(|switch| switch.from == before.condition.primary)?.promoted_ms
}

/// Waits until the group has a new primary, or the failover is aborted or times out.
async fn wait(group: &GroupStatus, target: Option<&InstanceRow>, nodes: &ClusterClient) -> anyhow::Result<Outcome> {
    let clock = Clock::start();
    let since = clock.now();
    let mut is_open = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let passed_ms = clock.now().since(since);
        // Ignore failed queries, because the nodes may be electing a new leader.
        if let Ok(Ok(reply)) = nodes.query(&["SENTINEL", "MASTER", &group.name]).await {
            let master = Fields::parse(&reply)?;
            let now = master.address().map(|address| address.to_string()).unwrap_or_default();
            let is_master = master.get("role-reported").is_some_and(|role| role == "master");
            let is_promoting = master.get("flags").is_some_and(|flags| flags.contains("failover_in_progress"));
            let is_aborted = master.get("last-abort").is_some_and(|why| !why.is_empty());
            let may_be_reinstated = target.map_or(may_keep_its_primary(group), |row| row.is_primary);
            let is_reinstated = may_be_reinstated && !is_promoting && !is_aborted;
            if now != group.condition.primary || is_master && is_reinstated {
                let after_ms = recorded_duration(group, nodes).await.unwrap_or(passed_ms);
                return Ok(Outcome::Switched { primary: now, after_ms });
            }
            let goes_on = master.get("failover-state").is_some();
            is_open |= goes_on;
            if !goes_on && (is_open || passed_ms >= FAILOVER_START_TIMEOUT_MS) {
                let why = master.get("last-abort").filter(|why| !why.is_empty());
                let why = why.map(|why| format!(": {}", strip_error_code(why))).unwrap_or_default();
                return Ok(Outcome::Failed(format!("{now} remains the primary of {}{why}", group.name)));
            }
        }
        if passed_ms >= FAILOVER_TIMEOUT_MS {
            return Ok(Outcome::Failed(format!(
                "not finished after {}: cfgserver status {}",
                format_duration(FAILOVER_TIMEOUT_MS),
                shell::operand(&group.name)
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_primary_that_does_not_answer_is_called_down() {
        let options = FailoverOptions {
            group: "orders".to_owned(),
            to: None,
            allow_old_data: false,
            check: true,
            yes: false,
            json: false,
        };
        let blocker = |state, health| {
            let mut group = GroupStatus::default();
            (group.condition.health, group.condition.reason) = (health, "restored".to_owned());
            group.instances.push(InstanceRow {
                address: "10.0.0.1:6379".to_owned(),
                is_primary: true,
                state,
                ..InstanceRow::default()
            });
            options.switchover_blocker(&group)
        };
        assert_eq!(blocker(InstanceState::Up, GroupHealth::Ok), None);
        let unproven = blocker(InstanceState::Up, GroupHealth::NoPrimary);
        assert_eq!(unproven.as_deref(), Some("clients have no primary (restored)"));
        let dead = blocker(InstanceState::Down, GroupHealth::NoPrimary);
        assert_eq!(dead.as_deref(), Some("10.0.0.1:6379 is down"));
    }
}
