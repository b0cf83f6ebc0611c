//! The steps of a run: what operators do, and what happens to them.
//!
//! Add a step in `steps/` for each new feature, and list it in a table of this file.
//!
//! A check must not write to a replica. After three such writes about 15 s apart, a node reports the replica, and the run then waits
//! for a healthy status. Each new attempt can raise the report on another node, so the wait would never end.

mod applies;
mod clocks;
mod copies;
mod disks;
mod failovers;
mod hosts;
mod joined;
mod keepers;
mod merges;
mod mishaps;
mod mistakes;
mod nodes;
mod outages;
mod passwords;
mod proxy_files;
mod refusals;
mod regions;
mod restarts;
mod shards;
mod snapshots;
mod splits;
mod supervised;

use super::checks::Kind;
use super::run::Run;

/// One kind of step.
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    /// In how many moments another step may begin.
    pub(crate) moments: u64,
    /// Does it; all must be well again soon after.
    pub(crate) run: fn(&mut Run),
}

const fn planned(name: &'static str, moments: u64, run: fn(&mut Run)) -> Step {
    let kind = Kind::Planned;
    Step { name, kind, moments, run }
}

const fn accident(name: &'static str, moments: u64, run: fn(&mut Run)) -> Step {
    let kind = Kind::Accident;
    Step { name, kind, moments, run }
}

pub(crate) fn all() -> impl Iterator<Item = &'static Step> {
    OF_EVERY_FLEET.iter().chain(OF_JOINED_POOLS)
}

pub(crate) const OF_JOINED_POOLS: &[Step] = &[
    planned("joined-decider", 1, joined::change_decider),
    planned("joined-compare", 1, joined::compare),
    planned("joined-flush-both", 1, joined::flush_both),
    planned("joined-cache", 1, joined::fill_caches),
    accident("joined-upgrade", 1, joined::upgrade),
    accident("joined-kill", 1, joined::kill_primary),
    accident("joined-flush", 1, joined::flush),
    accident("joined-power-cut", 1, joined::power_cut),
];

const OF_EVERY_FLEET: &[Step] = &[
    planned("settings", 1, applies::settings),
    planned("move", 1, applies::move_group),
    planned("new-group", 1, applies::new_group),
    planned("split", 1, splits::split),
    planned("cancelled-split", 3, splits::cancel),
    planned("merge", 1, merges::merge),
    planned("full-memory", 2, refusals::full_memory),
    planned("no-replicas", 2, refusals::no_replicas),
    planned("min-replicas", 3, refusals::min_replicas),
    planned("forgotten-masterauth", 1, mistakes::forget_masterauth),
    planned("failover", 1, failovers::by_command),
    planned("snapshot", 1, snapshots::take),
    planned("drain", 3, hosts::drain),
    planned("upgrade", 3, hosts::upgrade),
    planned("restart-agent", 1, hosts::restart_agent),
    planned("foreign-proxy-file", 1, proxy_files::put_back),
    planned("promote-shard", 1, shards::promote),
    planned("replace-by-spare", 1, shards::replace),
    planned("reshard", 1, shards::reshard),
    planned("more-or-fewer-shards", 1, shards::change_shards),
    planned("open-slot", 1, shards::open_slot),
    planned("spare-changes-owner", 1, shards::exchange_spares),
    planned("mixed-releases", 1, shards::mix_releases),
    planned("full-cache", 1, shards::fill_cache),
    planned("switch-region", 1, regions::switch),
    planned("switch-back", 2, regions::switch_back),
    planned("go-home", 2, regions::go_home),
    planned("restart-nodes", 3, nodes::restart_nodes),
    planned("replace-node", 1, nodes::replace_node),
    planned("replace-all-nodes", 1, nodes::replace_all_nodes),
    planned("move-node", 1, nodes::move_node),
    planned("transfer-leader", 3, nodes::transfer_leader),
    planned("restore", 2, nodes::restore),
    planned("rolling-restart", 2, supervised::rolling_restart),
    planned("new-password", 2, supervised::new_password),
    planned("rotate-password", 2, passwords::rotate),
    planned("renew-certificate", 1, supervised::renew_certificate),
    accident("takeover", 3, regions::take_over),
    accident("lost-majority", 2, shards::lose_majority),
    accident("crash-in-reshard", 1, shards::crash_in_reshard),
    accident("unelected-replica", 1, shards::lose_shard),
    accident("cut-link", 1, regions::cut_link),
    accident("keeper-killed", 1, keepers::kill),
    accident("keeper-emptied", 1, keepers::empty),
    accident("keeper-full", 1, keepers::fill),
    accident("too-small", 2, copies::too_small),
    accident("second-primary", 1, copies::second_primary),
    accident("forgotten-role", 1, copies::forgets_role),
    accident("stranger", 1, copies::stranger),
    accident("node-clock", 1, clocks::of_node),
    accident("instance-clock", 1, clocks::of_instance),
    accident("old-snapshot", 1, restarts::old_snapshot),
    accident("emptied", 1, restarts::emptied),
    accident("kill-primary", 1, restarts::kill_primary),
    accident("hang-primary", 1, restarts::hang_primary),
    accident("failed-save", 1, restarts::failed_save),
    accident("power-cut", 1, restarts::power_cut),
    accident("accepted-loss", 1, outages::wait_runs_out),
    accident("forced-failover", 1, outages::forced_failover),
    accident("stopped-in-turn", 1, disks::stopped_in_turn),
    accident("repaired-file", 1, disks::repaired_file),
    accident("mishap", 1, mishaps::strike),
    accident("abandoned-transfer", 1, nodes::abandon_transfer),
    accident("kill-node", 1, nodes::kill_node),
    accident("redis-crash", 1, supervised::crash),
    accident("damaged-files", 1, supervised::damage_replica),
    accident("isolated-primary", 1, supervised::isolate_primary),
];
