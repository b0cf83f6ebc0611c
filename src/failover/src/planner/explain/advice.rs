//! The advice for a group with `confirming-replicas` that has no primary.

use cfgserver_model::text::{format_duration, shell};
use cfgserver_model::{Address, Durability, Instant};

use crate::planner::facts::group::Facts;
use crate::planner::facts::restart::needs_recovery;
use crate::planner::input::PlannerInput;
use crate::planner::rules::best_data::{best_data, is_promotable};
use crate::planner::rules::purpose::SelectionPurpose;
use crate::planner::rules::selection::choose;
use crate::planner::rules::{confirmed_writes, recovery, restore};
use crate::planner::state::PlannerState;

/// Says what a group with `confirming-replicas` and without a primary waits for, and which command ends the wait.
pub fn recovery_advice(input: &PlannerInput<'_>, state: &PlannerState, now: Instant) -> Option<String> {
    let (facts, group) = (&Facts::new(input, state, now), input.group);
    let record = group.active_durability().filter(|_| group.failover.is_none())?;
    let (why, best) = if group.unproven {
        let why = "the nodes were restored, and the members do not all replicate from one primary";
        (why.to_owned(), restore::likely_primary(facts)?)
    } else if needs_recovery(facts) {
        let best = best_data(facts, record)?;
        (format!("the primary has restarted{}", obstacle(facts, record, best)), best)
    } else {
        let best = best_data(facts, record).filter(|_| group.outage.is_some())?;
        let selection = choose(facts, SelectionPurpose::Outage);
        if selection.chosen.is_some() || selection.wait().is_some() || best == group.primary {
            return None;
        }
        let why = match confirmed_writes::check(facts, best) {
            Err(why) => why.to_string(),
            Ok(()) => format!("{best} {}", selection.ineligible.get(&best)?),
        };
        (why, best)
    };
    // Only the leader knows whether the restarted primary syncs every write, so the choice is left to it.
    let options = if needs_recovery(facts) && is_promotable(facts, best) {
        "--allow-old-data".to_owned()
    } else {
        format!("--allow-old-data --to {best}")
    };
    let arguments = shell::operand_with(&group.name, &options);
    Some(format!("{why}. To go on now, at the risk of confirmed writes: cfgserver failover {arguments}"))
}

/// Continues the sentence that the primary has restarted.
fn obstacle(facts: &Facts<'_>, record: &Durability, best: Address) -> String {
    if facts.input.is_failover_off() {
        return ", and automatic failover is off".to_owned();
    }
    let is_missing = |address: &Address| {
        facts.answer(*address).is_none() && recovery::is_awaited(facts, record, *address, facts.now)
    };
    let missing = Vec::from_iter(facts.unquarantined().filter(is_missing).map(|address| address.to_string()));
    if !missing.is_empty() {
        let limit = facts.group.config.accept_loss_after_ms;
        let limit =
            limit.map_or_else(String::new, |ms| format!(", for at most {} unless it is loading", format_duration(ms)));
        return format!("; waiting for {}, which may have more{limit}", missing.join(", "));
    }
    if is_promotable(facts, best) {
        return ", and the members are being compared".to_owned();
    }
    format!("; {best} has the best data, but has priority 0 or is in another region")
}
