//! Keys change their server only by a change that named the pool.

use cfgserver_model::pools::{PoolConfig, PoolName};
use cfgserver_state::Command;

use super::{Invariant, Scene};
use crate::fact::Fact;

/// Keys that are looked for before and after each change.
const KEYS: u32 = 100;

#[derive(Default)]
pub(super) struct Keys;

/// Whether a command says that it changes a pool. What a split does to keys is judged by `split`.
fn names(command: &Command, pool: &PoolName) -> bool {
    match command {
        Command::ApplyFleet { change } => change.pools.contains_key(pool),
        Command::CompleteSplit { .. } => true,
        _ => false,
    }
}

/// The server of each key, with its group.
fn places(config: &PoolConfig) -> Vec<(String, String)> {
    let keys = (0..KEYS).map(|key| format!("key:{key}"));
    let servers = keys.filter_map(|key| config.server_of(key.as_bytes()));
    servers.map(|server| (server.name.to_string(), server.group.to_string())).collect()
}

impl Invariant for Keys {
    fn name(&self) -> &'static str {
        "keys stay on their server"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let Fact::Committed { command, before, after, .. } = fact else {
            return Ok(());
        };
        for pool in before.pools().filter(|pool| !names(command, &pool.name)) {
            scene.judges(self.name());
            let Some(now) = after.pool(pool.name.as_str()) else {
                return Err(format!("pool {} is gone after {command:?}", pool.name));
            };
            if now.config != pool.config && places(&now.config) != places(&pool.config) {
                return Err(format!("{command:?} has moved keys of pool {}", pool.name));
            }
        }
        Ok(())
    }
}
