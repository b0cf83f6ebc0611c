//! Findings about the data of a Redis Cluster: writes that are refused, keys that are lost, and
//! settings that put keys at risk. The rules are those of groups.

use cfgserver_model::AofState;
use cfgserver_model::text::{count, format_duration};
use cfgserver_redis_cluster::{UNREAD_USERS, dropped_keys, settings_warning};

use super::findings::{Findings, Problem};
use crate::status::write_refusals::in_words;

impl Findings<'_> {
    pub(super) fn data(&mut self) {
        let (input, picture) = (self.input, self.input.snapshot);
        for (shard, _, primary) in picture.primaries() {
            let refusals = primary.report().into_iter().flat_map(|its| &its.write_refusals);
            let reasons = Vec::from_iter(refusals.map(|refusal| in_words(*refusal)));
            // Skip a shard during a switchover: its new primary briefly has no replica, and may refuse writes for that.
            let is_moving = input.cluster.work.moving.iter().any(|moving| moving.shard == shard);
            if !reasons.is_empty() && !is_moving {
                let text = format!("refuses writes at {}: {}", primary.address, reasons.join("; "));
                self.problem(Problem::RefusesWrites, "shards refuse writes", format!("shard {shard}"), text);
            }
            for (_, replica) in picture.replicas(shard) {
                if let Some(missing) = dropped_keys(picture, replica) {
                    let address = replica.address;
                    let text = format!("{missing}. To force a full resync: cfgserver redis-cluster replace {address}");
                    self.problem(Problem::MissingKeys, "replicas are missing keys", format!("node {address}"), text);
                }
            }
        }
        for (shard, loss) in &input.cluster.work.losses {
            let ago = format_duration(input.times.log.0.saturating_sub(loss.at.0));
            let text = format!("lost keys {ago} ago: {loss}, before Redis could elect a replica");
            self.note("cluster-keys-lost", format!("shard {shard}"), text);
        }
        self.shared_nodes();
        self.risky_settings();
    }

    /// Reports nodes that another Redis Cluster of the fleet has too.
    fn shared_nodes(&mut self) {
        let cluster = self.input.cluster;
        for other in self.input.state.redis_clusters().filter(|other| other.name != cluster.name) {
            let shared = cluster.nodes.keys().filter(|id| other.nodes.contains_key(id)).count() as u64;
            if shared > 0 {
                let text = format!(
                    "also in {}: the two Redis Clusters have merged and are deleting each other's keys. Restore both from backups",
                    other.name
                );
                self.problem(Problem::Merged, "Redis Clusters have merged", count(shared, "node"), text);
            }
        }
    }

    fn risky_settings(&mut self) {
        let (input, picture) = (self.input, self.input.snapshot);
        // Compare a replica only with its own primary: some deployments enable persistence on replicas only.
        let nodes = picture.nodes.iter().filter_map(|(id, node)| {
            let compared = Some(node.shard?).filter(|_| !picture.is_primary(id));
            Some((format!("node {}", node.address), settings_warning(input, node.report()?, compared)?))
        });
        let spares = input.cluster.spares().filter_map(|spare| {
            let its = picture.outside.get(&spare)?.as_deref().ok()?;
            Some((format!("spare {spare}"), settings_warning(input, its, None)?))
        });
        for (what, text) in nodes.chain(spares) {
            self.note("cluster-settings-differ", what, text);
        }
        if picture.has_unread_users && input.cluster.spares().next().is_some() {
            self.note("cluster-setting", "spares".to_owned(), UNREAD_USERS.to_owned());
        }
        let ephemeral = picture.primaries().filter_map(|(.., node)| node.report()).filter(|its| {
            let info = &its.instance_info;
            let is_cache = info.memory.evicts && info.memory.limit > 0;
            info.aof == AofState::Off && its.settings.has_save_points == Some(false) && info.keys > 0 && !is_cache
        });
        let ephemeral = ephemeral.count() as u64;
        if ephemeral > 0 {
            let text = "no persistence: a primary that restarts within cluster-node-timeout also empties its replicas";
            self.note("cluster-setting", count(ephemeral, "primary"), text.to_owned());
        }
    }
}
