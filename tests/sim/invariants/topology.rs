//! One version of a pool is one document, on every node and for ever, and versions only rise.

use std::collections::BTreeMap;

use cfgserver_model::pools::{Pool, PoolName, Topology};
use cfgserver_model::{NodeId, Revision};
use cfgserver_state::State;

use super::{Invariant, Scene, nodes};
use crate::fact::Fact;

#[derive(Default)]
pub(super) struct Documents {
    known: BTreeMap<(PoolName, Revision), Topology>,
    committed: BTreeMap<PoolName, Revision>,
    /// The last version that each process of a node has shown.
    shown: BTreeMap<(NodeId, u64, PoolName), Revision>,
}

impl Documents {
    /// What a proxy gets now, compared with what others got.
    fn read(&mut self, state: &State, pool: &Pool) -> Result<(), String> {
        let document: Topology = serde_json::from_slice(&state.topology_document(pool)).unwrap();
        let (name, version) = (&pool.name, pool.version);
        if document.version != version {
            return Err(format!("pool {name} has version {version}, and its document {}", document.version));
        }
        // Which replicas serve reads has a version of its own.
        let document = Topology { reads: None, ..document };
        let known = self.known.entry((name.clone(), version)).or_insert_with(|| document.clone());
        if *known == document {
            Ok(())
        } else {
            Err(format!("pool {name} has two documents of version {version}: {known:?} and {document:?}"))
        }
    }
}

impl Invariant for Documents {
    fn name(&self) -> &'static str {
        "one version of a pool is one document"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::Committed { after, .. } = fact else {
            return Ok(());
        };
        for pool in after.pools() {
            scene.judges(self.name());
            let last = self.committed.insert(pool.name.clone(), pool.version);
            if last.is_some_and(|last| last > pool.version) {
                return Err(format!("pool {} went back from {last:?} to {}", pool.name, pool.version));
            }
            self.read(after, pool)?;
        }
        for node in nodes(scene).filter(|node| node.running) {
            for pool in node.state.pools() {
                let process = (node.id, node.started_at, pool.name.clone());
                let last = self.shown.insert(process, pool.version);
                if last.is_some_and(|last| last > pool.version) {
                    return Err(format!("node {} went back from {last:?} to {}", node.id, pool.version));
                }
                self.read(&node.state, pool)?;
            }
        }
        Ok(())
    }
}
