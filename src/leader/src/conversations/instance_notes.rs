//! Keeps the groups' [`InstanceNotes`] up to date: which members are open, and how their `cfgserver run` fares.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cfgserver_model::text::truncate;
use cfgserver_model::{Address, DurationMs, Group, GroupId, GroupName, InstanceNotes, Instant, RunId, RunState, Term};
use cfgserver_protocol::RunReport;
use cfgserver_state::{CREDENTIALS_LEVEL, Command, State};

use crate::conversations::credentials::open_processes;
use crate::conversations::{LeaderContext, QUERY_TIMEOUT, at_once, within};

/// The last report of each `cfgserver run`.
#[derive(Debug, Default)]
pub struct RunReports {
    /// For each member: when the report came, and its fault.
    of_members: BTreeMap<Address, (Instant, Option<Arc<str>>)>,
    /// For each instance that waits to start and is no member: when the report came, and why the instance waits.
    waiting: BTreeMap<GroupId, BTreeMap<Address, (Instant, Arc<str>)>>,
}

/// A `run` reports every five seconds.
const SILENT_MS: DurationMs = 30_000;
/// Interval between looks while the state does not change, for the reports and the checks of instances.
const IDLE_MS: DurationMs = 5_000;
/// Shortest interval between looks. It grows with the fleet.
const PAUSE_MS_MIN: DurationMs = 200;
const GROUPS_AT_ONCE: usize = 16;
const FAULT_BYTES_MAX: usize = 500;
/// Maximum number of waiting instances that are remembered for a group. Further ones are ignored.
const WAITING_MAX: usize = 16;

/// Remembers the report of a `cfgserver run`.
pub fn receive_run_report(context: &dyn LeaderContext, name: &GroupName, report: &RunReport) {
    let state = context.state();
    let Some(group) = state.group_named(name.as_str()) else { return };
    let is_sender =
        |address: &&Address| report.instance.is_at(**address, group.hosts.get(address).map(|host| host.as_str()));
    let fault: Option<Arc<str>> = report.fault.as_deref().map(|fault| truncate(fault, FAULT_BYTES_MAX).into());
    let now = context.now();
    let mut reports = context.run_reports();
    if let Some(address) = group.addresses().find(is_sender) {
        reports.of_members.insert(group.canonical_address(*address), (now, fault));
    } else if let Some(ip) = report.instance.ips.first() {
        let address = Address { ip: *ip, port: report.instance.port };
        let waiting = reports.waiting.entry(group.id).or_default();
        waiting.remove(&address);
        // The `run` of an instance that was removed on purpose is not ready either, but that is no problem.
        if let Some(fault) = fault
            && report.is_starting
            && waiting.len() < WAITING_MAX
        {
            waiting.insert(address, (now, fault));
        }
    }
}

impl RunReports {
    pub(super) fn has_heard_from(&self, member: &Address) -> bool {
        self.of_members.contains_key(member)
    }

    fn forget_outdated(&mut self, state: &State, now: Instant) {
        self.of_members.retain(|address, _| state.group_at(*address).is_some());
        self.waiting.retain(|_, waiting| {
            waiting.retain(|address, (at, _)| now.since(*at) < SILENT_MS && state.group_at(*address).is_none());
            !waiting.is_empty()
        });
    }

    fn waiting_for(&self, group: GroupId) -> BTreeMap<Address, Arc<str>> {
        let waiting = self.waiting.get(&group).into_iter().flatten();
        waiting.map(|(address, (_, why))| (*address, why.clone())).collect()
    }
}

/// Commits changes of the notes, until this term's leadership ends.
pub async fn keep_instance_notes(context: &dyn LeaderContext, term: Term) {
    *context.run_reports() = RunReports::default();
    let mut listening_since = context.now();
    let mut looked_at = context.now();
    while context.term() == Some(term) {
        let state = context.state();
        // No report could arrive while this node was stalled or cut off.
        if context.now().since(looked_at) > SILENT_MS / 2 || !context.holds_lease() {
            listening_since = context.now();
        }
        looked_at = context.now();
        // The notes are not worth the end of the rollback period.
        if state.header().level >= CREDENTIALS_LEVEL {
            context.run_reports().forget_outdated(&state, looked_at);
            let look = async |group: &Arc<Group>| {
                let open = open_processes(context, term, group).await;
                let waiting = context.run_reports().waiting_for(group.id);
                let notes = InstanceNotes { open, runs: run_states(context, group, listening_since), waiting };
                (notes != *group.notes).then_some((group.id, notes))
            };
            let changed: Vec<Option<(GroupId, InstanceNotes)>> =
                at_once(GROUPS_AT_ONCE, state.groups().map(look)).await;
            let groups: BTreeMap<GroupId, InstanceNotes> = changed.into_iter().flatten().collect();
            if !groups.is_empty() {
                within(context, QUERY_TIMEOUT, context.propose(Command::NoteInstances { groups }, None)).await;
            }
        }
        let (revision, pause_ms) = (state.revision(), PAUSE_MS_MIN + state.group_count() as DurationMs);
        drop(state);
        context.wait_for_change((revision, term), context.now().plus(IDLE_MS)).await;
        context.sleep(Duration::from_millis(pause_ms.min(IDLE_MS))).await;
    }
}

/// Returns the state of each `cfgserver run` that has reported for its present process, or waits to start the next one.
fn run_states(context: &dyn LeaderContext, group: &Group, listening_since: Instant) -> BTreeMap<RunId, RunState> {
    let mut states = BTreeMap::new();
    if !group.is_supervised {
        return states;
    }
    let now = context.now();
    for (address, member) in &group.members {
        let Some(process) = &member.run_id else { continue };
        let sighting = context.sightings().sighting(group.id, *address);
        let is_down = sighting.as_ref().is_some_and(|seen| seen.verdict.is_down());
        let info = sighting.and_then(|seen| seen.last_info);
        let uptime_ms = info.filter(|info| info.run_id == *process).map_or(0, |info| info.uptime_s * 1_000);
        let known = group.notes.runs.get(process);
        let report = context.run_reports().of_members.get(address).cloned();
        // An earlier report may be from the parent of the previous process.
        let report = report.filter(|(at, _)| known.is_some() || is_down || now.since(*at) + 1_000 < uptime_ms);
        let state = match report.filter(|(at, _)| now.since(*at) < SILENT_MS) {
            Some((_, fault)) => Some(fault.map_or(RunState::Working, RunState::NotReady)),
            None if now.since(listening_since) >= SILENT_MS => known.map(|_| RunState::Silent),
            None => known.cloned(),
        };
        states.extend(state.map(|state| (process.clone(), state)));
    }
    states
}
