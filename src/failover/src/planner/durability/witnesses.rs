//! Decides whether a candidate has every confirmed write. Each such write is on `required` confirmers. So the candidate has it, unless
//! that many are ahead of it or cannot show what they confirmed.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Durability, DurabilityCheck, DurationMs, InstanceInfo, Instant, ReplicationPosition};

use crate::planner::adopt::primary_as_replica;
use crate::planner::data::freshness::has_replicated;
use crate::planner::plan_builder::PlanBuilder;
use crate::planner::{PlannerInput, PlannerState, SelectionPurpose};

/// An instance that has left a PING unanswered for this long is no witness, whatever down-after is.
const SILENT_MS: DurationMs = 5_000;

/// Why a candidate may lack a confirmed write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unconfirmed {
    /// No protection is in force.
    Unprotected,
    /// These instances may have confirmed writes, and do not answer.
    Absent(Vec<Address>),
    /// This instance answers, but no longer shows what it has confirmed.
    Restarted(Address),
    /// Replicas without a usable address may have confirmed writes.
    Unidentified,
    /// This instance has later writes.
    Behind(Address),
    /// The nodes were restored, and there may have been failovers since the backup.
    Restored,
}

impl fmt::Display for Unconfirmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unprotected => f.write_str(
                "waiting for the primary, which was writing without a confirming replica and may still do so",
            ),
            Self::Absent(all) => {
                let all = Vec::from_iter(all.iter().map(Address::to_string)).join(", ");
                write!(
                    f,
                    "waiting for {all}, which may have confirmed writes that this replica lacks"
                )
            }
            Self::Restarted(address) => write!(
                f,
                "waiting for the primary: {address} has restarted or resynced, and may have lost writes that it confirmed"
            ),
            Self::Unidentified => f.write_str(
                "waiting for the primary: a replica or sync tool without a known address may have confirmed writes",
            ),
            Self::Behind(address) => write!(f, "lacks writes that {address} may have confirmed"),
            Self::Restored => f.write_str("may lack confirmed writes of a primary that the restored nodes do not know"),
        }
    }
}

/// How far an instance has got in the group's history.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    #[default]
    Nothing,
    /// An offset in the stream of a former primary. Later streams have higher numbers.
    Earlier { stream: usize, offset: u64 },
    /// An offset in the primary's stream.
    Present(u64),
}

/// What an instance shows about the primary's stream.
#[derive(Clone, Copy)]
pub(super) struct Witness {
    /// `None` for data of unknown age, as from an append-only file.
    pub(super) progress: Option<Progress>,
    /// What it showed before a full resync that broke off. Without keys, that resync may or may not have flushed it.
    before_resync: Progress,
    /// The instance still has all that it has confirmed.
    pub(super) vouches: bool,
}

/// Returns the latest INFO of an instance that answers and is not loading.
pub(crate) fn answer(builder: &PlanBuilder<'_>, address: Address) -> Option<Arc<InstanceInfo>> {
    let is_silent = builder
        .sighting(address)?
        .ping_sent_at
        .is_some_and(|at| builder.now.since(at) > SILENT_MS);
    let is_connected = builder.is_connected(address) || builder.state.link_is_open(address);
    let (info, _) = builder
        .info(address)
        .filter(|_| builder.accepts_commands(address) && is_connected && !is_silent)?;
    (!info.loading).then_some(info)
}

fn in_stream(record: &Durability, position: Option<ReplicationPosition>) -> Option<u64> {
    position
        .filter(|at| Some(&at.replid) == record.stream.as_ref())
        .map(|at| at.offset)
}

/// Returns how much of the primary's stream an instance has, if that is its present stream.
pub(super) fn offset_in_stream(record: &Durability, info: &InstanceInfo) -> Option<u64> {
    in_stream(record, info.position()).filter(|_| !is_flushed(info))
}

/// Whether a full resync that broke off may have left the old offset without the data.
fn is_flushed(info: &InstanceInfo) -> bool {
    info.keys == 0 && info.data_offset() != info.offset()
}

pub(super) fn witness(builder: &PlanBuilder<'_>, record: &Durability, address: Address) -> Option<Witness> {
    let info = answer(builder, address)?;
    // A replica that was dropped from the confirmers can have confirmed writes only as its current process.
    let is_recorded = record
        .confirmers
        .get(&address)
        .is_none_or(|process| process.as_ref() == Some(&info.run_id));
    let is_recorded = is_recorded || defects::is_on(Mutation::RestartedConfirmerVouches);
    if let Some(offset) = offset_in_stream(record, &info) {
        return Some(Witness {
            progress: Some(Progress::Present(offset)),
            before_resync: Progress::Nothing,
            vouches: is_recorded,
        });
    }
    let in_earlier = |position: Option<ReplicationPosition>| {
        let at = position.filter(|at| Some(&at.replid) != record.stream.as_ref())?;
        let (stream, offset) = (earlier_stream(builder, record, &at.replid)?, at.offset);
        Some(Progress::Earlier { stream, offset })
    };
    let earlier = in_earlier(info.position());
    // A sync with another process of the primary has replaced the replica's earlier data.
    let is_replaced = has_replicated(&info) && earlier.is_none();
    // Until the first barrier, a former primary may have writes from before the switch even though it is no confirmer.
    let is_accounted_for = is_recorded && (record.required > 0 || record.confirmers.contains_key(&address));
    // After two promotions in vain, a confirmer still has its writes, but no id that shows them.
    let was_promoted = !is_replaced && info.fork_position().is_some();
    let has_none = is_accounted_for && !was_promoted || is_replaced || info.keys == 0;
    let progress = in_stream(record, info.fork_position())
        .map(Progress::Present)
        .or(earlier.map(|progress| if is_flushed(&info) { Progress::Nothing } else { progress }))
        .or(in_earlier(info.fork_position()))
        .or(has_none.then_some(Progress::Nothing));
    Some(Witness {
        progress,
        before_resync: in_stream(record, info.position())
            .map(Progress::Present)
            .or(earlier)
            .unwrap_or_default(),
        vouches: is_recorded && !is_replaced,
    })
}

/// Returns the place of a former primary's stream in the group's history.
fn earlier_stream(builder: &PlanBuilder<'_>, record: &Durability, replid: &Arc<str>) -> Option<usize> {
    let (group, histories) = (builder.group, &builder.group.histories);
    let lineage = group
        .primary_lineage()
        .filter(|lineage| Some(&lineage.replid) == record.stream.as_ref());
    let is_last = lineage.is_some_and(|lineage| lineage.replid2.as_ref() == Some(replid));
    // `histories` also lists the streams of restarted primaries, which may be newer than the record's: skip those.
    let mut earlier = histories
        .iter()
        .take_while(|known| Some(*known) != record.stream.as_ref());
    let place = earlier.position(|known| known == replid);
    place.or(is_last.then_some(histories.len()))
}

/// Returns how far an instance has got in the group's history, if its data shows that.
pub(super) fn progress_in_history(
    builder: &PlanBuilder<'_>,
    record: &Durability,
    info: &InstanceInfo,
) -> Option<Progress> {
    let place = |at: ReplicationPosition| {
        if Some(&at.replid) == record.stream.as_ref() {
            return Some(Progress::Present(at.offset));
        }
        let (stream, offset) = (earlier_stream(builder, record, &at.replid)?, at.offset);
        Some(Progress::Earlier { stream, offset })
    };
    let own = info.position().filter(|_| !is_flushed(info))?;
    let parent = info.fork_position();
    // A repointed replica shows the new id at once, but below the fork its offset belongs to the parent's stream.
    let mut forks = builder
        .group
        .switches
        .iter()
        .rev()
        .filter_map(|switch| switch.fork.as_ref());
    let fork = forks.find(|fork| parent.as_ref().is_some_and(|parent| parent.replid == fork.replid));
    let below_fork = fork
        .filter(|fork| own.offset < fork.first)
        .map(|fork| ReplicationPosition {
            offset: own.offset,
            ..fork.position()
        });
    // The primary draws a new id when it saves its start fence, and may fail before that is on record. Offsets continue.
    let continued = parent.map(|parent| ReplicationPosition {
        offset: own.offset,
        ..parent
    });
    below_fork
        .and_then(place)
        .or_else(|| place(own))
        .or_else(|| place(continued?))
}

/// Returns the instances whose acknowledgements may count for the primary: the confirmers, and any other replica that answers.
pub(super) fn possible_confirmers(builder: &PlanBuilder<'_>, record: &Durability) -> BTreeSet<Address> {
    let others = builder.group.replicas().filter(|(address, member)| {
        let points_at_primary =
            |info: Arc<InstanceInfo>| info.primary == Some(builder.group.primary) || info.has_stepped_down();
        // Until the first barrier, the writes from before a switch may be on the former primary alone.
        let may_have_writes = record.required == 0 || answer(builder, **address).is_some_and(points_at_primary);
        // If that one seems unrelated, it is either absent or has moved its files, so it still counts.
        let is_former_primary = builder
            .group
            .last_promotion()
            .is_some_and(|last| last.from == **address);
        may_have_writes && (member.quarantine.is_none() || record.required == 0 && is_former_primary)
    });
    let is_counted =
        |address: &&Address| !defects::is_on(Mutation::AbsentConfirmerIgnored) || answer(builder, **address).is_some();
    record
        .confirmers
        .keys()
        .filter(is_counted)
        .chain(others.map(|(address, _)| address))
        .copied()
        .collect()
}

/// Whether the recorded primary's process answers as a replica, and so takes no writes. One that has fallen silent may be a master
/// again: its last INFO can be from a switchover that was rolled back.
fn has_stepped_down(builder: &PlanBuilder<'_>, record: &Durability) -> bool {
    let info = primary_as_replica(builder).filter(|_| builder.accepts_commands(builder.group.primary));
    info.is_some_and(|info| !info.loading && record.process.as_ref() == Some(&info.run_id))
}

/// Returns what a failover for this purpose has to show.
pub(crate) fn check_for(builder: &PlanBuilder<'_>, purpose: SelectionPurpose) -> DurabilityCheck {
    match purpose {
        _ if !builder.group.manages_minimum() => DurabilityCheck::default(),
        // An operator who gives up a region accepts the loss of what only that region has.
        _ if builder.input.is_taken_over() => DurabilityCheck::Waived,
        SelectionPurpose::Outage
        | SelectionPurpose::Forced
        | SelectionPurpose::Returned { .. }
        | SelectionPurpose::Emptied => DurabilityCheck::All,
        // In a switchover the healthy primary has every write, and waits for the candidate to catch up.
        SelectionPurpose::Standby
        | SelectionPurpose::Planned
        | SelectionPurpose::Coordinated
        | SelectionPurpose::Twin => DurabilityCheck::Waived,
        SelectionPurpose::OldData | SelectionPurpose::Override => DurabilityCheck::Waived,
    }
}

/// Checks that the promotion of `candidate` loses no confirmed write.
pub(crate) fn check(builder: &PlanBuilder<'_>, candidate: Address) -> Result<(), Unconfirmed> {
    let Some(record) = builder.group.active_durability() else {
        return Ok(());
    };
    if builder.group.unproven {
        return Err(Unconfirmed::Restored);
    }
    let own = witness(builder, record, candidate)
        .and_then(|witness| witness.progress)
        .unwrap_or_default();
    let (mut absent, mut restarted, mut ahead, mut undated) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for address in possible_confirmers(builder, record) {
        match witness(builder, record, address) {
            None => absent.push(address),
            Some(Witness { progress: None, .. }) => undated.push(address),
            Some(Witness { progress, .. }) if progress > Some(own) && !defects::is_on(Mutation::LaggingCandidate) => {
                ahead.push((progress, address))
            }
            Some(Witness { before_resync, .. }) if before_resync > own && address != candidate => undated.push(address),
            Some(Witness { vouches: false, .. }) => restarted.push(address),
            Some(_) => {}
        }
    }
    let unknown = absent.len() + undated.len() + record.unidentified as usize;
    let is_fenced = has_stepped_down(builder, record) || defects::is_on(Mutation::LonePrimaryReplaced);
    let required = record.required.max(is_fenced.into()) as usize;
    if unknown + ahead.len() + restarted.len() < required {
        return Ok(());
    }
    Err(if required == 0 {
        Unconfirmed::Unprotected
    } else if !absent.is_empty() && unknown + restarted.len() >= required {
        Unconfirmed::Absent(absent)
    } else if let Some((_, address)) = ahead.iter().max() {
        Unconfirmed::Behind(*address)
    } else {
        undated
            .iter()
            .chain(&restarted)
            .next()
            .map_or(Unconfirmed::Unidentified, |address| Unconfirmed::Restarted(*address))
    })
}

/// Returns the confirmers that a failover would wait for, if the primary failed now. Empty if enough of the others can show
/// what they have confirmed.
pub fn awaited_confirmers(input: &PlannerInput<'_>, now: Instant) -> Vec<Address> {
    let Some(record) = input.group.active_durability() else {
        return Vec::new();
    };
    let state = PlannerState::new(now);
    let builder = PlanBuilder::new(input, &state, now);
    let absent = Vec::from_iter(
        record
            .confirmers
            .keys()
            .copied()
            .filter(|address| witness(&builder, record, *address).is_none_or(|witness| !witness.vouches)),
    );
    let is_enough = absent.len() + (record.unidentified as usize) < record.required as usize;
    if is_enough { Vec::new() } else { absent }
}
