//! No instance with old data is promoted unless an operator says so: one that was stopped while clients wrote to its group, or
//! that was started with an older snapshot, and has copied nothing since, may lack any number of writes.

use cfgserver_core::core::model::FailoverKind;

use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::redis::Server;

#[derive(Default)]
pub(super) struct OldData;

impl Invariant for OldData {
    fn name(&self) -> &'static str {
        "old data is promoted by operators only"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::Opening {
            group,
            kind: FailoverKind::Automatic,
            candidate,
            run_id,
            applied,
            ..
        } = fact
        else {
            return Ok(());
        };
        let is_replica = applied.group(*group).is_some_and(|group| group.primary != *candidate);
        // A process that is gone is not promoted.
        let is_there = |chosen: &&Server| chosen.running && chosen.run_id() == *run_id;
        let chosen = scene.server_at(*candidate).filter(is_there);
        let Some(chosen) = chosen.filter(|_| is_replica) else {
            return Ok(());
        };
        // Writes to a primary that had come back empty are no reason to give up the data that it had before.
        let primary = applied.group(*group).and_then(|group| scene.server_at(group.primary));
        let root = |server: &Server| scene.fleet().lineages.root(&format!("{:040x}", server.lineage));
        if primary.is_some_and(|primary| root(primary) != root(chosen)) {
            return Ok(());
        }
        scene.judges(self.name());
        if chosen.lacks_writes {
            return Err(format!(
                "{} is chosen, which was stopped while clients wrote, and has copied nothing since",
                chosen.name
            ));
        }
        Ok(())
    }
}
