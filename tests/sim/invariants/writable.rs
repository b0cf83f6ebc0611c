//! A primary keeps taking writes without its replicas, and a healthy group without its nodes. When the faults are over, the primary
//! requires as many replicas as were asked for and exist, and no other instance requires any.

use cfgserver_model::{Group, Term};

use super::one_writer::the_group;
use super::{Invariant, Scene, leader, nodes};
use crate::fact::Fact;
use crate::redis::Index;

/// The longest pause of writes when a replica is lost, as the manual states it.
const PAUSE_MS: u64 = 2_000;

/// An instance, the number of its starts, and the term of the leader.
type Tenure = (Index, u32, Option<Term>);

#[derive(Default)]
pub(super) struct Writable {
    /// Since when a process has refused every write, although one leader has reached it all the time.
    refusing: Option<(Tenure, u64)>,
    /// The last refusal.
    refused_at: u64,
    /// The nodes were restored from a backup without the setting. They cannot know that a minimum is theirs.
    is_forgotten: bool,
}

impl Invariant for Writable {
    fn name(&self) -> &'static str {
        "the primary keeps taking writes"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let (server, is_calm) = match *fact {
            Fact::WriteRefused { server, is_calm } => (server, is_calm),
            Fact::WriteAccepted { server } => {
                self.refusing.take_if(|((refusing, ..), _)| *refusing == server);
                return Ok(());
            }
            Fact::Committed { ref after, .. } => {
                let is_off = |group: &Group| group.unproven && group.config.confirming_replicas == 0;
                self.is_forgotten |= after.groups().any(|group| is_off(group));
                return Ok(());
            }
            _ => return Ok(()),
        };
        let (group, fleet, now) = (the_group(&scene.state()), scene.fleet(), scene.now());
        if fleet.member(&group, group.primary) != Some(server) {
            return Ok(());
        }
        let instance = &fleet.servers[server];
        let is_reached = |id| {
            let received = scene.received(id, group.id, group.primary);
            received.is_answering && received.pong_at.is_some_and(|at| now - at < PAUSE_MS)
        };
        let is_led = leader(scene).is_some_and(|leader| {
            let mut members = nodes(scene).filter(|node| node.member);
            members.all(|node| is_reached(node.id) && scene.in_contact(leader, node.id))
        });
        let is_gap = now - std::mem::replace(&mut self.refused_at, now) > PAUSE_MS / 2;
        let key = (server, instance.starts, scene.led_term());
        let since = self.refusing.filter(|(known, _)| *known == key && !is_gap).map_or(now, |(_, since)| since);
        let is_able = is_calm && is_led && group.failover.is_none() && !group.unproven;
        self.refusing = is_able.then_some((key, since));
        if is_able {
            scene.judges(self.name());
        }
        if is_able && now - since > PAUSE_MS {
            return Err(format!("{} has refused writes for {} ms", instance.name, now - since));
        }
        Ok(())
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let (group, fleet) = (the_group(&scene.state()), scene.fleet());
        let primary = fleet.member(&group, group.primary);
        let has_no_primary = |primary: Index| !fleet.servers[primary].is_primary();
        if primary.is_some_and(has_no_primary) || self.is_forgotten && group.config.confirming_replicas == 0 {
            return Ok(());
        }
        for who in group.members.keys().filter_map(|address| fleet.member(&group, *address)) {
            let server = &fleet.servers[who];
            let replicas = fleet.streaming_from(who).count() as u32;
            let wanted = if Some(who) == primary { group.config.confirming_replicas.min(replicas) } else { 0 };
            // A former primary that was not taken back keeps its fence.
            let is_in_service =
                Some(who) == primary || fleet.streaming_from(primary.unwrap_or(who)).any(|one| one == who);
            if server.running && is_in_service && server.minimum.replicas != wanted {
                return Err(format!(
                    "{} has {:?}, and should require {wanted}; status: {:?}",
                    server.name,
                    server.minimum,
                    scene.complaint(&group)
                ));
            }
        }
        Ok(())
    }
}
