//! Picks the member with the best data when none is proven to have every confirmed write. No count of keys decides.

use std::cmp::Reverse;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, AofState, Durability, InstanceInfo};

use super::recovery::is_promotable;
use super::restored;
use super::witnesses::{Progress, answer, progress_in_history};
use crate::planner::candidates::selection::priority;
use crate::planner::data::freshness::SHORT_GAP_MS;
use crate::planner::data::{ObservedReplica, age};
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::safety::identity::same_replid;

/// What a member that answers has.
struct Holding {
    address: Address,
    info: Arc<InstanceInfo>,
    /// `None` if its data shows no position, as after a start from an append-only file.
    progress: Option<Progress>,
    /// Its process has the data from replication, or from its own time as the primary.
    kept_running: bool,
    preference: Preference,
}

/// Decides between members with the same data. The greatest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    is_promotable: bool,
    /// Only a process that kept running has a backlog, which spares the others a full resync.
    kept_running: bool,
    is_primary: bool,
    priority: Reverse<u32>,
    address: Reverse<Address>,
}

/// Returns the first of:
///
/// 1. the former primary, if it syncs every write to its append-only file;
/// 2. the member that kept running and is furthest, unless it is known to lack more than that file can;
/// 3. the former primary, if it has an append-only file;
/// 4. the member that shows the highest offset; then one with keys; then an empty one.
pub(super) fn best_data(builder: &PlanBuilder<'_>, record: &Durability) -> Option<Address> {
    let all = Vec::from_iter(restored::members(builder).filter_map(|address| holding(builder, record, address)));
    let own_file = all
        .iter()
        .find(|one| one.address == builder.group.primary && one.info.aof == AofState::InUse && one.info.keys > 0);
    let syncs_always = own_file.is_some_and(|own| syncs_always(builder, own.address));
    let running = furthest(all.iter().filter(|one| one.kept_running && one.progress.is_some()));
    let running = running.filter(|running| !lacks_more_than_a_file(builder, running));
    let best = if syncs_always || own_file.is_some() && defects::is_on(Mutation::FileBeforeRunningReplica) {
        own_file
    } else {
        running.or(own_file).or_else(|| furthest(all.iter()))
    }?;
    // Offsets of one stream are exact, so a snapshot that reaches further has all of this data too.
    let same_stream = all.iter().filter(|one| {
        one.address == best.address
            || one.progress.is_some() && same_replid(one.info.lineage.as_ref(), best.info.lineage.as_ref())
    });
    let best = same_stream.max_by_key(|one| (one.info.data_offset(), one.preference))?;
    Some(best.address)
}

fn furthest<'a>(holdings: impl Iterator<Item = &'a Holding>) -> Option<&'a Holding> {
    holdings.max_by_key(|one| (one.progress, one.info.keys > 0, one.preference))
}

fn holding(builder: &PlanBuilder<'_>, record: &Durability, address: Address) -> Option<Holding> {
    let (member, info) = builder.group.members.get(&address).zip(answer(builder, address))?;
    if info.is_detached() || builder.identify(address, member, &info).is_unrelated() {
        return None;
    }
    let is_primary = address == builder.group.primary;
    let observed = ObservedReplica {
        address,
        member,
        info: &info,
    };
    let kept_running = !is_primary && !age::is_from_files(builder, observed);
    // Two promotions in vain leave a replica with no id of the group, but its offset is still that of the group's stream.
    let has_own_offset = kept_running && member.synced && info.keys > 0 && info.data_offset() > InstanceInfo::NO_OFFSET;
    let progress = progress_in_history(builder, record, &info);
    Some(Holding {
        address,
        progress: progress.or(has_own_offset.then(|| Progress::Present(info.data_offset()))),
        kept_running,
        preference: Preference {
            is_promotable: is_promotable(builder, address),
            kept_running,
            is_primary,
            priority: Reverse(priority(member, &info)),
            address: Reverse(address),
        },
        info,
    })
}

fn syncs_always(builder: &PlanBuilder<'_>, address: Address) -> bool {
    let saving = builder.state.link_info(address).and_then(|info| info.saving);
    saving.is_some_and(|saving| saving.syncs_always)
}

/// Whether the primary is known to have served for so long after a replica's last write that its append-only file has that write.
fn lacks_more_than_a_file(builder: &PlanBuilder<'_>, replica: &Holding) -> bool {
    let observed = ObservedReplica {
        address: replica.address,
        member: &builder.group.members[&replica.address],
        info: &replica.info,
    };
    age::served_without_ms(builder, observed) > SHORT_GAP_MS
}
