//! Tracks the work that `apply` has started: moves of groups to other instances, and the rollout of
//! Redis settings, whose progress it prints.

use std::collections::BTreeSet;
use std::io::IsTerminal;

use cfgserver_client::ask::{EXIT_OK, EXIT_PENDING, NodeClient};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::terminal::say_sanitized;
use cfgserver_io::clock::Clock;
use cfgserver_io::complain;
use cfgserver_maintenance::fleet::{FleetPlan, FleetPlanLine, FleetRefusal, RefusalCode};
use cfgserver_maintenance::rollout::SettingsReport;
use cfgserver_model::text::{count, format_duration};
use cfgserver_model::{DurationMs, Instant};
use cfgserver_redis::request;
use cfgserver_state::RolloutStage;

use super::run::{APPLY_POLL_INTERVAL_MS, APPLY_STALL_TIMEOUT_MS, utc};
use crate::fleet_file::FleetRequests;

/// Shortest time between two lines with the number of updated instances.
const PROGRESS_EVERY_MS: DurationMs = 2_000;

/// Waits until the rollout ends, and returns the exit code. Keeps waiting if the leader or the
/// connected node goes away.
pub(super) async fn wait_for_rollout(node: &mut NodeClient, nodes: &ClusterClient, json: bool) -> anyhow::Result<u8> {
    let clock = Clock::start();
    let (mut last, mut answered) = (String::new(), clock.now());
    let mut progress_at: Option<Instant> = None;
    loop {
        match ask(node).await {
            Ok(report) => {
                answered = clock.now();
                let line = match std::io::stdout().is_terminal() {
                    true => for_people(&report),
                    false => event(&report).map(|event| format!("{} {event}", utc(clock.wall()))),
                };
                // Compare events without their timestamps, so that a repeated event is printed only once.
                let key = event(&report).unwrap_or_default();
                let is_progress = report.rollout.as_ref().is_some_and(|rollout| rollout.stage == RolloutStage::Rest);
                let is_due = !is_progress || progress_at.is_none_or(|at| answered.since(at) >= PROGRESS_EVERY_MS);
                if key != last && is_due {
                    if let Some(line) = line
                        && !json
                    {
                        say_sanitized(&format!("{line}\n"));
                    }
                    last = key;
                    progress_at = is_progress.then_some(answered);
                }
                match report.rollout.as_ref().map(|rollout| &rollout.stage) {
                    None | Some(RolloutStage::Done) => return Ok(ended(&report, json)),
                    Some(RolloutStage::Stopped { .. }) => return Ok(EXIT_PENDING),
                    Some(_) if report.paused => {
                        nodes.print_error(
                            "cfgserver: maintenance is paused, so the rollout is on hold: cfgserver maintenance resume",
                        );
                        return Ok(EXIT_PENDING);
                    }
                    Some(_) => {}
                }
            }
            Err(error) => {
                let is_late = clock.now().since(answered) >= APPLY_STALL_TIMEOUT_MS;
                node.replace(nodes, error, is_late).await?;
            }
        }
        clock.sleep_until(clock.now().plus(APPLY_POLL_INTERVAL_MS)).await;
    }
}

async fn ask(node: &mut NodeClient) -> anyhow::Result<SettingsReport> {
    let report = node.query_document(request(["CFG", "ROLLOUT"]), "the node's rollout").await?;
    report.map_err(|refusal| anyhow::anyhow!(refusal))
}

/// Formats the rollout stage as a log line. Returns `None` for a stage that takes no time.
fn event(report: &SettingsReport) -> Option<String> {
    let rollout = report.rollout.as_ref()?;
    match &rollout.stage {
        RolloutStage::Begun => None,
        RolloutStage::First(first) => Some(format!("first group={}", first.group)),
        RolloutStage::Soaking { first, .. } => {
            Some(format!("soaking group={} for-ms={}", first.group, rollout.wanted.soak_ms))
        }
        RolloutStage::Rest => Some(format!("rest as-wanted={} instances={}", report.as_wanted, report.instances)),
        RolloutStage::Stopped { group, instance, reason } => {
            Some(format!("stopped group={group} instance={instance} reason={reason:?}"))
        }
        RolloutStage::Done => Some(format!("rolled-out as-wanted={} instances={}", report.as_wanted, report.instances)),
    }
}

fn for_people(report: &SettingsReport) -> Option<String> {
    let done = format!("{} of {} up to date", report.as_wanted, count(report.instances, "instance"));
    Some(match &report.rollout.as_ref()?.stage {
        RolloutStage::Begun => return None,
        RolloutStage::First(first) => format!("Updating {} first", first.group),
        RolloutStage::Soaking { first, .. } => {
            format!(
                "{} is up to date; the other groups follow in {}",
                first.group,
                format_duration(report.soak_left_ms)
            )
        }
        RolloutStage::Rest => format!("Updating the other groups: {done}"),
        RolloutStage::Stopped { group, instance, reason } => {
            format!("STOPPED  {instance} ({group}) {reason}\n{done}. Fix the cause and apply again.")
        }
        RolloutStage::Done => done,
    })
}

fn ended(report: &SettingsReport, json: bool) -> u8 {
    if !json {
        for left in &report.left_alone {
            let (reason, first) = (&left.reason, left.examples.first().map_or("", String::as_str));
            complain!("cfgserver: {} skipped, such as {first}: {reason}", count(left.instances, "instance"));
        }
        if let Some(first) = report.unsaved.first() {
            let number = count(report.unsaved.len() as u64, "instance");
            complain!(
                "cfgserver: {number} would lose settings on restart, such as {first}: CONFIG REWRITE failed there"
            );
        }
    }
    if report.settings.is_empty() && report.left_alone.is_empty() { EXIT_OK } else { EXIT_PENDING }
}

/// Returns the groups whose instances the plan changes, including the new groups of splits and the groups that merges end.
pub(super) fn moved_groups(plan: &FleetPlan) -> BTreeSet<String> {
    let moved = plan.changes.iter().filter_map(|change| match change {
        FleetPlanLine::ChangeInstances { group, .. }
        | FleetPlanLine::SplitGroup { group, .. }
        | FleetPlanLine::MergeGroup { group, .. } => Some(group.to_string()),
        _ => None,
    });
    moved.collect()
}

/// Whether the moves of the groups in `begun` were aborted: the new plan would move or create one of them again, or can
/// no longer do that. Its other refusals prove nothing, because a later `apply` may have changed the rest of the fleet.
pub(super) fn was_aborted(plan: &FleetPlan, begun: &BTreeSet<String>) -> bool {
    let is_added = |change: &FleetPlanLine| matches!(change, FleetPlanLine::AddGroup { group, .. } if begun.contains(group.as_str()));
    let is_refused = |refusal: &FleetRefusal| match (&refusal.code, refusal.place.as_slice()) {
        // This one names the group to be split, not the new one. The file asks for no split that was not accepted.
        (RefusalCode::CannotSplit, _) => !begun.is_empty(),
        (RefusalCode::CannotJoin, [section, group]) => section == "groups" && begun.contains(group),
        _ => false,
    };
    plan.refused.iter().any(is_refused) || plan.changes.iter().any(is_added) || !moved_groups(plan).is_disjoint(begun)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::pools::PoolName;
    use cfgserver_model::{GroupMode, GroupName};

    use super::*;

    fn refused(code: RefusalCode, place: &[&str]) -> FleetPlan {
        let place = place.iter().map(ToString::to_string).collect();
        let refusal = FleetRefusal { code, place, lines: Vec::new(), option: String::new() };
        FleetPlan { refused: vec![refusal], ..FleetPlan::default() }
    }

    #[test]
    fn a_split_that_is_planned_anew_or_refused_was_given_up() {
        let split = FleetPlanLine::SplitGroup {
            pool: PoolName::new("p").unwrap(),
            group: GroupName::new("new").unwrap(),
            from: GroupName::new("g").unwrap(),
            instances: Vec::new(),
            bytes: 0,
            keys: String::new(),
        };
        let anew = FleetPlan { changes: vec![split], ..FleetPlan::default() };
        let begun = moved_groups(&anew);
        assert_eq!(begun, BTreeSet::from(["new".to_owned()]));
        let cannot_split = refused(RefusalCode::CannotSplit, &["groups", "g"]);
        assert!(was_aborted(&anew, &begun) && was_aborted(&cannot_split, &begun));
        assert!(!was_aborted(&refused(RefusalCode::Invalid, &[]), &begun));
        assert!(!was_aborted(&FleetPlan::default(), &begun));
        assert!(!was_aborted(&cannot_split, &BTreeSet::new()), "it had begun nothing");
    }

    #[test]
    fn only_what_the_plan_says_of_a_moved_group_shows_that_its_move_was_aborted() {
        let begun = BTreeSet::from(["moved".to_owned()]);
        let added = |name| {
            let group = GroupName::new(name).unwrap();
            let primary = "10.0.0.1:6379".parse().unwrap();
            let line = FleetPlanLine::AddGroup { group, primary, replicas: Vec::new(), mode: GroupMode::default() };
            FleetPlan { changes: vec![line], ..FleetPlan::default() }
        };
        assert!(was_aborted(&refused(RefusalCode::CannotJoin, &["groups", "moved"]), &begun));
        assert!(was_aborted(&added("moved"), &begun));

        let split_by_a_later_apply = refused(RefusalCode::MovesKeys, &["pools", "sigma", "b-s2"]);
        assert!(!was_aborted(&split_by_a_later_apply, &begun));
        assert!(!was_aborted(&refused(RefusalCode::CannotJoin, &["groups", "other"]), &begun));
        assert!(!was_aborted(&added("other"), &begun));
    }
}
