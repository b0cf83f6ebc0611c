//! Pools, in the world of a transcript.

use std::collections::BTreeMap;

use cfgserver_leader::fleet::{FleetPlanInput, FleetRequest, InstancePlanInfo, plan};
use cfgserver_leader::messages::{WriteError, WriteReply};
use cfgserver_leader::planned_work::JoinRequirements;
use cfgserver_model::GroupName;
use cfgserver_model::pools::{PoolConfig, PoolName, PoolServer, ServerName};
use cfgserver_model::ring::{Distribution, HashTag, KeyHash, RingConfig};
use cfgserver_state::{Command, FleetChange, PoolChange};

use super::TranscriptNode;

impl TranscriptNode {
    /// No instance answers here.
    pub(super) fn fleet(&mut self, request: &FleetRequest) -> Result<WriteReply, WriteError> {
        let around = FleetPlanInput {
            seeds: &BTreeMap::new(),
            joined: &BTreeMap::new(),
            keepers: &[],
            new_instances: &BTreeMap::new(),
            keys: &|_| None,
            joining_instances: &BTreeMap::new(),
            data: &|_| JoinRequirements::default(),
            samples: &BTreeMap::new(),
            agentless_proxies: &|_| Vec::new(),
            ejecting_proxies: &|_| Vec::new(),
            proxies_with_newer_ring: &|_, _| Vec::new(),
            client_lists: &|_| Default::default(),
            sentinels: &BTreeMap::new(),
            instance: &|_, _| InstancePlanInfo::default(),
        };
        let (plan, _) = plan(&self.state, request, &around);
        match plan.refused.first() {
            Some(refusal) if request.apply => Err(WriteError::RefusedWithCode(refusal.as_reply())),
            _ => Ok(WriteReply::Told(vec![serde_json::to_string(&plan).unwrap()])),
        }
    }

    pub(super) fn put_pool(&mut self, name: &str, words: &[&str]) {
        let [hash, distribution, tag, servers @ ..] = words else {
            panic!("pool NAME HASH DISTRIBUTION TAG GROUP:WEIGHT ...")
        };
        let rules = RingConfig {
            hash: KeyHash::from_name(hash).unwrap(),
            distribution: Distribution::from_name(distribution).unwrap(),
            hash_tag: HashTag::new(tag).ok(),
        };
        let server = |text: &&str| {
            let (group, weight) = text.split_once(':').unwrap();
            PoolServer {
                name: ServerName::new(group).unwrap(),
                weight: weight.parse().unwrap(),
                group: GroupName::new(group).unwrap(),
            }
        };
        self.configure_pool(name, PoolConfig::new(rules, servers.iter().map(server).collect()));
    }

    /// The leader finds that this replica may serve reads of a pool.
    pub(super) fn put_readable(&mut self, pool: &str, group: &str, address: &str) {
        let known = self.state.pool(pool).unwrap().clone();
        let mut config = PoolConfig::clone(&known.config);
        config.reads.read_replicas = true;
        self.configure_pool(pool, config);
        let groups = BTreeMap::from([(GroupName::new(group).unwrap(), [address.parse().unwrap()].into())]);
        let pools = BTreeMap::from([(known.name.clone(), groups)]);
        self.done(Command::SetReadable { pools });
    }

    fn configure_pool(&mut self, name: &str, config: PoolConfig) {
        let on = self.state.pool(name).map_or(0, |pool| pool.changed);
        let config = Some(config.into());
        let change = FleetChange {
            pools: BTreeMap::from([(PoolName::new(name).unwrap(), PoolChange { on, config })]),
            ..FleetChange::default()
        };
        let change = Box::new(change);
        self.done(Command::ApplyFleet { change });
    }
}
