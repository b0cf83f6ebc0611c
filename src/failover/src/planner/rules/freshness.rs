//! Grades a member's data by its [age], and holds the limits beyond which only an operator promotes it.

use cfgserver_model::{DurationMs, GroupConfig};

use crate::planner::durations::{LONG_AGO_MS, SHORT_GAP_MS};
use crate::planner::facts::age;
use crate::planner::facts::age::Gap;
use crate::planner::facts::group::Facts;
use crate::planner::facts::holding::follows_former_primary;
use crate::planner::facts::marks::out_of_sync_since;
use crate::planner::facts::member::{Link, MemberFacts};
use crate::planner::rules::eligibility::{DataGrade, Ineligible, Objection};
use crate::planner::rules::purpose::SelectionPurpose;

/// Data is stale if it lacks the writes of this many down-after periods (Sentinel's rule).
const STALE_DOWN_AFTERS: u64 = 10;
/// Replication lag that is tolerated on a busy replica, however short down-after is.
const LAG_MS: DurationMs = 20_000;

fn max_away_ms(config: &GroupConfig) -> DurationMs {
    config.effective_down_after_ms().saturating_mul(STALE_DOWN_AFTERS)
}

/// Returns the replication lag beyond which data is stale.
pub(crate) fn max_lag_ms(config: &GroupConfig) -> DurationMs {
    max_away_ms(config).max(LAG_MS)
}

/// Returns the objection if a member's data is not current.
pub(crate) fn staleness(facts: &Facts<'_>, purpose: SelectionPurpose, replica: &MemberFacts<'_>) -> Option<Objection> {
    if purpose.has_healthy_primary() {
        return beside_healthy_primary(facts, purpose, replica);
    }
    let data = Data::of(replica);
    let why = match data {
        Data::Loaded => Ineligible::StaleAfterRestart,
        Data::Streamed => Ineligible::Behind,
    };
    match age::gap(facts, replica) {
        Gap::None | Gap::Idle if data == Data::Loaded => Some(DataGrade::Recent.because(why)),
        _ if is_stale(facts, replica) => Some(DataGrade::Stale.because(Ineligible::DisconnectedTooLong)),
        Gap::None if !age::was_absent_at_the_end(facts, replica) => None,
        Gap::None | Gap::Idle => Some(DataGrade::Recent.because(why)),
        Gap::Known(_) => Some(DataGrade::Behind.because(why)),
        Gap::Unknown => Some(DataGrade::Uncertain.because(why)),
    }
}

fn beside_healthy_primary(
    facts: &Facts<'_>,
    purpose: SelectionPurpose,
    replica: &MemberFacts<'_>,
) -> Option<Objection> {
    let stale = DataGrade::Stale.because(Ineligible::DisconnectedTooLong);
    let not_connected = DataGrade::Recent.because(Ineligible::NotConnected);
    let is_away = || out_of_sync_since(facts, replica).is_some();
    match replica.link {
        link if link != Link::Master && lags_too_far(facts, replica) => Some(stale),
        Link::Up if purpose.is_switchover() && follows_former_primary(facts, replica) => Some(not_connected),
        Link::Up => None,
        _ if purpose.is_coordinated() => Some(not_connected),
        _ if replica.is_unsynced_restart => Some(DataGrade::Uncertain.because(Ineligible::StaleAfterRestart)),
        Link::Master if is_away() => Some(DataGrade::Recent.because(Ineligible::StrayMaster)),
        _ if is_away() => Some(not_connected),
        _ if is_stale(facts, replica) => Some(stale),
        _ => None,
    }
}

/// How a process came by its latest data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Data {
    Loaded,
    Streamed,
}

impl Data {
    fn of(replica: &MemberFacts<'_>) -> Self {
        if replica.is_unsynced_restart && replica.link != Link::Up { Self::Loaded } else { Self::Streamed }
    }
}

/// Whether a member lags too far, or left too long before the primary did.
fn is_stale(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    let (config, data) = (&facts.group.config, Data::of(replica));
    let lags = match data {
        // Without persistence, the member's RDB file is as old as its last full sync. Do not reject it for lag: the
        // wait for other members decides whether better data exists.
        Data::Loaded if facts.is_ephemeral(replica.address) => false,
        Data::Loaded => age::lag_ms(facts, replica) > LONG_AGO_MS.max(max_lag_ms(config)),
        Data::Streamed => replica.link != Link::Master && lags_too_far(facts, replica),
    };
    if lags || replica.link == Link::Up {
        return lags;
    }
    let watched_since = facts.sighting(replica.address).map(|seen| seen.watched_since);
    let mut until = age::current_until(facts, replica);
    if data == Data::Loaded {
        // Before this node began watching, a restarted member may have been in sync.
        until = until.max(watched_since);
    }
    let mut end = age::primary_end(facts, replica);
    if !replica.link.has_replicated() {
        // No link dates the primary's end, so the primary may have served until this node began watching.
        end = end.max(watched_since);
    }
    until.zip(end).is_some_and(|(until, end)| end.since(until) > max_away_ms(config))
}

/// Whether a member is known to lack writes from long before the primary's last one.
pub(crate) fn lags_too_far(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    age::lag_ms(facts, replica) > max_lag_ms(&facts.group.config)
}

/// Whether a member without persistence has loaded the now outdated RDB file of its last full
/// resync.
pub(crate) fn loaded_stale_sync_file(facts: &Facts<'_>, replica: &MemberFacts<'_>) -> bool {
    replica.is_unsynced_restart
        && facts.is_ephemeral(replica.address)
        && age::lag_ms(facts, replica) > SHORT_GAP_MS
        && !age::lacks_only_pings(facts, &replica.info)
}
