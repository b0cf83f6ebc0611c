//! Options of the subcommands that start or show planned work: `changes`, `drain`, `region`,
//! `redis-cluster` and `apply`.

use cfgserver_model::DurationMs;
use clap::{Args, Subcommand};

use crate::nodes::{MutationArgs, NodesArgs, OperatorArgs, QueryArgs, invocation_with_nodes, nodes, operator};
use crate::tools::changes::{
    self, AbandonOptions, ChangesAction, ChangesOutput, CloseOptions, ClusterTakeoverOptions, DrainOptions,
    DrainedHosts, ForgetNodeOptions, MoveOptions, PromoteOptions, ReleaseOptions, ReplaceOptions, ReshardOptions,
    SwitchOptions, TakeoverOptions, parse_duration_arg,
};
use crate::tools::fleet_file::{self, ApplyOptions, PlanOptions};
use crate::tools::status::{self, StatusOptions, StatusView};
use crate::{EnvVars, Invocation, UsageError};

pub(super) const HELP: &str = "\
Examples:
  cfgserver changes                   # what is left to do
  cfgserver changes --watch           # the same, until nothing is left
  cfgserver changes orders-17         # of one group
  cfgserver changes pause --for 2h    # no further step; failovers go on
  cfgserver changes resume            # also needed once in a new cluster
  cfgserver changes resume orders-17  # try a held group again
  cfgserver changes cancel orders-17  # its present instances are the wanted ones

Exit codes: 0 nothing is left to do, 2 something is left, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub(super) struct ChangesArgs {
    /// pause, resume, cancel, or the name of a group [default: show what is left to do]
    #[arg(value_name = "pause|resume|cancel|GROUP")]
    word: Option<String>,
    /// With resume and cancel: the group
    #[arg(value_name = "GROUP")]
    group: Option<String>,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    nodes: NodesArgs,
    /// With pause: go on by itself after this time, such as 30m or 2h
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_arg)]
    pause_ms: Option<DurationMs>,
    /// Print it again whenever it changes, until nothing is left
    #[arg(long, conflicts_with = "json")]
    watch: bool,
    /// Print it as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn read(line: ChangesArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let wanted = match line.word.as_deref() {
        Some("pause") => ChangesAction::Pause(line.pause_ms),
        _ if line.pause_ms.is_some() => return Err(UsageError::misused("--for goes with pause")),
        Some("resume") => match line.group {
            Some(group) => ChangesAction::ResumeGroup(group),
            None => ChangesAction::Resume,
        },
        Some("cancel") => match line.group {
            Some(group) => ChangesAction::Cancel(group),
            None => return Err(UsageError::misused("cancel needs the name of a group")),
        },
        _ if line.group.is_some() => {
            return Err(UsageError::misused("a second word goes with resume and cancel"));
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
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.nodes, variables)?;
    Ok(invocation_with_nodes(nodes, move |nodes| {
        changes::run(&wanted, &operator, nodes)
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
    Ok(invocation_with_nodes(nodes, move |nodes| {
        changes::drain(&line.hosts, &line.own, &operator, nodes)
    }))
}

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    plan: QueryArgs<PlanOptions>,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    own: ApplyOptions,
}

pub(super) fn read_apply(line: ApplyArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.plan.nodes, variables)?;
    Ok(invocation_with_nodes(nodes, move |nodes| {
        fleet_file::apply(&line.plan.own, &line.own, &operator, nodes)
    }))
}

pub(super) const REGION_HELP: &str = "\
Regions are data centres, with names for their zones in the fleet file. One has the primaries of a group, the others have replicas.

  cfgserver region                                # how far behind each region is, and what it could take over
  cfgserver region switch nj --check              # what would move, and what speaks against it
  cfgserver region switch nj --pool sigma --yes   # a planned switch loses no write
  cfgserver region home                           # every pool with a home in the fleet file returns there
  cfgserver region takeover nj                    # after the loss of a region: shows what is lost, and asks

Exit codes: 0 done, 2 something is left to do, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct RegionArgs {
    #[command(subcommand)]
    verb: Option<RegionSubcommand>,
    /// Print it as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesArgs,
}

#[derive(Debug, Subcommand)]
enum RegionSubcommand {
    /// Move primaries to another region while both are well; no write is lost
    Switch(Box<MutationArgs<SwitchOptions>>),
    /// Move the primaries of each pool to its home region; no write is lost
    Home(Box<MutationArgs<MoveOptions>>),
    /// Promote the replicas of a region after the loss of another one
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
    /// Make a replica the primary of its shard; no write is lost, unless its primary is dead (--force)
    Promote(Box<MutationArgs<PromoteOptions>>),
    /// Let a spare take the place of a node
    Replace(Box<MutationArgs<ReplaceOptions>>),
    /// Bring a Redis Cluster back that has lost most of its primaries, or whose nodes have new addresses
    Takeover(Box<MutationArgs<ClusterTakeoverOptions>>),
    /// Close slots that a migration has left open, or that two nodes claim
    Close(Box<MutationArgs<CloseOptions>>),
    /// Move slots until no shard has 10 % more than the others
    Reshard(Box<MutationArgs<ReshardOptions>>),
    /// Give up the keys of a shard that has lost all its nodes, and serve its slots again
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
