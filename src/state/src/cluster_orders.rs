//! When a Redis Cluster may be given orders.

use cfgserver_model::{Mode, PlannedWork, RedisCluster, Timestamp};

use crate::State;

impl State {
    /// Why a Redis Cluster gets no orders at `wall`.
    pub fn forbids_orders(&self, cluster: &RedisCluster, wall: Timestamp) -> Option<String> {
        let is_paused = !matches!(self.header().planned_work.at(wall), PlannedWork::On | PlannedWork::Off);
        let paused = || is_paused.then(|| "planned work is paused: cfgserver changes resume".to_owned());
        self.only_observes(cluster).or_else(paused)
    }

    /// Whether orders that were planned on this record may still be given.
    pub fn wants_orders(&self, cluster: &RedisCluster, wall: Timestamp) -> bool {
        let known = self.redis_cluster(cluster.name.as_str());
        known.is_some_and(|known| known.version == cluster.version) && self.forbids_orders(cluster, wall).is_none()
    }

    /// Why a Redis Cluster is left to others, whatever the switch for planned work says.
    pub fn only_observes(&self, cluster: &RedisCluster) -> Option<String> {
        if self.config_of(&cluster.config).mode == Mode::Observe {
            return Some(format!("{} is in mode observe", cluster.name));
        }
        self.only_watches()
            .then(|| format!("cfgserver {}", self.header().standing))
    }
}
