//! A write that `WAIT` has confirmed survives every failover that no operator has told to accept old data.
//!
//! The ledger is the clients'. A write leaves it only when no instance has it any more, or when the primary itself comes back without it
//! and goes on: that is the race of a restart, which no failover has caused.

use cfgserver_failover::planner::Order;
use cfgserver_model::{AutoFailover, NodeId, RunId};
use cfgserver_state::Command;

use super::exemptions::Exemption;
use super::one_writer::{Succession, the_group};
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::{Index, Position};

/// The longest time limit with which the simulated operators turn automatic failover off.
const OFF_MS: u64 = 20_000;

#[derive(Default)]
pub(super) struct Confirmed {
    succession: Succession,
    /// The confirmed writes, with when each was confirmed.
    writes: Vec<(Position, u64)>,
    /// The writes that a restarted primary lacked when it went on, with a write or a replica. Whichever history wins, confirmed writes are lost.
    contested: Vec<Position>,
    /// The leader and the primary's process, and whether that had no keys when the leader first read it.
    first_read: Option<((NodeId, RunId), bool)>,
    /// Until when automatic failover may have been off. Whatever the primary has then is taken for the operator's choice.
    off_until: u64,
}

impl Confirmed {
    fn require_all(&self, scene: &dyn Scene, primary: Index) -> Result<(), String> {
        let fleet = scene.fleet();
        // An instance that is still joining is no copy that the group could use.
        let state = scene.state();
        let is_joining = |who: Index| {
            let mut memberships = state.memberships();
            memberships.any(|(_, known)| known.joining.contains_key(&fleet.servers[who].address))
        };
        let exists =
            |write: Position| (0..fleet.servers.len()).any(|who| fleet.has_write(who, write) && !is_joining(who));
        let mut lost = self
            .writes
            .iter()
            .filter(|(write, _)| !fleet.has_write(primary, *write) && exists(*write));
        let Some((write, at)) = lost.next() else {
            return Ok(());
        };
        let is_contested = self.contested.iter().any(|write| fleet.has_write(primary, *write));
        // Without a position in INFO, a master that has loaded an emptied data set looks like one that has lost its data.
        let seems_lost = |who: Index| {
            let server = &fleet.servers[who];
            server.is_primary()
                && server.starts > 1
                && !server.was_in_sync
                && !server.shows_origin()
                && fleet.keys(who) == 0
        };
        let is_hidden = (0..fleet.servers.len()).all(|who| !fleet.has_write(who, *write) || seems_lost(who));
        if Exemption::Race.applies(scene, is_contested || is_hidden) {
            return Ok(());
        }
        let (name, ago) = (&fleet.servers[primary].name, scene.now() - at);
        Err(format!(
            "{name} lacks {write:?}, which was confirmed {ago} ms ago, and {} more",
            lost.count()
        ))
    }

    /// A primary that came back empty has had no replica yet, and a node orders one that has confirmed writes to attach.
    fn forbid_erasing(&self, scene: &dyn Scene, node: NodeId, replica: Index) -> Result<(), String> {
        let (fleet, group) = (scene.fleet(), the_group(&scene.state()));
        let is_emptied = |who: &Index| {
            let server = &fleet.servers[*who];
            let is_alone = !server.has_backlog && fleet.copies(*who).next().is_none();
            self.succession.is_restarted_primary(scene, *who)
                && is_alone
                && !server.found_file
                && server.loaded_keys == 0
        };
        let Some(primary) = self.succession.primary().filter(is_emptied) else {
            return Ok(());
        };
        let (emptied, attached) = (&fleet.servers[primary], &fleet.servers[replica]);
        let mut writes = self.writes.iter().map(|(write, _)| write).chain(&self.contested);
        let erased = writes.find(|write| fleet.has_write(replica, **write) && !fleet.has_write(primary, **write));
        // The keys are gone anyway if a later write has deleted the last one.
        let is_emptied_later = |who: Index| {
            fleet.keys(who) == 0 && (who == replica || who != primary && fleet.missed_writes(replica, who).is_some())
        };
        let Some(write) = erased.filter(|_| !(0..fleet.servers.len()).any(is_emptied_later)) else {
            return Ok(());
        };
        let read = scene.received(node, group.id, group.primary).info;
        let is_unseen = !emptied.running || read.is_none_or(|(_, info)| info.run_id != emptied.run_id());
        // Redis 6 does not show what it loaded. Only a leader that saw it without keys knows, and then it may have loaded an emptied data
        // set, which is newer than the file of a restarted replica.
        let uptime_ms = scene.now() - emptied.started_at;
        let is_ambiguous = emptied.version < "7"
            && (attached.starts > 1 && !attached.was_in_sync
                || self.first_read != Some(((node, emptied.run_id()), true)));
        // Redis reports its uptime in whole seconds.
        let was_given_up = group
            .config
            .accept_loss_after_ms
            .is_some_and(|ms| uptime_ms + 1_000 >= ms);
        let was_turned_off = self.off_until > emptied.started_at;
        if Exemption::OperatorsCase.applies(scene, was_turned_off) {
            return Ok(());
        }
        if Exemption::Race.applies(scene, is_unseen || is_ambiguous) || was_given_up && attached.starts > 1 {
            return Ok(());
        }
        Err(format!(
            "{} has the confirmed {write:?}, and is attached to the emptied {}",
            attached.name, emptied.name
        ))
    }
}

impl Invariant for Confirmed {
    fn name(&self) -> &'static str {
        "confirmed writes survive"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let fleet = scene.fleet();
        if self.succession.observe(scene, fact) {
            self.writes.clear();
            self.contested.clear();
        }
        let group = the_group(&scene.state());
        let wanted = group.config.confirming_replicas;
        if let Fact::Committed { before, after, .. } = fact
            && before.groups().next().is_some()
            && the_group(before).config.automatic != the_group(after).config.automatic
        {
            self.off_until = match the_group(after).config.automatic {
                AutoFailover::On => scene.now(),
                AutoFailover::OffUntil(_) => scene.now() + OFF_MS,
                AutoFailover::Off => u64::MAX,
            };
        }
        if let Some(leader) = super::leader(scene)
            && let Some((_, info)) = scene.received(leader, group.id, group.primary).info
            && let reader = (leader, info.run_id.clone())
            && self.first_read.as_ref().is_none_or(|(known, _)| *known != reader)
        {
            self.first_read = Some((reader, info.keys == 0));
        }
        if let Some(primary) = self
            .succession
            .primary()
            .filter(|who| self.succession.is_restarted_primary(scene, *who))
        {
            let accepts = matches!(fact, Fact::WriteAccepted { server } if *server == primary);
            // A replica that reconnects by itself is the race. One that the nodes have sent to this process is not.
            let restarted_at = fleet.servers[primary].started_at;
            let is_unbidden = |who: Index| fleet.servers[who].ordered_to_follow_at < Some(restarted_at);
            if accepts || fleet.copies(primary).any(|(who, ..)| is_unbidden(who)) {
                let lacked = self
                    .writes
                    .extract_if(.., |(write, _)| !fleet.has_write(primary, *write));
                let known = self.contested.len();
                self.contested.extend(lacked.map(|(write, _)| write));
                Exemption::Race.applies(scene, self.contested.len() > known);
            }
        }
        match fact {
            Fact::WriteConfirmed {
                server,
                write,
                replicas,
            } if *replicas == wanted && self.succession.is_promised(*server) => {
                // Nothing shows which of the writes that the restarted primary lacks were confirmed.
                let has_more = |who: Index| who != *server && fleet.missed_writes(*server, who).is_some();
                let is_restarted = self.succession.is_restarted_primary(scene, *server);
                if Exemption::Race.applies(scene, is_restarted && (0..fleet.servers.len()).any(has_more)) {
                    return Ok(());
                }
                self.writes.push((*write, scene.now()));
                match self.succession.successor_of(*server) {
                    Some(successor) => self.require_all(scene, successor),
                    None => Ok(()),
                }
            }
            Fact::OrderSent {
                node,
                address,
                order: Order::ReplicaOf { primary, .. },
                repeated: false,
                ..
            } if wanted > 0 && *primary == group.primary => match fleet.at(*address) {
                Some(replica) if fleet.servers[replica].follows != Some(*primary) => {
                    self.forbid_erasing(scene, *node, replica)
                }
                _ => Ok(()),
            },
            Fact::Committed {
                command, before, after, ..
            } if before.groups().next().is_some()
                && the_group(before).config_epoch != the_group(after).config_epoch =>
            {
                let (Command::CompletePromotion { proof, .. } | Command::Adopt { proof, .. }) = command.as_ref() else {
                    return Ok(());
                };
                // A candidate that has ended since its promotion is judged when it is back.
                let mut servers = fleet.servers.iter();
                let Some(primary) = servers.position(|server| server.running && server.run_id() == proof.run_id) else {
                    return Ok(());
                };
                if !self.succession.was_last_promised() {
                    self.writes.clear();
                    return Ok(());
                }
                scene.judges(self.name());
                self.require_all(scene, primary)?;
                self.writes.retain(|(write, _)| fleet.has_write(primary, *write));
                self.contested.clear();
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
