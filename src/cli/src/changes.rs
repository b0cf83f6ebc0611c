//! Options of the subcommands that start or show planned work: `changes`, `drain`, `region`,
//! `redis-cluster` and `apply`.

use cfgserver_model::Age;
use clap::{Args, Subcommand};

use crate::nodes::{Asking, Changing, NodesLine, OperatorLine, ask, nodes, operator};
use crate::tools::changes::{
    self, ChangesWanted, CloseOptions, DrainOptions, DrainedHosts, MoveOptions, Printing, PromoteOptions,
    RecoverOptions, ReplaceOptions, ReshardOptions, SwitchOptions, TakeoverOptions, time,
};
use crate::tools::fleet_file::{self, ApplyOptions, PlanOptions};
use crate::tools::status::{self, About, StatusOptions};
use crate::{Invocation, UsageError, Variables};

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
pub(super) struct ChangesLine {
    /// pause, resume, cancel, or the name of a group [default: show what is left to do]
    #[arg(value_name = "pause|resume|cancel|GROUP")]
    word: Option<String>,
    /// With resume and cancel: the group
    #[arg(value_name = "GROUP")]
    group: Option<String>,
    #[command(flatten)]
    operator: OperatorLine,
    #[command(flatten)]
    nodes: NodesLine,
    /// With pause: go on by itself after this time, such as 30m or 2h
    #[arg(long = "for", value_name = "TIME", value_parser = time)]
    pause_ms: Option<Age>,
    /// Print it again whenever it changes, until nothing is left
    #[arg(long, conflicts_with = "json")]
    watch: bool,
    /// Print it as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn read(line: ChangesLine, variables: Variables) -> Result<Invocation, UsageError> {
    let wanted = match line.word.as_deref() {
        Some("pause") => ChangesWanted::Paused(line.pause_ms),
        _ if line.pause_ms.is_some() => return Err(UsageError::misused("--for goes with pause")),
        Some("resume") => match line.group {
            Some(group) => ChangesWanted::GroupResumed(group),
            None => ChangesWanted::Resumed,
        },
        Some("cancel") => match line.group {
            Some(group) => ChangesWanted::Cancelled(group),
            None => return Err(UsageError::misused("cancel needs the name of a group")),
        },
        _ if line.group.is_some() => {
            return Err(UsageError::misused("a second word goes with resume and cancel"));
        }
        _ => ChangesWanted::Shown {
            group: line.word,
            printing: match (line.watch, line.json) {
                (true, _) => Printing::Watch,
                (_, true) => Printing::Json,
                _ => Printing::Once,
            },
        },
    };
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.nodes, variables)?;
    Ok(ask(nodes, move |nodes| changes::run(&wanted, &operator, nodes)))
}

#[derive(Debug, Args)]
pub(super) struct DrainLine {
    #[command(flatten)]
    hosts: DrainedHosts,
    #[command(flatten)]
    operator: OperatorLine,
    #[command(flatten)]
    own: DrainOptions,
    #[command(flatten)]
    nodes: NodesLine,
}

pub(super) fn read_drain(line: DrainLine, variables: Variables) -> Result<Invocation, UsageError> {
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.nodes, variables)?;
    Ok(ask(nodes, move |nodes| {
        changes::drain(&line.hosts, &line.own, &operator, nodes)
    }))
}

#[derive(Debug, Args)]
pub(super) struct ApplyLine {
    #[command(flatten)]
    plan: Asking<PlanOptions>,
    #[command(flatten)]
    operator: OperatorLine,
    #[command(flatten)]
    own: ApplyOptions,
}

pub(super) fn read_apply(line: ApplyLine, variables: Variables) -> Result<Invocation, UsageError> {
    let operator = operator(line.operator, &variables);
    let (nodes, _) = nodes(line.plan.nodes, variables)?;
    Ok(ask(nodes, move |nodes| {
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
pub(super) struct RegionLine {
    #[command(subcommand)]
    verb: Option<RegionVerb>,
    /// Print it as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    nodes: NodesLine,
}

#[derive(Debug, Subcommand)]
enum RegionVerb {
    /// Move primaries to another region while both are well; no write is lost
    Switch(Box<Changing<SwitchOptions>>),
    /// Move the primaries of each pool to its home region; no write is lost
    Home(Box<Changing<MoveOptions>>),
    /// Promote the replicas of a region after the loss of another one
    Takeover(Box<Changing<TakeoverOptions>>),
}

pub(super) fn read_region(line: RegionLine, variables: Variables) -> Result<Invocation, UsageError> {
    match line.verb {
        None => {
            let (nodes, _) = nodes(line.nodes, variables)?;
            let options = StatusOptions {
                about: Some(About::Regions),
                full: true,
                json: line.json,
            };
            Ok(ask(nodes, move |nodes| status::run(&options, nodes)))
        }
        Some(RegionVerb::Switch(line)) => line.read(variables, changes::switch),
        Some(RegionVerb::Home(line)) => line.read(variables, changes::go_home),
        Some(RegionVerb::Takeover(line)) => line.read(variables, changes::take_over),
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum RedisClusterVerb {
    /// Make a replica the primary of its shard; no write is lost
    Promote(Box<Changing<PromoteOptions>>),
    /// Let a spare take the place of a node
    Replace(Box<Changing<ReplaceOptions>>),
    /// Bring a Redis Cluster back that has lost most of its primaries, or whose nodes have new addresses
    Takeover(Box<Changing<RecoverOptions>>),
    /// Close slots that a migration has left open, or that two nodes claim
    Close(Box<Changing<CloseOptions>>),
    /// Move slots until no shard has 10 % more than the others
    Reshard(Box<Changing<ReshardOptions>>),
}

pub(super) fn read_redis_cluster(verb: RedisClusterVerb, variables: Variables) -> Result<Invocation, UsageError> {
    match verb {
        RedisClusterVerb::Promote(line) => line.read(variables, changes::promote),
        RedisClusterVerb::Replace(line) => line.read(variables, changes::replace),
        RedisClusterVerb::Takeover(line) => line.read(variables, changes::recover),
        RedisClusterVerb::Close(line) => line.read(variables, changes::close),
        RedisClusterVerb::Reshard(line) => line.read(variables, changes::reshard),
    }
}
