//! Options of the subcommands that start or show planned work: `maintenance`, `drain`, `region`,
//! `redis-cluster` and `apply`.

use cfgserver_ctl::changes::{
    self, AbandonOptions, ChangesAction, ChangesOutput, CloseOptions, ClusterTakeoverOptions, DrainOptions,
    DrainedHosts, ForgetNodeOptions, MoveOptions, PromoteOptions, ReleaseOptions, ReplaceOptions, ReshardOptions,
    SwitchOptions, TakeoverOptions, parse_duration_arg,
};
use cfgserver_ctl::fleet_file::{self, ApplyOptions, PlanOptions};
use cfgserver_ctl::status::{self, StatusOptions, StatusView};
use cfgserver_io::complain;
use cfgserver_model::DurationMs;
use cfgserver_model::text::shell;
use clap::{Args, Subcommand};

use crate::nodes::{MutationArgs, NodesArgs, OperatorArgs, QueryArgs, invocation_with_nodes, nodes, operator};
use crate::{EXIT_OK, EnvVars, Invocation, UsageError};

pub(super) const HELP: &str = "\
Examples:
  cfgserver maintenance                   # show pending maintenance operations
  cfgserver maintenance --watch           # watch them until all have finished
  cfgserver maintenance orders            # show one group only
  cfgserver maintenance pause --for 2h    # start no further steps; failovers continue
  cfgserver maintenance resume            # also enables maintenance where it is disabled
  cfgserver maintenance resume orders     # retry a blocked group
  cfgserver maintenance cancel orders     # keep the group's current instances

To disable the automatic failover of a group instead: cfgserver group pause

Exit codes: 0 nothing pending, 2 operations pending, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub(super) struct ChangesArgs {
    /// pause, resume, cancel, or a group name [default: show pending operations]
    #[arg(value_name = "pause|resume|cancel|GROUP")]
    word: Option<String>,
    /// Group to resume or cancel
    #[arg(value_name = "GROUP")]
    group: Option<String>,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    nodes: NodesArgs,
    /// With pause: resume automatically after this time, such as 30m or 2h
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_arg)]
    pause_ms: Option<DurationMs>,
    /// Keep printing updates until all operations have finished
    #[arg(long, conflicts_with = "json")]
    watch: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// With pause, resume or cancel: only show what would be done
    #[arg(long, alias = "check")]
    dry_run: bool,
}

pub(super) fn read(line: ChangesArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let wanted = match line.word.as_deref() {
        Some("pause") if line.group.is_some() => {
            return Err(UsageError::misused(format!(
                "maintenance is paused for all groups or none: leave out the name. To disable the automatic failover of one group: \
                 cfgserver group pause {}",
                shell::operand(line.group.unwrap_or_default())
            )));
        }
        Some("pause") => ChangesAction::Pause(line.pause_ms),
        _ if line.pause_ms.is_some() => return Err(UsageError::misused("--for can only be used with pause")),
        Some("resume") => match line.group {
            Some(group) => ChangesAction::ResumeGroup(group),
            None => ChangesAction::Resume,
        },
        Some("cancel") => match line.group {
            Some(group) => ChangesAction::Cancel(group),
            None => return Err(UsageError::misused("cancel needs the name of a group")),
        },
        _ if line.group.is_some() => {
            return Err(UsageError::misused("only resume and cancel take a second argument"));
        }
        _ => ChangesAction::Show {
            group: line.word,
            printing: match (line.watch, line.json) {
                (true, _) => ChangesOutput::Watch,
                (_, true) => ChangesOutput::Json,
                _ => ChangesOutput::Once,
            },
        },
    };
    let (dry_run, json) = (line.dry_run, line.json);
    let then_watched = match &wanted {
        ChangesAction::Show { .. } => {
            for (option, is_given) in [("--dry-run", dry_run), ("--reason", line.operator.has_reason())] {
                if is_given {
                    complain!("cfgserver: {option} has no effect without pause, resume or cancel");
                }
            }
            None
        }
        _ if !line.watch => None,
        _ if dry_run => {
            complain!("cfgserver: --watch has no effect with --dry-run");
            None
        }
        ChangesAction::Pause(_) => {
            complain!("cfgserver: --watch has no effect with pause");
            None
        }
        ChangesAction::Resume => Some(None),
        ChangesAction::ResumeGroup(group) | ChangesAction::Cancel(group) => Some(Some(group.clone())),
    };
    let options = cfgserver_ctl::manage::ChangeOptions { dry_run, json };
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.nodes, variables)?;
    Ok(invocation_with_nodes(nodes, move |nodes| {
        let code = changes::run(&wanted, &options, &operator, nodes)?;
        let Some(group) = then_watched.filter(|_| code == EXIT_OK) else {
            return Ok(code);
        };
        let printing = ChangesOutput::Watch;
        changes::run(&ChangesAction::Show { group, printing }, &options, &operator, nodes)
    }))
}

#[derive(Debug, Args)]
pub(super) struct DrainArgs {
    #[command(flatten)]
    hosts: DrainedHosts,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    own: DrainOptions,
    #[command(flatten)]
    nodes: NodesArgs,
}

pub(super) fn read_drain(line: DrainArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.nodes, variables)?;
    Ok(invocation_with_nodes(nodes, move |nodes| changes::drain(&line.hosts, &line.own, &operator, nodes)))
}

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    plan: QueryArgs<PlanOptions>,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    own: ApplyOptions,
    /// Dry run: only show the plan, like cfgserver plan
    #[arg(long = "dry-run", alias = "check")]
    check: bool,
}

pub(super) fn read_apply(line: ApplyArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    if line.check {
        return line.plan.read(variables, fleet_file::plan);
    }
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.plan.nodes, variables)?;
    Ok(invocation_with_nodes(nodes, move |nodes| fleet_file::apply(&line.plan.own, &line.own, &operator, nodes)))
}

pub(super) const REGION_HELP: &str = "\
A region is a data centre: a named set of zones in the fleet file. One region has a group's primary, and the others have replicas.

  cfgserver region                                # show each region's replication lag and what it could take over
  cfgserver region switch nj --dry-run            # dry run: show what would move, and any blockers
  cfgserver region switch nj --pool sigma --yes   # a region switchover loses no writes
  cfgserver region home                           # move each pool back to its home region, if the fleet file sets one
  cfgserver region takeover nj                    # after losing a region: show the data loss and ask for confirmation

Exit codes: 0 done, 2 operations pending, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct RegionArgs {
    #[command(subcommand)]
    verb: Option<RegionSubcommand>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesArgs,
}

#[derive(Debug, Subcommand)]
enum RegionSubcommand {
    /// Move primaries to another region while both are healthy, without losing writes
    Switch(Box<MutationArgs<SwitchOptions>>),
    /// Move each pool's primaries to its home region, without losing writes
    Home(Box<MutationArgs<MoveOptions>>),
    /// Promote a region's replicas after another region is lost
    Takeover(Box<MutationArgs<TakeoverOptions>>),
}

pub(super) fn read_region(line: RegionArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    match line.verb {
        None => {
            let (nodes, _) = nodes(line.nodes, variables)?;
            let options = StatusOptions {
                about: Some(StatusView::Regions),
                full: true,
                json: line.json,
                ..StatusOptions::default()
            };
            Ok(invocation_with_nodes(nodes, move |nodes| status::run(&options, nodes)))
        }
        Some(RegionSubcommand::Switch(line)) => line.read(variables, changes::switch),
        Some(RegionSubcommand::Home(line)) => line.read(variables, changes::go_home),
        Some(RegionSubcommand::Takeover(line)) => line.read(variables, changes::take_over),
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum RedisClusterSubcommand {
    /// Promote a replica to primary of its shard; loses no writes unless the primary is down (--force)
    Promote(Box<MutationArgs<PromoteOptions>>),
    /// Replace a node with a spare
    Replace(Box<MutationArgs<ReplaceOptions>>),
    /// Recover a Redis Cluster that has lost most of its primaries, or whose nodes have new addresses
    Takeover(Box<MutationArgs<ClusterTakeoverOptions>>),
    /// Close slots left open by a migration or claimed by two nodes
    Close(Box<MutationArgs<CloseOptions>>),
    /// Migrate slots until the shards are balanced to within 10%
    Reshard(Box<MutationArgs<ReshardOptions>>),
    /// Discard the keys of a shard that has lost all its nodes, and serve its slots again
    Abandon(Box<MutationArgs<AbandonOptions>>),
    /// Remove a dead node, or all dead nodes without slots
    Forget(Box<MutationArgs<ForgetNodeOptions>>),
    /// Stop using a former node as a spare
    Release(Box<MutationArgs<ReleaseOptions>>),
}

pub(super) fn read_redis_cluster(verb: RedisClusterSubcommand, variables: EnvVars) -> Result<Invocation, UsageError> {
    match verb {
        RedisClusterSubcommand::Promote(line) => line.read(variables, changes::promote),
        RedisClusterSubcommand::Replace(line) => line.read(variables, changes::replace),
        RedisClusterSubcommand::Takeover(line) => line.read(variables, changes::recover),
        RedisClusterSubcommand::Close(line) => line.read(variables, changes::close),
        RedisClusterSubcommand::Reshard(line) => line.read(variables, changes::reshard),
        RedisClusterSubcommand::Abandon(line) => line.read(variables, changes::abandon),
        RedisClusterSubcommand::Forget(line) => line.read(variables, changes::forget_node),
        RedisClusterSubcommand::Release(line) => line.read(variables, changes::release),
    }
}
