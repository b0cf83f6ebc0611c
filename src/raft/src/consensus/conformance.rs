//! Runs openraft's storage conformance suite against each store.

use std::io;
use std::sync::Arc;

use cfgserver_io::clock::Clock;
use cfgserver_model::{Event, Instant};
use cfgserver_state::State;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::feed::{ApplyFeed, ApplySink};
use super::log::LogStore;
use super::state_machine::{StateMachine, StoredStateMachine};
use super::types::TypeConfig;
use crate::storage::{MemoryStore, Store};

struct Deaf;

impl ApplySink for Deaf {
    fn applied(&self, _: Arc<State>, _: Vec<Event>) {}
    fn replaced(&self, _: Arc<State>, _: Arc<State>) {}
}

/// Builds empty stores, each with a guard that keeps its backing directory alive.
struct Builder<F>(F);

impl<F, G> StoreBuilder<TypeConfig, LogStore, StateMachine, G> for Builder<F>
where
    F: Fn() -> (G, Arc<dyn Store>) + Send + Sync,
    G: Send + Sync,
{
    async fn build(&self) -> Result<(G, LogStore, StateMachine), StorageError<TypeConfig>> {
        let (guard, store) = (self.0)();
        let machine = machine(store.clone()).unwrap();
        Ok((guard, LogStore::new(store), machine))
    }
}

fn machine(store: Arc<dyn Store>) -> io::Result<StateMachine> {
    let loaded = StoredStateMachine::from(store.as_ref())?;
    let feed = ApplyFeed::start(Arc::new(Deaf), loaded.state.clone(), loaded.index(), Instant(0));
    StateMachine::new(store, loaded, Arc::new(feed), Clock::start())
}

#[tokio::test]
async fn the_memory_store_conforms() {
    let builder = Builder(|| ((), Arc::new(MemoryStore::new()) as Arc<dyn Store>));
    Suite::test_all(builder).await.unwrap();
}

#[cfg(feature = "rocksdb")]
#[tokio::test]
async fn the_rocks_store_conforms() {
    let builder = Builder(|| {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::storage::RocksStore::open(dir.path().join("data"), "conformance").unwrap();
        (dir, Arc::new(store) as Arc<dyn Store>)
    });
    Suite::test_all(builder).await.unwrap();
}
