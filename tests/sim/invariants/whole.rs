//! Liveness of a group with `confirming-replicas`, without exemptions: when the faults are over, it has a primary from which every running
//! member replicates, and every member would start fenced. Without the setting, every file has its instance's real role again.

use super::one_writer::the_group;
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::STEPPED_DOWN;

#[derive(Default)]
pub(super) struct Whole {
    /// The nodes were restored from a backup without the setting. They cannot know that a fence is theirs.
    is_forgotten: bool,
}

impl Invariant for Whole {
    fn name(&self) -> &'static str {
        "the group is whole again"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        if let Fact::Committed { after, .. } = fact {
            scene.judges(self.name());
            self.is_forgotten |= after.groups().any(|group| group.unproven && !group.manages_minimum());
        }
        Ok(())
    }

    fn well(&self, scene: &dyn Scene) -> Result<(), String> {
        let (group, fleet) = (the_group(&scene.state()), scene.fleet());
        let fail = |what: String| Err(format!("{what}; status: {}", scene.complaint(&group).unwrap_or_default()));
        let has_setting = group.config.confirming_replicas > 0;
        let primary = fleet.member(&group, group.primary).filter(|who| {
            let server = &fleet.servers[*who];
            server.host_up && server.serves(scene.now()) && server.address == group.primary
        });
        let is_settled = group.failover.is_none() && group.outage.is_none() && !group.unproven;
        let Some(primary) = primary.filter(|_| is_settled) else {
            return if has_setting { fail("the group has no primary".to_owned()) } else { Ok(()) };
        };
        let replicas = Vec::from_iter(fleet.streaming_from(primary));
        for who in group.members.keys().filter_map(|address| fleet.member(&group, *address)) {
            let server = &fleet.servers[who];
            let is_in_service = who == primary || replicas.contains(&who);
            if has_setting && !is_in_service && (server.alive() || server.asks_since.is_some()) {
                return fail(format!("{} does not follow {}", server.name, fleet.servers[primary].name));
            }
            if !is_in_service || server.no_config_file {
                continue;
            }
            let is_fenced = server.saved_follows == Some(STEPPED_DOWN);
            // Before Redis 7.0, nothing shows that somebody else has rewritten the file.
            let is_unnoticed = server.was_rewritten_by_others && !server.version.starts_with('7');
            if has_setting && !is_fenced && !is_unnoticed {
                return fail(format!("{} would not start fenced", server.name));
            }
            if !has_setting && !self.is_forgotten && (is_fenced || server.saved_minimum.is_set()) {
                return fail(format!("the file of {} is not restored", server.name));
            }
        }
        Ok(())
    }
}
