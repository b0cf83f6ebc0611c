//! Decides whether a candidate has every confirmed write. Each such write is on `required` confirmers. So the candidate has it, unless
//! that many are ahead of it or cannot show what they confirmed.

use std::fmt;

use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::{Address, Durability, DurabilityCheck, Instant};

use crate::planner::facts::group::Facts;
use crate::planner::facts::witnesses::{Witness, possible_confirmers, witness};
use crate::planner::input::PlannerInput;
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::state::PlannerState;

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
                write!(f, "waiting for {all}, which may have confirmed writes that this replica lacks")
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

/// Whether the recorded primary's process answers as a replica, and so takes no writes. One that has fallen silent may be a master
/// again: its last INFO can be from a switchover that was rolled back.
fn has_stepped_down(facts: &Facts<'_>, record: &Durability) -> bool {
    let primary = facts.demoted_primary().filter(|primary| facts.accepts_commands(primary.address));
    primary.is_some_and(|primary| !primary.info.loading && record.process.as_ref() == Some(&primary.info.run_id))
}

/// Returns what a failover for this purpose has to show.
pub(crate) fn check_for(facts: &Facts<'_>, purpose: SelectionPurpose) -> DurabilityCheck {
    match purpose {
        _ if !facts.group.manages_minimum() => DurabilityCheck::default(),
        // An operator who gives up a region accepts the loss of what only that region has.
        _ if facts.input.is_taken_over() => DurabilityCheck::Waived,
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
pub(crate) fn check(facts: &Facts<'_>, candidate: Address) -> Result<(), Unconfirmed> {
    let Some(record) = facts.group.active_durability() else {
        return Ok(());
    };
    if facts.group.unproven {
        return Err(Unconfirmed::Restored);
    }
    let own = witness(facts, record, candidate).and_then(|witness| witness.progress).unwrap_or_default();
    let (mut absent, mut restarted, mut ahead, mut undated) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for address in possible_confirmers(facts, record) {
        match witness(facts, record, address) {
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
    let is_fenced = has_stepped_down(facts, record) || defects::is_on(Mutation::LonePrimaryReplaced);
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
    let facts = Facts::new(input, &state, now);
    let absent = Vec::from_iter(
        record
            .confirmers
            .keys()
            .copied()
            .filter(|address| witness(&facts, record, *address).is_none_or(|witness| !witness.vouches)),
    );
    let is_enough = absent.len() + (record.unidentified as usize) < record.required as usize;
    if is_enough { Vec::new() } else { absent }
}
