//! A session with one node: one connection for requests and one for events.
//!
//! A subscribed RESP2 connection accepts no other requests. Both connections must reach the same
//! node: a lookup on a lagging node could miss the change that an event announced.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_client::ask::request;
use cfgserver_client::replies::ReplyError;
use cfgserver_model::{Instant, Revision};

use crate::NeededGroups;
use crate::follow::pools::{ProxyLocation, query_owners, query_pool};
use crate::follow::replies::{
    COORDINATED_CHANNEL, NodeInfo, POOL_CHANNELS, PRIMARY_CHANNELS, READ_CHANNELS, REPLICA_CHANNELS, SWITCH_CHANNEL,
    SubscriptionMessage, read_flagged, read_group, read_healthy_replicas, read_members, read_message, read_unreadable,
};
use crate::follow::{CandidateNode, Connection, Connector, GroupTracker, HANDSHAKE_TIMEOUT, OpenSwitch, in_contact};

/// Interval at which both connections are checked.
const TICK_MS: u64 = 500;
/// The agent leaves a node that does not respond for this long. Shorter than a failover takes: the
/// node may have failed together with a primary, in which case another node has the new address.
const NODE_TIMEOUT_MS: u64 = 1_500;
const NODE_TIMEOUT: Duration = Duration::from_millis(NODE_TIMEOUT_MS);
/// Maximum number of groups looked up in one pipeline. Bounds the memory used by the replies.
const GROUPS_AT_ONCE: usize = 64;
/// Ticks between searches for a node in contact with a leader, while the current node is not.
const COMPARE_TICKS: u64 = 4;

/// The connections to the tracked node, and the lookups pending on it.
pub(super) struct Session<'f> {
    follower: &'f mut GroupTracker,
    index: usize,
    requests: Connection,
    subscription: Connection,
    /// Groups to look up.
    due: BTreeSet<String>,
    /// Pools whose topology must be queried.
    due_pools: BTreeSet<String>,
    /// Whether the owning groups of the servers' instances must be queried.
    is_owner_due: bool,
    /// Id of the node's cluster.
    cluster: String,
    home: ProxyLocation,
    needed: NeededGroups,
    /// When the oldest unanswered PING was sent on the subscription.
    unanswered_ping: Option<Instant>,
    /// When all groups are looked up again.
    refresh: Instant,
    tick: Instant,
    ticks: u64,
    /// The revision at the last tick.
    revision: Option<Revision>,
}

impl<'f> Session<'f> {
    /// Tracks the node until it fails. Returns `Ok` with a better node if this one loses contact
    /// with its leader while another has contact.
    pub(super) async fn run(follower: &'f mut GroupTracker, candidate: CandidateNode) -> Result<CandidateNode, String> {
        let mut session = Self::start(follower, candidate).await?;
        loop {
            if let Some(better) = session.step().await? {
                return Ok(better);
            }
        }
    }

    async fn start(follower: &'f mut GroupTracker, candidate: CandidateNode) -> Result<Self, String> {
        let CandidateNode { index, connection, info } = candidate;
        let subscription = subscribe(&follower.connector, &connection, &info, follower.needs_replicas).await?;
        let home = follower.connector.location(&connection).await?;
        let node = follower.nodes[index].to_string();
        let connected = follower.recorder.connected(&node, &info.cluster, in_contact(&info));
        connected.map_err(|foreign| foreign.to_string())?;
        let needed = follower.needed.borrow_and_update().clone();
        let now = follower.clock.now();
        Ok(Self {
            index,
            requests: connection,
            subscription,
            due: needed.groups.clone(),
            due_pools: needed.pools.clone(),
            is_owner_due: true,
            cluster: info.cluster,
            home,
            needed,
            unanswered_ping: None,
            refresh: now.plus(follower.refresh_ms),
            tick: now.plus(TICK_MS),
            ticks: 0,
            revision: info.revision,
            follower,
        })
    }

    /// Looks up the groups that are due, then waits for the next event. Returns a better node if there is one.
    async fn step(&mut self) -> Result<Option<CandidateNode>, String> {
        self.look_up_due().await?;
        let clock = self.follower.clock;
        // A flood of events must not delay the tick.
        if clock.now() >= self.tick.plus(TICK_MS / 2) {
            return self.on_tick().await;
        }
        tokio::select! {
            biased;
            frame = self.subscription.next() => {
                self.unanswered_ping = None;
                self.take(read_message(&frame?).map_err(|fault| fault.to_string())?);
            }
            Ok(()) = self.follower.needed.changed() => {
                self.needed = self.follower.needed.borrow_and_update().clone();
                self.follower.recorder.retain(&self.needed);
                self.look_up_all();
            }
            () = clock.sleep_until(self.tick) => {
                let is_late = |pinged: Instant| clock.now().since(pinged) >= NODE_TIMEOUT_MS;
                if self.unanswered_ping.is_some_and(is_late) {
                    return Err(format!("no message on the subscription for {NODE_TIMEOUT_MS} ms"));
                }
                return self.on_tick().await;
            }
        }
        Ok(None)
    }

    /// Handles a Pub/Sub message, ignoring groups and pools that the output does not need.
    fn take(&mut self, message: SubscriptionMessage) {
        match message {
            SubscriptionMessage::GroupEvent(group) if self.needed.groups.contains(&group) => _ = self.due.insert(group),
            SubscriptionMessage::SwitchBegins(group, kind) if self.needed.groups.contains(&group) => {
                let began_at = self.follower.clock.now();
                let begun = OpenSwitch { kind, began_at };
                let switching = &self.follower.board.open_switches;
                switching.send_modify(|switching| _ = switching.insert(group, begun));
            }
            SubscriptionMessage::PoolEvent(pool) => {
                let known = &self.follower.recorder.saved.table.pools;
                let is_it = |name: &&String| {
                    **name == pool || known.get(*name).is_some_and(|known| known.effective_pool() == pool)
                };
                self.due_pools.extend(self.needed.pools.iter().filter(is_it).cloned());
            }
            _ => {}
        }
    }

    /// Schedules a lookup of everything that the output needs.
    fn look_up_all(&mut self) {
        self.due = self.needed.groups.clone();
        self.due_pools = self.needed.pools.clone();
        self.is_owner_due = true;
    }

    /// Checks both connections, and looks for a better node when this one has no leader.
    async fn on_tick(&mut self) -> Result<Option<CandidateNode>, String> {
        let now = self.follower.clock.now();
        self.tick = now.plus(TICK_MS);
        self.ticks += 1;
        self.unanswered_ping.get_or_insert(now);
        let ping = [request(&["PING"])];
        let sent = tokio::time::timeout(NODE_TIMEOUT, self.subscription.send(&ping)).await;
        sent.map_err(|_| "cannot send PING on the subscription".to_owned())??;
        let info = self.requests.node_info(NODE_TIMEOUT).await?;
        self.check(&info)?;
        self.follower.recorder.replied(in_contact(&info));
        if self.follower.needs_nodes && in_contact(&info) {
            self.follower.recorder.saved.table.nodes.clone_from(&info.nodes);
        }
        if now >= self.refresh {
            self.refresh = now.plus(self.follower.refresh_ms);
            self.look_up_all();
        }
        if self.follower.has_read_pools {
            // Poll the groups: no event announces that a replica is shedding its reads or is back in sync.
            let has_changed = std::mem::replace(&mut self.revision, info.revision) != info.revision;
            let routes = &self.follower.recorder.saved.table.routes;
            let is_due =
                |group: &&String| has_changed || routes.get(*group).is_some_and(|route| route.replicas.is_empty());
            self.due.extend(self.needed.groups.iter().filter(is_due).cloned());
        }
        self.due.extend(self.follower.recorder.ignored());
        // Retry saving the state, in case an earlier save failed.
        self.follower.recorder.commit();
        if in_contact(&info) || !self.ticks.is_multiple_of(COMPARE_TICKS) {
            return Ok(None);
        }
        let other = self.follower.choose(Some(self.index)).await;
        Ok(other.filter(|other| in_contact(&other.info)))
    }

    /// Checks that the node is still ready and still belongs to the expected cluster.
    fn check(&self, info: &NodeInfo) -> Result<(), String> {
        if !info.ready {
            return Err("the node is no longer ready".to_owned());
        }
        let checked = self.follower.recorder.saved.table.check_cluster(&info.cluster);
        checked.map_err(|foreign| foreign.to_string())
    }

    async fn look_up_due(&mut self) -> Result<(), String> {
        if std::mem::take(&mut self.is_owner_due) {
            let instances = self.needed.instances();
            if let Some(owners) = query_owners(&mut self.requests, &instances, NODE_TIMEOUT).await? {
                self.due.extend(owners.values().flatten().cloned());
                self.follower.recorder.saved.table.owners = owners;
            }
        }
        let asks_for_pools = !self.due_pools.is_empty();
        self.query_due_pools().await?;
        if self.due.is_empty() && !self.needed.groups.is_empty() {
            if asks_for_pools {
                self.follower.recorder.commit();
            }
            return Ok(());
        }
        let all = self.due.len() >= self.needed.groups.len();
        let mut looked_up = BTreeSet::new();
        while !self.due.is_empty() {
            let due = std::mem::take(&mut self.due);
            for groups in Vec::from_iter(due.iter().cloned()).chunks(GROUPS_AT_ONCE) {
                self.look_up(groups).await?;
            }
            // Refresh the topology first: after a split, the new primary serves only some of the old ring's keys.
            self.due_pools = self.follower.recorder.saved.table.pools_behind_cutover(&due);
            self.query_due_pools().await?;
            looked_up.extend(due);
        }
        self.follower.recorder.commit();
        // Close the switches after the commit, so that the delivery task never sees one end without its new address.
        self.follower.board.open_switches.send_if_modified(|switching| {
            let before = switching.len();
            switching.retain(|group, _| !looked_up.contains(group));
            switching.len() != before
        });
        if all {
            self.follower.recorder.complete();
        }
        Ok(())
    }

    /// Queries the topology of the pools that are due. Groups whose primary has moved since their
    /// last lookup become due as well, so that a topology is never published with addresses older
    /// than its own.
    async fn query_due_pools(&mut self) -> Result<(), String> {
        let due: Vec<String> = std::mem::take(&mut self.due_pools).into_iter().collect();
        for pool in due {
            let known = self.follower.recorder.saved.table.pools.get(&pool);
            let reply = query_pool(
                &mut self.requests,
                (&self.cluster, &pool),
                known.map(AsRef::as_ref),
                &self.home,
                NODE_TIMEOUT,
            )
            .await?;
            let moved = self.follower.recorder.pool_replied(&pool, reply);
            let needed = moved.into_iter().filter(|group| self.needed.groups.contains(group));
            self.due.extend(needed);
        }
        Ok(())
    }

    async fn look_up(&mut self, groups: &[String]) -> Result<(), String> {
        let needs_members = |group: &String| self.needed.members.contains(group);
        let needs_replicas = |group: &String| self.follower.needs_replicas || needs_members(group);
        let requests_for = |group: &String| {
            let replicas = needs_replicas(group).then(|| request(&["SENTINEL", "REPLICAS", group]));
            std::iter::once(request(&["SENTINEL", "MASTER", group])).chain(replicas)
        };
        let requests: Vec<Vec<Bytes>> = groups.iter().flat_map(requests_for).collect();
        let mut replies = self.requests.call(&requests, NODE_TIMEOUT).await?.into_iter();
        for group in groups {
            let primary = replies.next().ok_or("a reply is missing")?;
            let replicas = if needs_replicas(group) { replies.next() } else { None };
            let found = read_group(group, &primary).map_err(|fault| fault.to_string())?;
            let Some(mut route) = found else {
                let servers = self.needed.servers.get(group);
                let recorder = &mut self.follower.recorder;
                if !servers.is_some_and(|servers| recorder.saved.table.has_owner(servers)) {
                    recorder.group_missing(group);
                }
                continue;
            };
            if let Some(replicas) = replicas {
                let healthy = read_healthy_replicas(route.primary, &replicas).map_err(|fault| fault.to_string())?;
                if self.follower.needs_replicas {
                    route.replicas = healthy;
                }
                let table = &mut self.follower.recorder.saved.table;
                for (found, groups) in [
                    (read_flagged(&replicas, "sheds-reads"), &mut table.shedding),
                    (read_flagged(&replicas, "remote"), &mut table.remote),
                    (read_unreadable(&replicas), &mut table.unreadable),
                ] {
                    match found {
                        found if found.is_empty() || !self.follower.has_read_pools => groups.remove(group),
                        found => groups.insert(group.clone(), found),
                    };
                }
                if needs_members(group) {
                    let members = read_members(route.primary, &replicas);
                    self.follower.recorder.saved.table.members.insert(group.clone(), members);
                }
            }
            self.follower.recorder.group_found(group, route);
        }
        Ok(())
    }
}

/// Subscribes to channels. Returns the node's error if it denies them.
async fn add_channels(subscription: &mut Connection, channels: &[&str]) -> Result<Option<ReplyError>, String> {
    let words: Vec<&str> = std::iter::once("SUBSCRIBE").chain(channels.iter().copied()).collect();
    subscription.send(&[request(&words)]).await?;
    let mut confirmed = 0;
    while confirmed < channels.len() {
        match read_message(&subscription.next().await?) {
            Ok(SubscriptionMessage::Subscribed) => confirmed += 1,
            // An event between two confirmations can be skipped: everything is looked up afterwards.
            Ok(_) => {}
            Err(refusal @ (ReplyError::Refused(_) | ReplyError::NotReady(_))) => return Ok(Some(refusal)),
            Err(fault) => return Err(fault.to_string()),
        }
    }
    Ok(None)
}

/// Opens a second connection to the same node, and subscribes to the channels.
async fn subscribe(
    connector: &Connector,
    requests: &Connection,
    info: &NodeInfo,
    needs_replicas: bool,
) -> Result<Connection, String> {
    let mut channels = PRIMARY_CHANNELS.to_vec();
    if needs_replicas {
        channels.extend(REPLICA_CHANNELS);
    }
    let mut subscription = connector.open(&requests.peer()?.to_string(), HANDSHAKE_TIMEOUT).await?;
    let second = subscription.node_info(HANDSHAKE_TIMEOUT).await?;
    if (second.id, &second.cluster) != (info.id, &info.cluster) {
        return Err("the address points to more than one node".to_owned());
    }
    let subscribing = async {
        if let Some(refusal) = add_channels(&mut subscription, &channels).await? {
            return Err(refusal.to_string());
        }
        // Subscribe to these optional channels separately, because the user's ACL may deny some of them.
        // Pools are also polled, so they do not depend on events.
        add_channels(&mut subscription, &[SWITCH_CHANNEL]).await?;
        add_channels(&mut subscription, &[COORDINATED_CHANNEL]).await?;
        add_channels(&mut subscription, POOL_CHANNELS).await?;
        if needs_replicas {
            add_channels(&mut subscription, READ_CHANNELS).await?;
        }
        Ok(())
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, subscribing).await {
        Ok(Ok(())) => Ok(subscription),
        Ok(Err(fault)) => Err(fault),
        Err(_) => Err(format!("could not subscribe within {} ms", HANDSHAKE_TIMEOUT.as_millis())),
    }
}
