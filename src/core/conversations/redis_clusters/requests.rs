//! What operators ask of the leader about Redis Clusters. Each request asks the nodes anew: the last picture may be seconds old.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tracing::info;

use super::questions::{Questions, resolve_seeds};
use super::watch::scene;
use crate::core::api::{WriteError, WriteReply};
use crate::core::conversations::checked_change::{Applied, CheckedChange};
use crate::core::conversations::{LeaderContext, all, visits, within};
use crate::core::fleet::{FleetRequest, SeenSeeds, seeds_to_ask};
use crate::core::model::{
    Address, By, ClusterPicture, ClusterWork, GroupConfig, InstanceLogin, KnownNode, NodeAnswers, RedisCluster,
    RedisClusterConfig, RedisClusterName,
};
use crate::core::redis_clusters::{ClusterAction, ClusterRequest, ClusterSightings, check_request, known_nodes};
use crate::core::settings;
use crate::core::state::{Command, RedisClusterChange, Rejection, State};

/// Longest time for which `SENTINEL MONITOR` asks the instance.
const MONITOR_LIMIT: Duration = Duration::from_millis(500);

/// Carries out `CFG REDIS-CLUSTER`.
pub(in crate::core::conversations) async fn request(
    context: &dyn LeaderContext,
    request: &ClusterRequest,
    by: By,
) -> Result<WriteReply, WriteError> {
    let name = &request.name;
    let mut checked = CheckedChange::new(context, by, "the Redis Cluster");
    loop {
        let (_, state) = checked.next_check()?;
        let cluster = state.redis_cluster(name.as_str());
        let cluster = cluster.ok_or_else(|| WriteError::Refused(format!("there is no Redis Cluster {name}")))?;
        // The addresses that the request names are asked like spares.
        let mut wider = RedisCluster::clone(cluster);
        match &request.action {
            ClusterAction::Promote(_) => {}
            ClusterAction::Replace { by, .. } => wider.work.freed.extend(by),
            ClusterAction::Takeover { at } => wider.work.freed.extend(at),
        }
        let picture = fresh_picture(context, &state, &wider).await;
        let (plan, work) = {
            let (scene, known) = (scene(context, &state, cluster, &picture), context.redis_clusters());
            check_request(&scene, &request.action, (context.node(), &known.witnesses))
        };
        if !request.check && !plan.refused.is_empty() {
            let reasons = plan.refused.join("; ");
            return Err(WriteError::RefusedWithCode(format!("CANNOTCHANGE {reasons}")));
        }
        if request.check || !plan.changes {
            return WriteReply::document(&plan);
        }
        let change = RedisClusterChange::Work {
            on: cluster.version,
            work: Box::new(work),
        };
        let name = name.clone();
        if let Some(Applied { revision, .. }) = checked.propose(Command::RedisCluster { name, change }).await? {
            let (action, reason) = (&request.action, &request.reason);
            info!(target: "cfgserver::control", revision, redis_cluster = plan.name, ?action, reason, "work begins");
            return WriteReply::document(&plan);
        }
    }
}

async fn fresh_picture(context: &dyn LeaderContext, state: &State, cluster: &RedisCluster) -> ClusterPicture {
    let sightings = context.redis_clusters().sightings(&cluster.name);
    let mut questions = Questions::new(state.config_of(&cluster.config), sightings);
    questions.look(context, cluster).await
}

/// The pictures of these Redis Clusters as they are now.
pub(in crate::core::conversations) async fn fresh_pictures<'a>(
    context: &dyn LeaderContext,
    state: &'a State,
    clusters: Vec<&'a Arc<RedisCluster>>,
) -> BTreeMap<RedisClusterName, Arc<ClusterPicture>> {
    let asked = clusters.into_iter().map(|cluster| async move {
        let picture = fresh_picture(context, state, cluster).await;
        (cluster.name.clone(), Arc::new(picture))
    });
    all(asked).await
}

/// What the seeds of a fleet file answer, and the Redis Clusters that they lead to.
pub(in crate::core::conversations) async fn ask_seeds(
    context: &dyn LeaderContext,
    state: &State,
    request: &FleetRequest,
) -> BTreeMap<RedisClusterName, SeenSeeds> {
    let asked = seeds_to_ask(state, request).into_iter();
    let asked = asked
        .map(|(name, wanted, config)| async move { (name.clone(), ask_seeds_of(context, name, wanted, config).await) });
    all(asked).await
}

async fn ask_seeds_of(
    context: &dyn LeaderContext,
    name: &RedisClusterName,
    wanted: RedisClusterConfig,
    config: GroupConfig,
) -> SeenSeeds {
    let resolved = resolve_seeds(context, &wanted.seeds).await;
    let addresses: BTreeSet<Address> = resolved.values().flatten().flatten().copied().collect();
    let mut questions = Questions::new(config, ClusterSightings::default());
    questions.ask(context, &addresses).await;
    let answers = |addresses: Vec<Address>| {
        let mut results = addresses
            .iter()
            .filter_map(|address| Some((*address, questions.sightings.at(*address)?)));
        let answering = results
            .clone()
            .find_map(|(address, result)| Some((address, result.clone().ok()?)));
        let fault = results.find_map(|(_, result)| Some(result.as_ref().err()?.why().to_string()));
        answering.ok_or_else(|| fault.unwrap_or_else(|| "has no address".to_owned()))
    };
    let seeds = resolved.into_iter().map(|(seed, addresses)| {
        let addresses = addresses.map_err(|why| format!("cannot be resolved: {why}"));
        (seed, addresses.and_then(answers))
    });
    let seeds: BTreeMap<String, Result<_, String>> = seeds.collect();
    // The first seed that knows any slots stands for all: the plan refuses those that are of another Redis Cluster.
    let mut answering = wanted.seeds.iter().filter_map(|seed| seeds.get(seed)?.as_ref().ok());
    let first = answering.find(|(_, answers)| answers.view.knows_slots());
    let known = |(address, answers): &(Address, Arc<NodeAnswers>)| {
        let node = KnownNode {
            address: *address,
            shard: None,
            is_primary: false,
            run_id: None,
        };
        (answers.view.id.clone(), node)
    };
    let mut cluster = RedisCluster {
        name: name.clone(),
        version: 0,
        changed: 0,
        nodes: first.map(known).into_iter().collect(),
        config: wanted,
        work: ClusterWork::default(),
    };
    let picture = questions.look(context, &cluster).await;
    cluster.nodes = known_nodes(&cluster, &picture);
    SeenSeeds {
        seeds,
        cluster,
        picture,
    }
}

/// Refuses to make a group of a node of a Redis Cluster. An instance that does not answer in time is accepted.
pub async fn check_monitor(context: &dyn LeaderContext, command: &Command) -> Result<(), WriteError> {
    let (Command::Monitor {
        name,
        primary,
        settings,
        ..
    }
    | Command::Configure {
        name,
        primary,
        settings,
        ..
    }) = command
    else {
        return Ok(());
    };
    let state = context.state();
    if state.group_named(name.as_str()).is_some() || state.group_at(*primary).is_some() {
        return Ok(());
    }
    let defaults = state.defaults().map(|defaults| defaults.settings.as_slice());
    let levels = defaults.into_iter().chain([settings.as_slice()]);
    let login = InstanceLogin::new(*primary, &settings::inherited(&GroupConfig::default(), levels));
    match within(context, MONITOR_LIMIT, visits::look(context, login)).await {
        Some(Ok(facts)) if facts.cluster_enabled => {
            Err(WriteError::Refused(Rejection::ClusterNode(*primary).to_string()))
        }
        _ => Ok(()),
    }
}
