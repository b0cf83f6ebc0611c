//! The subcommands of `cfgserver redis-cluster`: each shows its
//! plan, asks for confirmation where needed, and waits for the result.

use std::io::{IsTerminal, stdin};
use std::time::Duration;

use anyhow::bail;
use cfgserver_api::status::{ClusterNodeRow, RedisClusterStatus};
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, EXIT_PENDING};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::{confirm_with, say, say_document};
use cfgserver_io::clock::Clock;
use cfgserver_maintenance::planned_work::{PlannedRow, on_hold_line};
use cfgserver_model::text::shell;
use cfgserver_model::{Address, DurationMs, MigrationRate, Slots};
use cfgserver_redis_cluster::ClusterPlan;
use clap::{Args, ValueEnum};

use super::run::{
    NeedsOption, ProgressPrinter, is_confirmed, remaining_work_with_retry, report_refusal, run_command, send_change,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the result to become visible after the work has ended. Each cfgserver node
/// polls a Redis Cluster once a second, so it may see the result later than the leader.
const RESULT_TIMEOUT_MS: DurationMs = 3_000;

pub const REDIS_CLUSTER_HELP: &str = "\
Examples:
  cfgserver redis-cluster promote 10.2.0.4:7001                      # promote this replica without losing writes
  cfgserver redis-cluster promote 10.2.0.4:7001 --force              # if its primary is down and Redis does not elect it
  cfgserver redis-cluster replace 10.2.0.4:7001 --by 10.2.0.9:7001   # replace a running or dead node with a spare
  cfgserver redis-cluster takeover carts                             # recover after losing most primaries
  cfgserver redis-cluster takeover carts --at 10.4.0.1:7001,...      # recover after all node addresses have changed
  cfgserver redis-cluster close carts                                # close open slots
  cfgserver redis-cluster reshard carts --dry-run                    # show what it would take to balance the shards
  cfgserver redis-cluster reshard carts --rate 20mb                  # migrate at most 20 MiB per second
  cfgserver redis-cluster abandon 10.2.0.4:7001                      # for a cache that has lost this primary and its replicas
  cfgserver redis-cluster forget 10.2.0.4:7001                       # remove a dead node that will not come back
  cfgserver redis-cluster release 10.2.0.4:7001                      # free a former node for use elsewhere

Use cfgserver status NAME to inspect a Redis Cluster. The drain and balance commands move its primaries just as they do for groups. The
number of shards and replicas is set in the fleet file.

Exit codes: 0 done, 2 operations pending, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Default, Args)]
struct ClusterOperationFlags {
    /// Dry run: show what would happen
    #[arg(long = "dry-run", alias = "check")]
    check: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    /// Exit as soon as the operation has started
    #[arg(long)]
    no_wait: bool,
    /// Print the plan as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct PromoteOptions {
    /// Replica to promote
    #[arg(value_name = "HOST:PORT")]
    replica: Address,
    /// Promote even if the primary is down. Writes that were not replicated are lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

#[derive(Debug, Args)]
pub struct ReplaceOptions {
    /// Node to replace. If it is running, it is emptied and becomes a spare
    #[arg(value_name = "HOST:PORT")]
    old: Address,
    /// Empty instance to replace it with [default: the best spare]
    #[arg(long, value_name = "HOST:PORT")]
    by: Option<Address>,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

#[derive(Debug, Args)]
pub struct ClusterTakeoverOptions {
    /// Name of the Redis Cluster
    #[arg(value_name = "NAME")]
    name: String,
    /// New addresses of its nodes, if they have changed
    #[arg(long, value_name = "HOST:PORT[,...]", value_delimiter = ',')]
    at: Vec<Address>,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

#[derive(Debug, Args)]
pub struct CloseOptions {
    /// Name of the Redis Cluster
    #[arg(value_name = "NAME")]
    name: String,
    /// For keys that exist on two nodes, keep the copy on this node and delete the other
    #[arg(long, value_name = "HOST:PORT")]
    keep: Option<Address>,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ReshardMetric {
    Memory,
    Load,
}

#[derive(Debug, Args)]
pub struct ReshardOptions {
    /// Name of the Redis Cluster
    #[arg(value_name = "NAME")]
    name: String,
    /// Metric to balance the shards by; load requires cluster-slot-stats-enabled on the servers
    #[arg(long, value_enum, ignore_case = true, default_value = "memory")]
    by: ReshardMetric,
    /// Migrate key by key, at up to this many bytes per second [default: migration-rate in the fleet file]
    #[arg(long, value_name = "SIZE")]
    rate: Option<MigrationRate>,
    /// Migrate atomically where the servers can. Faster, but a crash of the target can lose the keys that its replicas have not received
    #[arg(long, conflicts_with_all = ["rate", "key_by_key"])]
    atomic: bool,
    /// Migrate key by key, even if the fleet file has migrate-atomically
    #[arg(long)]
    key_by_key: bool,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

#[derive(Debug, Args)]
pub struct AbandonOptions {
    /// Dead primary of the shard
    #[arg(value_name = "HOST:PORT")]
    primary: Address,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

#[derive(Debug, Args)]
pub struct ForgetNodeOptions {
    /// Node to remove, or a Redis Cluster name to remove all its dead nodes without slots
    #[arg(value_name = "HOST:PORT|NAME")]
    subject: String,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

#[derive(Debug, Args)]
pub struct ReleaseOptions {
    /// Spare to release
    #[arg(value_name = "HOST:PORT")]
    spare: Address,
    #[command(flatten)]
    asking: ClusterOperationFlags,
}

/// Runs `cfgserver redis-cluster promote`, which makes a replica the primary of its shard. Returns
/// the exit code.
pub fn promote(options: &PromoteOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let replica = options.replica.to_string();
    let is_it = |row: &ClusterNodeRow| row.address == replica && row.is_primary;
    let work = ClusterOperation {
        args: ["PROMOTE", &replica].into_iter().chain(options.force.then_some("FORCE")).collect(),
        asking: &options.asking,
        // Ask only if writes would be lost: as with `cfgserver failover`, a switchover needs no confirmation.
        confirm: &|plan| {
            Ok(!plan.loses_writes || is_confirmed(options.asking.yes, "redis-cluster promote", "Promote it?")?)
        },
        is_done: &|status, _| status.instances.iter().any(is_it),
        done: format!("{replica} is the primary"),
    };
    run_command(nodes, work.run(operator, nodes))
}

/// Runs `cfgserver redis-cluster replace`, which replaces a Redis Cluster node with a spare.
/// Returns the exit code.
pub fn replace(options: &ReplaceOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let (old, by) = (options.old.to_string(), options.by.map(|by| by.to_string()));
    let by = by.iter().flat_map(|by| ["BY", by]);
    let work = ClusterOperation {
        args: ["REPLACE", &old].into_iter().chain(by).collect(),
        asking: &options.asking,
        confirm: &|_| is_confirmed(options.asking.yes, "redis-cluster replace", "Replace it?"),
        is_done: &|status, plan| {
            // Match by id, because the replacement may reuse the address.
            !status.instances.iter().any(|row| row.id == plan.node)
        },
        done: format!("{old} has been replaced"),
    };
    run_command(nodes, work.run(operator, nodes))
}

/// Runs `cfgserver redis-cluster takeover`, which recovers a Redis Cluster that lost most of its
/// primaries or whose addresses changed. Returns the exit code.
pub fn recover(options: &ClusterTakeoverOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let (name, at) = (&options.name, Vec::from_iter(options.at.iter().map(ToString::to_string)));
    let at = at.iter().flat_map(|at| ["AT", at]);
    let work = ClusterOperation {
        args: ["TAKEOVER", name].into_iter().chain(at).collect(),
        asking: &options.asking,
        confirm: &|plan| is_confirmed_by_name(&options.asking, "takeover", plan),
        is_done: &|status, _| status.redis_cluster.slots_served == u64::from(Slots::COUNT),
        done: "all slots are served".to_owned(),
    };
    run_command(nodes, work.run(operator, nodes))
}

/// Asks for the name of the Redis Cluster, before a step that loses data.
fn is_confirmed_by_name(asking: &ClusterOperationFlags, verb: &str, plan: &ClusterPlan) -> anyhow::Result<bool> {
    if !asking.yes && !stdin().is_terminal() {
        bail!(NeedsOption(format!("redis-cluster {verb} needs --yes")));
    }
    let question = "Type the name of the Redis Cluster to continue: ";
    Ok(asking.yes || confirm_with(question, |answer| answer == plan.name)?)
}

/// Runs `cfgserver redis-cluster abandon`, which serves the slots of a lost shard again. Returns the
/// exit code.
pub fn abandon(options: &AbandonOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let primary = options.primary.to_string();
    let work = ClusterOperation {
        args: vec!["ABANDON", &primary],
        asking: &options.asking,
        confirm: &|plan| is_confirmed_by_name(&options.asking, "abandon", plan),
        is_done: &|status, _| status.instances.iter().all(|row| row.address != primary || row.slots == 0),
        done: format!("the slots of {primary} are served again"),
    };
    run_command(nodes, work.run(operator, nodes))
}

/// Runs `cfgserver redis-cluster forget`, which removes dead nodes. Returns the exit code.
pub fn forget_node(options: &ForgetNodeOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let work = ClusterOperation {
        args: vec!["FORGET", &options.subject],
        asking: &options.asking,
        confirm: &|_| is_confirmed(options.asking.yes, "redis-cluster forget", "Continue?"),
        is_done: &|status, plan| status.instances.iter().all(|row| row.id != plan.node),
        done: "forgotten".to_owned(),
    };
    run_command(nodes, work.run(operator, nodes))
}

/// Runs `cfgserver redis-cluster release`, which gives up a spare. Returns the exit code.
pub fn release(options: &ReleaseOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let spare = options.spare.to_string();
    let work = ClusterOperation {
        args: vec!["RELEASE", &spare],
        asking: &ClusterOperationFlags { no_wait: true, ..options.asking },
        confirm: &|_| Ok(true),
        is_done: &|_, _| true,
        done: String::new(),
    };
    run_command(nodes, work.run(operator, nodes))
}

/// Runs `cfgserver redis-cluster close`, which closes slots left open by a migration or claimed by
/// two nodes. Returns the exit code.
pub fn close(options: &CloseOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let keep = options.keep.map(|keep| keep.to_string());
    let keep = keep.iter().flat_map(|keep| ["KEEP", keep]);
    let work = ClusterOperation {
        args: ["CLOSE", &options.name].into_iter().chain(keep).collect(),
        asking: &options.asking,
        confirm: &|_| is_confirmed(options.asking.yes, "redis-cluster close", "Close them?"),
        is_done: &has_moved_slots,
        done: "the slots are closed".to_owned(),
    };
    run_command(nodes, work.run(operator, nodes))
}

/// Runs `cfgserver redis-cluster reshard`, which moves slots to balance memory or load across
/// shards. Returns the exit code.
pub fn reshard(options: &ReshardOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let by = match options.by {
        ReshardMetric::Memory => "MEMORY",
        ReshardMetric::Load => "LOAD",
    };
    let rate = options.rate.map(|rate| rate.to_string());
    let methods = [options.atomic.then_some("ATOMIC"), options.key_by_key.then_some("KEY-BY-KEY")];
    let migration = rate.iter().flat_map(|rate| ["RATE", rate]).chain(methods.into_iter().flatten());
    let work = ClusterOperation {
        args: ["RESHARD", &options.name, "BY", by].into_iter().chain(migration).collect(),
        asking: &options.asking,
        confirm: &|_| is_confirmed(options.asking.yes, "redis-cluster reshard", "Move them?"),
        is_done: &has_moved_slots,
        done: "the slots have moved".to_owned(),
    };
    run_command(nodes, work.run(operator, nodes))
}

fn has_moved_slots(status: &RedisClusterStatus, _: &ClusterPlan) -> bool {
    status.redis_cluster.slot_change.is_none() && status.halted.is_empty()
}

/// Waits until a Redis Cluster has the number of shards and replicas given in the fleet file.
/// Returns the exit code.
pub(crate) async fn wait_for_shape(nodes: &ClusterClient, name: &str, json: bool) -> anyhow::Result<u8> {
    let work = ClusterOperation {
        args: Vec::new(),
        asking: &ClusterOperationFlags { json, ..ClusterOperationFlags::default() },
        confirm: &|_| Ok(true),
        is_done: &has_moved_slots,
        done: format!("redis cluster {name} has the requested shards and replicas"),
    };
    let plan = ClusterPlan { name: name.to_owned(), ..ClusterPlan::default() };
    work.wait(nodes, &plan).await
}

/// One operation on a Redis Cluster, from plan and confirmation to result.
struct ClusterOperation<'a> {
    /// Arguments that follow `CFG REDIS-CLUSTER`.
    args: Vec<&'a str>,
    asking: &'a ClusterOperationFlags,
    /// Asks the operator whether to proceed.
    confirm: &'a dyn Fn(&ClusterPlan) -> anyhow::Result<bool>,
    /// Whether the status shows the intended result. Needed because work also ends when it is
    /// cancelled or becomes impossible.
    is_done: &'a dyn Fn(&RedisClusterStatus, &ClusterPlan) -> bool,
    /// Message printed on success.
    done: String,
}

impl ClusterOperation<'_> {
    async fn run(&self, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
        let (words, json) = ([&["CFG", "REDIS-CLUSTER"], &self.args[..]].concat(), self.asking.json);
        let mut plan: ClusterPlan = send_change(operator, nodes, &[&words[..], &["CHECK"]].concat()).await?;
        plan.refused.extend(plan.on_hold.take_if(|_| !self.asking.check));
        plan.changes &= plan.refused.is_empty();
        say_document(json, &plan, || {
            plan.lines
                .iter()
                .chain(&on_hold_line(plan.on_hold.as_deref()))
                .map(|line| nodes.with_node_options(line) + "\n")
                .collect()
        })?;
        if !plan.refused.is_empty() {
            return Ok(report_refusal(nodes, &plan.refused.join("\n")));
        }
        if !plan.changes || self.asking.check {
            return Ok(if plan.changes { EXIT_PENDING } else { EXIT_OK });
        }
        if !(self.confirm)(&plan)? {
            return Ok(EXIT_FAILED);
        }
        let plan: ClusterPlan =
            send_change(operator, nodes, &[&words[..], &["REASON", &operator.reason]].concat()).await?;
        if self.asking.no_wait {
            return Ok(EXIT_OK);
        }
        self.wait(nodes, &plan).await
    }

    async fn wait(&self, nodes: &ClusterClient, plan: &ClusterPlan) -> anyhow::Result<u8> {
        let name = plan.name.as_str();
        let (clock, mut progress) = (Clock::start(), ProgressPrinter::default());
        let mut worked_at = clock.now();
        loop {
            let mut left = remaining_work_with_retry(nodes).await?;
            left.redis_clusters.retain(|row| row.name == name);
            if let Some(row) = left.redis_clusters.first() {
                if row.is_held() {
                    drop(progress);
                    row.waits.iter().for_each(|why| nodes.print_error(&format!("cfgserver: blocked: {why}")));
                    nodes.print_error(&format!(
                        "The operation continues in the background. To cancel it: cfgserver maintenance cancel {}",
                        shell::operand(name)
                    ));
                    return Ok(EXIT_PENDING);
                }
                worked_at = clock.now();
                if !self.asking.json {
                    progress.show(&left, &clock, nodes);
                }
            } else if let Ok(status) = nodes.query_document::<RedisClusterStatus>(&["CFG", "STATUS", name]).await? {
                progress.clear();
                if (self.is_done)(&status, plan) {
                    if !self.asking.json {
                        say(&format!("{}\n", self.done));
                    }
                    return Ok(EXIT_OK);
                }
                // Only slot migrations record why they halted. Report the reason if it alone fails the check.
                if (self.is_done)(&RedisClusterStatus { halted: String::new(), ..status.clone() }, plan) {
                    nodes.print_error(&format!("cfgserver: {}", status.halted));
                    return Ok(EXIT_FAILED);
                }
            }
            if clock.now().since(worked_at) >= RESULT_TIMEOUT_MS {
                nodes.print_error(&format!(
                    "cfgserver: the operation ended without the expected result: cfgserver status {}",
                    shell::operand(name)
                ));
                return Ok(EXIT_PENDING);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
