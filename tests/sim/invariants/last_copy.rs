//! No order destroys the last copy of an acknowledged write unless the loss is reported (`+lost-writes`). And no order sends an instance
//! with keys to copy a primary that is dead, or that came back with nothing.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_failover::planner::Order;
use cfgserver_model::{Address, EventKind, Group, GroupId, InstanceRef, RunId};

use super::exemptions::{Exemption, KNOWN_MS};
use super::replaced::Replaced;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Index, Overwritten, Server};

#[derive(Default)]
pub(super) struct LastCopy {
    /// The last order to follow that each instance has carried out.
    orders: BTreeMap<Index, Follow>,
    replaced: Replaced,
    /// When each group last reported a loss.
    reported_at: BTreeMap<GroupId, u64>,
    /// Processes whose loss was reported. Without a stream to count, a second report would say the same.
    reported: BTreeSet<RunId>,
    /// Processes that the nodes have promoted.
    promoted: BTreeSet<RunId>,
    /// When the first order to follow left that an instance has not carried out yet.
    sent_at: BTreeMap<Address, u64>,
    /// The first loss of each group that is not reported yet.
    unreported: BTreeMap<GroupId, String>,
}

#[derive(Clone, Copy)]
struct Follow {
    group: GroupId,
    sent_at: u64,
    /// The process that was the source then.
    source_started_at: u64,
}

impl Invariant for LastCopy {
    fn name(&self) -> &'static str {
        "the last copy is not overwritten"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        self.replaced.note(scene, fact);
        match fact {
            Fact::OrderSent { group, address, order: Order::ReplicaOf { .. }, applied, repeated: false, .. } => {
                self.sent_at.insert(*address, scene.now());
                let repaired = applied.group(*group).filter(|group| group.failover.is_none());
                return repaired.map_or(Ok(()), |group| check_source(scene, group, *address, &self.promoted));
            }
            Fact::OrderDone { group, server, order: Order::ReplicaOf { primary, .. }, .. } => {
                let sent_at = self.sent_at.get(&scene.fleet().servers[*server].address);
                let follow = Follow {
                    group: *group,
                    sent_at: sent_at.copied().unwrap_or(scene.now()),
                    source_started_at: scene.server_at(*primary).map_or(0, |source| source.started_at),
                };
                self.orders.insert(*server, follow);
            }
            Fact::OrderDone { server, order: Order::Promote, .. } => {
                _ = self.promoted.insert(scene.fleet().servers[*server].run_id())
            }
            // Instances that join or leave are judged by `discarded`.
            Fact::VisitDone { server, .. } => _ = self.orders.remove(server),
            Fact::Committed { events, .. } => {
                for event in events.iter() {
                    if let (Some(group), EventKind::LostWrites { instance: InstanceRef::Replica { address, .. }, .. }) =
                        (event.group, &event.kind)
                    {
                        self.reported_at.insert(group, scene.now());
                        self.reported.extend(scene.server_at(*address).map(Server::run_id));
                        self.unreported.remove(&group);
                    }
                }
            }
            Fact::Overwritten(overwritten) if overwritten.ordered => self.overwritten(scene, overwritten),
            _ => {}
        }
        Ok(())
    }

    fn at_the_end(&mut self, scene: &dyn Scene) -> Result<(), String> {
        // A group that an operator has removed gets no more reports.
        self.unreported.retain(|group, _| scene.state().group(*group).is_some());
        self.unreported.values().next().cloned().map_or(Ok(()), Err)
    }
}

impl LastCopy {
    fn overwritten(&mut self, scene: &dyn Scene, overwritten: &Overwritten) {
        let Some(order) = self.orders.get(&overwritten.who) else {
            return;
        };
        scene.judges(self.name());
        let servers = &scene.fleet().servers;
        let (who, source) = (&servers[overwritten.who], &servers[overwritten.source]);
        // The order was for a source that has restarted or loaded other data since, and may have had these writes.
        let is_replaced = self.replaced.overwritten_at(overwritten.source) > Some(order.sent_at);
        let is_ordered = !is_replaced
            && source.started_at == order.source_started_at
            && source.started_at + KNOWN_MS < order.sent_at;
        let Some(lost) = overwritten.last_copies.filter(|_| overwritten.had_keys) else {
            return;
        };
        scene.judges("a last copy is overwritten");
        let is_reported = self.reported_at.get(&order.group).is_some_and(|at| *at >= lost.first.min(order.sent_at));
        let is_reported = self.reported.remove(&who.run_id()) || is_reported;
        if !is_reported && !Exemption::Race.applies(scene, !is_ordered) {
            let (from, to) = (scene.now() - lost.first, scene.now() - lost.last);
            let loss = format!(
                "{} had the last copy of the writes from {from} to {to} ms before it copied {}, and no loss was reported",
                who.name, source.name
            );
            self.unreported.entry(order.group).or_insert(loss);
        }
    }
}

/// Checks that a repair does not send an instance with keys to a primary that is known to have none to offer.
fn check_source(scene: &dyn Scene, group: &Group, address: Address, promoted: &BTreeSet<RunId>) -> Result<(), String> {
    let fleet = scene.fleet();
    let Some((who, primary)) = fleet.at(address).zip(fleet.member(group, group.primary)) else {
        return Ok(());
    };
    let (server, source) = (&fleet.servers[who], &fleet.servers[primary]);
    let is_known = |since: u64| scene.now() - since > KNOWN_MS;
    if fleet.keys(who) == 0 || !is_known(server.started_at.max(fleet.changed_at(who))) {
        return Ok(());
    }
    if !source.running && is_known(source.stopped_at) {
        return Err(format!("{} is sent to copy {}, which is dead", server.name, source.name));
    }
    let was_promoted = source.was_in_sync || promoted.contains(&source.run_id());
    if source.running && is_known(source.started_at) && fleet.has_nothing(primary) && !was_promoted {
        return Err(format!("{} is sent to copy {}, which is back empty", server.name, source.name));
    }
    Ok(())
}
