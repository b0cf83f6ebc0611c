//! Picks the member with the best data when none is proven to have every confirmed write. No count of keys decides.

use std::cmp::Reverse;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, AofState, Durability};

use crate::planner::durations::SHORT_GAP_MS;
use crate::planner::facts::age;
use crate::planner::facts::group::Facts;
use crate::planner::facts::history::{Extent, Lead};
use crate::planner::facts::member::MemberFacts;
use crate::planner::facts::witnesses::{Progress, progress_in_history};
use crate::planner::rules::home;

/// A member that answers.
struct Contender<'f, 'a> {
    member: &'f MemberFacts<'a>,
    /// `None` if its data shows no position, as after a start from an append-only file.
    progress: Option<Progress>,
    preference: Preference,
}

/// Decides between members with the same data. The greatest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Preference {
    is_promotable: bool,
    /// The process has its data from replication, or from its own time as the primary. Only such a one has a backlog, which spares the
    /// others a full resync.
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
pub(crate) fn best_data(facts: &Facts<'_>, record: &Durability) -> Option<Address> {
    let all = Vec::from_iter(facts.unquarantined().filter_map(|address| contender(facts, record, address)));
    let own_file = all
        .iter()
        .find(|one| one.preference.is_primary && one.member.info.aof == AofState::InUse && one.member.info.keys > 0);
    let running = furthest(all.iter().filter(|one| one.preference.kept_running && one.progress.is_some()));
    // The primary's file has a write if the primary is known to have served for long enough after it.
    let running = running.filter(|running| age::served_without_ms(facts, running.member) <= SHORT_GAP_MS);
    let best = match own_file {
        Some(own) if syncs_always(facts, own.member.address) || defects::is_on(Mutation::FileBeforeRunningReplica) => {
            own
        }
        _ => running.or(own_file).or_else(|| furthest(all.iter()))?,
    };
    // A lead in one stream is exact, so a snapshot that reaches further has all of this data too.
    let same_stream = all.iter().filter(|one| {
        let is_comparable = one.progress.is_some() && one.member.lead_over(best.member) != Lead::Incomparable;
        is_comparable || one.member.address == best.member.address
    });
    let best = same_stream.max_by_key(|one| (one.member.extent(), one.preference))?;
    Some(best.member.address)
}

fn furthest<'c, 'f, 'a>(contenders: impl Iterator<Item = &'c Contender<'f, 'a>>) -> Option<&'c Contender<'f, 'a>> {
    contenders.max_by_key(|one| (one.progress, one.member.info.keys > 0, one.preference))
}

fn contender<'f, 'a>(facts: &'f Facts<'a>, record: &Durability, address: Address) -> Option<Contender<'f, 'a>> {
    let member = facts.answering(address)?;
    if member.info.is_detached() || member.identity.is_unrelated() {
        return None;
    }
    let is_primary = address == facts.group.primary;
    let kept_running = !is_primary && !member.is_from_files();
    let mut progress = progress_in_history(facts, record, &member.info);
    // Two promotions in vain leave a replica with no id of the group, but what it has is still of the group's stream.
    if kept_running && member.record.synced && member.info.keys > 0 && member.extent() > Extent::NOTHING {
        progress = progress.or(Some(Progress::Present(member.extent().bytes())));
    }
    Some(Contender {
        member,
        progress,
        preference: Preference {
            is_promotable: is_promotable(facts, address),
            kept_running,
            is_primary,
            priority: Reverse(member.priority()),
            address: Reverse(address),
        },
    })
}

/// Whether a member may become the primary without an operator.
pub(crate) fn is_promotable(facts: &Facts<'_>, address: Address) -> bool {
    let has_priority = facts.member(address).is_some_and(|member| member.priority() > 0);
    address == facts.group.primary || has_priority && home::check(facts, address).is_ok()
}

fn syncs_always(facts: &Facts<'_>, address: Address) -> bool {
    let saving = facts.state.link_info(address).and_then(|info| info.saving);
    saving.is_some_and(|saving| saving.syncs_always)
}
