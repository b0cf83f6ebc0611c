//! `cfgserver replica`.

use std::time::Duration;

use cfgserver_api::status::GroupStatus;
use cfgserver_client::ask::{CALL_TIMEOUT, EXIT_OK, EXIT_PENDING, NodeClient};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_io::clock::Clock;
use cfgserver_maintenance::planned_work::{
    MembersPhase, MembersRow, PlannedStatus, pause_notice, unread_users_warning,
};
use cfgserver_model::text::shell;
use cfgserver_model::{DurationMs, HostPort, PlannedWorkMode};
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use clap::Args;
use serde_json::json;

use super::{Change, ChangeOptions, group, refused};
use crate::changes::{ProgressPrinter, remaining_work_with_retry, run_command};

pub const HELP: &str = "\
A replica that is configured in Redis is discovered, and needs no command. These are maintenance operations: they wait while
maintenance is paused, and continue if the command is interrupted.

Examples:
  cfgserver replica add orders 10.0.1.4:6379      # an empty instance
  cfgserver replica remove orders 10.0.1.2:6379

Exit codes: 0 done, 2 still pending, 1 refused or failed, 64 invalid command line.";

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The command stops waiting once the change has been blocked for so long.
const BLOCKED_MS: DurationMs = 30_000;

#[derive(Debug, Args)]
pub struct AddOptions {
    #[command(flatten)]
    member: MemberOptions,
    /// Accept an instance that has keys; they are lost
    #[arg(long)]
    discard_data: bool,
}

#[derive(Debug, Args)]
pub struct RemoveOptions {
    #[command(flatten)]
    member: MemberOptions,
    /// Accepted as for the other remove commands; this one never asks
    #[arg(long = "yes", short = 'y')]
    _yes: bool,
}

#[derive(Debug, Args)]
struct MemberOptions {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    name: String,
    /// The instance
    #[arg(value_name = "HOST[:PORT]", value_parser = group::instance)]
    instance: HostPort,
    /// Return once the change is recorded
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct ForgetOptions {
    /// The instance
    #[arg(value_name = "HOST[:PORT]", value_parser = group::instance)]
    instance: HostPort,
    #[command(flatten)]
    change: ChangeOptions,
}

pub fn add(options: &AddOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let MemberOptions { name, instance, change, .. } = &options.member;
    let change = change.begin(operator, nodes);
    run_command(nodes, async {
        group::existing(nodes, name).await?;
        let place = instance.to_string();
        let mut words = vec!["CFG", "REPLICA", "ADD", name, &place];
        words.extend(options.discard_data.then_some("DISCARD-DATA"));
        // A user who may not read the status can still add an instance.
        let status = nodes.query_document::<GroupStatus>(&["CFG", "STATUS", name]).await?;
        if change.is_dry_run() {
            check(nodes, &words).await?;
        }
        let before = group::replicas_on_port(nodes, name, instance.port).await?;
        change.send(&words).await?;
        if status.is_ok_and(|status| status.hides_users) {
            change.tell(&format!("Warning: {}", unread_users_warning(name)));
        }
        finish(change, &options.member, Wish::Join { before }).await
    })
}

/// Fails if the leader would refuse the request.
async fn check(nodes: &ClusterClient, request: &[&str]) -> anyhow::Result<()> {
    let words = [request, &["CHECK"]].concat();
    let mut node = NodeClient::connect_any(nodes).await?;
    let Err(why) = node.query_optional(&words, CALL_TIMEOUT).await? else {
        return Ok(());
    };
    // An older node, or a user who may only read, cannot ask.
    let kind = ErrorReplyKind::of(&why);
    if kind.is_denial() || matches!(kind, ErrorReplyKind::UnknownSubcommand | ErrorReplyKind::Generic) {
        nodes.print_error(&format!("Warning: the instance was not checked: {why}"));
        return Ok(());
    }
    Err(refused(why))
}

pub fn remove(options: &RemoveOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let MemberOptions { name, instance, change, .. } = &options.member;
    let change = change.begin(operator, nodes);
    run_command(nodes, async {
        let primary = group::existing(nodes, name).await?;
        if change.is_dry_run() && !group::has_member(nodes, (name, &primary), instance).await? {
            return Err(refused(format!("{instance} is not an instance of {name}")));
        }
        change.send(&["CFG", "REPLICA", "REMOVE", name, &instance.to_string()]).await?;
        finish(change, &options.member, Wish::Leave).await
    })
}

pub fn forget(options: &ForgetOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let (change, instance) = (options.change.begin(operator, nodes), options.instance.to_string());
    run_command(nodes, async {
        change.send(&["CFG", "REPLICA", "FORGET", &instance]).await?;
        Ok(change.report(json!({ "instance": instance }), ["Forgot", "forget"], &instance))
    })
}

enum Wish {
    /// `before` is the number of replicas that had the instance's port.
    Join {
        before: usize,
    },
    Leave,
}

impl Wish {
    async fn is_fulfilled(&self, nodes: &ClusterClient, options: &MemberOptions) -> anyhow::Result<bool> {
        let MemberOptions { name, instance, .. } = options;
        let primary = group::existing(nodes, name).await?;
        let is_listed = group::has_member(nodes, (name, &primary), instance).await?;
        Ok(match self {
            // An instance with two addresses may be listed at the one from which it connects to the primary.
            Self::Join { before } => is_listed || group::replicas_on_port(nodes, name, instance.port).await? > *before,
            Self::Leave => !is_listed,
        })
    }
}

/// Waits for the change, and reports it.
async fn finish(change: Change<'_>, options: &MemberOptions, wish: Wish) -> anyhow::Result<u8> {
    let joins = matches!(wish, Wish::Join { .. });
    let (verbs, what) = match joins {
        true => (["Added", "add"], format!("{} to {}", options.instance, options.name)),
        false => (["Removed", "remove"], format!("{} from {}", options.instance, options.name)),
    };
    let is_done = change.is_dry_run()
        || !options.no_wait
            && follow(change, &options.name).await?
            && (joins || wait_until_given_up(change, &options.name).await?);
    if is_done && !change.is_dry_run() && !wish.is_fulfilled(change.nodes, options).await? {
        anyhow::bail!("the change was cancelled. By whom: cfgserver history {}", shell::operand(&options.name));
    }
    let document = json!({ "group": options.name, "instance": options.instance.to_string(), "pending": !is_done });
    if is_done {
        let code = change.report(document, verbs, &what);
        if change.is_dry_run() {
            let mode = remaining_work_with_retry(change.nodes).await?.planned_work;
            let notice = match mode {
                PlannedWorkMode::Off => {
                    Some("maintenance is disabled. Enable it with: cfgserver maintenance resume".to_owned())
                }
                mode => pause_notice(mode, Clock::start().wall()),
            };
            notice.iter().for_each(|notice| change.tell(&format!("It cannot start yet: {notice}")));
        }
        return Ok(code);
    }
    change.report(document, ["Asked to", ""], &format!("{} {what}", verbs[1]));
    change.tell(&format!("To follow it: cfgserver maintenance --watch {}", shell::operand(&options.name)));
    Ok(if options.no_wait { EXIT_OK } else { EXIT_PENDING })
}

/// Prints the progress of a group's changes. Returns whether they have ended; otherwise they need an operator.
async fn follow(change: Change<'_>, name: &str) -> anyhow::Result<bool> {
    let (clock, mut progress) = (Clock::start(), ProgressPrinter::default());
    loop {
        let all = remaining_work_with_retry(change.nodes).await?;
        let status = PlannedStatus {
            planned_work: all.planned_work,
            groups: all.groups.into_iter().filter(|row| row.group == name).collect(),
            ..PlannedStatus::default()
        };
        if status.groups.is_empty() {
            return Ok(true);
        }
        if let Some(lines) = progress.lines(&status, clock.wall(), clock.now()) {
            change.tell(lines.trim_end());
        }
        let is_blocked =
            |row: &MembersRow| row.phase == MembersPhase::Held || !row.waits.is_empty() && row.waits_ms >= BLOCKED_MS;
        if status.planned_work != PlannedWorkMode::On || status.groups.iter().any(is_blocked) {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// With `confirming-replicas`, waits until no failover would wait for a removed instance: the others must first have all that it has
/// confirmed. Returns whether that happened in time.
async fn wait_until_given_up(change: Change<'_>, name: &str) -> anyhow::Result<bool> {
    let clock = Clock::start();
    let since = clock.now();
    loop {
        // A user who may not read the status can still remove an instance.
        let Ok(group) = change.nodes.query_document::<GroupStatus>(&["CFG", "STATUS", name]).await? else {
            return Ok(true);
        };
        let has_replicas = group.instances.iter().any(|row| !row.is_primary);
        let mut awaited = group.confirmed_writes.iter().flat_map(|confirmed| &confirmed.awaited);
        let removed = awaited.find(|address| group.instances.iter().all(|row| row.address != **address));
        let Some(removed) = removed.filter(|_| has_replicas) else {
            return Ok(true);
        };
        if clock.now().since(since) >= BLOCKED_MS {
            change.tell(&format!("A failover would still wait for {removed}: stop that instance."));
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
