//! `cfgserver failover`: switches the primary of one group, without losing writes where possible.

use anyhow::bail;
use cfgserver_api::status::{GroupHealth, GroupStatus, InstanceRow, InstanceState};
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, strip_error_code};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::replies::Fields;
use cfgserver_client::terminal::say;
use cfgserver_io::clock::Clock;
use cfgserver_model::DurationMs;
use cfgserver_model::text::{count, data_size, format_duration, shell};
use cfgserver_state::sentinel::errors::{ErrorReplyKind, split_code};
use clap::Args;

use super::run::{CommandRefused, POLL_INTERVAL, is_confirmed, run_command, send_command};
use crate::status::is_at;

/// How long to wait for the new primary. A coordinated failover aborts and rolls back before this
/// expires.
const FAILOVER_TIMEOUT_MS: DurationMs = 60_000;
/// How long to retry while no replica is eligible, since one may be reconnecting.
const REPLICA_CONNECT_TIMEOUT_MS: DurationMs = 2_000;
/// How long to wait for the failover to become visible. A lagging node reports it late.
const FAILOVER_START_TIMEOUT_MS: DurationMs = 2_000;

pub const FAILOVER_HELP: &str = "\
Promotes a replica to be the group's new primary. If the current primary is healthy, this is a switchover and no writes are lost.
Otherwise the command shows what may be lost and asks for confirmation.

  cfgserver failover orders-1 --check
  cfgserver failover orders-1
  cfgserver failover orders-1 --to 10.0.0.7:6379

Exit codes: 0 the group has a new primary, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct FailoverOptions {
    /// Group name
    #[arg(value_name = "GROUP")]
    group: String,
    /// Replica to promote [default: the best replica]
    #[arg(long, value_name = "HOST:PORT")]
    to: Option<String>,
    /// Allow a replica with stale or no data; with --to, any reachable member
    #[arg(long)]
    allow_old_data: bool,
    /// Dry run: show what would happen
    #[arg(long, visible_alias = "dry-run")]
    check: bool,
    /// Skip the confirmation prompt, even if writes may be lost
    #[arg(short, long)]
    yes: bool,
}

/// Runs `cfgserver failover`; returns the exit code.
pub fn failover(options: &FailoverOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let asked = nodes
            .query_document::<GroupStatus>(&["CFG", "STATUS", &options.group])
            .await?;
        let group = asked.map_err(|refusal| match ErrorReplyKind::of(&refusal) {
            ErrorReplyKind::NoSuchGroup => CommandRefused(format!("there is no group {}", options.group)),
            _ => CommandRefused(refusal),
        })?;
        let target = options.target(&group)?;
        if options.check && !options.allow_old_data {
            check_candidates(&group, target)?;
        }
        let words = ["SENTINEL", "FAILOVER", &group.name];
        let to = target.map_or_else(Vec::new, |row| vec!["TO", row.address.as_str()]);
        let why = match options.switchover_blocker(&group) {
            Some(why) => why,
            None if options.check => {
                say(&format!("{}: no writes will be lost.\n", change(&group, target)));
                return Ok(EXIT_OK);
            }
            None => match coordinate(operator, nodes, &[&words[..], &["COORDINATED"], &to].concat()).await? {
                Some(why) => why,
                None => return wait(&group, target, nodes).await,
            },
        };
        nodes.print(&format!(
            "{}: {why}.\n{}\n",
            change(&group, target),
            loss(&group, target) + &overwritten(&group, target.filter(|_| options.allow_old_data))
        ));
        if options.check {
            return Ok(EXIT_OK);
        }
        if !is_confirmed(options.yes, "failover", "Fail over anyway?")? {
            return Ok(EXIT_FAILED);
        }
        let old: &[&str] = if options.allow_old_data {
            &["ALLOW-OLD-DATA"]
        } else {
            &[]
        };
        send_command(operator, nodes, &[&words[..], old, &to].concat()).await?;
        wait(&group, target, nodes).await
    })
}

impl FailoverOptions {
    /// Returns the instance named by `--to`, if any.
    fn target<'a>(&self, group: &'a GroupStatus) -> Result<Option<&'a InstanceRow>, CommandRefused> {
        let Some(to) = &self.to else { return Ok(None) };
        match group.instances.iter().find(|row| is_at(row, to)) {
            // The recorded primary may have become a replica, so `--allow-old-data` may name it. The nodes verify that.
            Some(row) if row.is_primary && !self.allow_old_data => {
                Err(CommandRefused(format!("{to} is already the primary of {}", group.name)))
            }
            Some(row) => Ok(Some(row)),
            None => {
                let replicas = group.instances.iter().filter(|row| !row.is_primary);
                let replicas: Vec<&str> = replicas.map(|row| row.address.as_str()).collect();
                let known = match replicas.as_slice() {
                    [] => "none".to_owned(),
                    _ => replicas.join(", "),
                };
                Err(CommandRefused(format!(
                    "{to} is not a replica of {} (replicas: {known})",
                    group.name
                )))
            }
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
        if primary.state == InstanceState::Up {
            let has_none = group.condition.health == GroupHealth::NoPrimary;
            return has_none.then(|| format!("clients have no primary ({})", group.condition.reason));
        }
        let since = primary.down_ms.map(|ms| format!(" for {}", format_duration(ms)));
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

/// Checks that `target`, or any replica if there is no target, is up and eligible for promotion.
fn check_candidates(group: &GroupStatus, target: Option<&InstanceRow>) -> Result<(), CommandRefused> {
    let is_meant = |row: &&InstanceRow| !row.is_primary && target.is_none_or(|target| target.address == row.address);
    let rows: Vec<&InstanceRow> = group.instances.iter().filter(is_meant).collect();
    if rows
        .iter()
        .any(|row| row.unfit.is_empty() && row.state == InstanceState::Up)
    {
        return Ok(());
    }
    let why = |row: &&InstanceRow| match row.unfit.as_str() {
        "" => format!("{} is not up", row.address),
        unfit => format!("{}: {unfit}", row.address),
    };
    let reasons: Vec<String> = rows.iter().map(why).collect();
    let reasons = if reasons.is_empty() {
        "the group has no replicas".to_owned()
    } else {
        reasons.join("; ")
    };
    Err(CommandRefused(format!(
        "no replica of {} can take over: {reasons}",
        group.name
    )))
}

/// Whether the nodes may choose the recorded primary itself: with `confirming-replicas`, it does not serve after a restart.
fn may_keep_its_primary(group: &GroupStatus) -> bool {
    group.confirmed_writes.is_some() && group.condition.health == GroupHealth::NoPrimary
}

/// Describes the move from the old to the new primary, for messages.
fn change(group: &GroupStatus, target: Option<&InstanceRow>) -> String {
    if target.is_none() && may_keep_its_primary(group) {
        return format!("{} gets the member with the best data as its primary", group.name);
    }
    let to = target.map_or("the best replica", |row| row.address.as_str());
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
            format!(
                "Writes may be lost: the replica lagged by {} when both were last seen.",
                data_size(bytes)
            )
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
        if target.is_primary {
            "the recorded primary, which does not serve"
        } else {
            &target.unfit
        },
        keys(target),
        others.join(", ")
    )
}

/// Waits until the group has a new primary, or the failover is aborted or times out. Returns the
/// exit code.
async fn wait(group: &GroupStatus, target: Option<&InstanceRow>, nodes: &ClusterClient) -> anyhow::Result<u8> {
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
            let is_promoting = master
                .get("flags")
                .is_some_and(|flags| flags.contains("failover_in_progress"));
            let is_aborted = master.get("last-abort").is_some_and(|why| !why.is_empty());
            let may_be_reinstated = target.map_or(may_keep_its_primary(group), |row| row.is_primary);
            let is_reinstated = may_be_reinstated && !is_promoting && !is_aborted;
            if now != group.condition.primary || is_master && is_reinstated {
                say(&format!(
                    "{now} is the primary of {}, after {}.\n",
                    group.name,
                    format_duration(passed_ms)
                ));
                return Ok(EXIT_OK);
            }
            let goes_on = master.get("failover-state").is_some();
            is_open |= goes_on;
            if !goes_on && (is_open || passed_ms >= FAILOVER_START_TIMEOUT_MS) {
                let why = master.get("last-abort").filter(|why| !why.is_empty());
                let why = why
                    .map(|why| format!(": {}", strip_error_code(why)))
                    .unwrap_or_default();
                nodes.print_error(&format!("cfgserver: {now} remains the primary of {}{why}", group.name));
                return Ok(EXIT_FAILED);
            }
        }
        if passed_ms >= FAILOVER_TIMEOUT_MS {
            nodes.print_error(&format!(
                "cfgserver: not finished after {}: cfgserver status {}",
                format_duration(FAILOVER_TIMEOUT_MS),
                shell::operand(&group.name)
            ));
            return Ok(EXIT_FAILED);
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
