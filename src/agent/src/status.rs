//! The agent's status: the JSON document that it writes, and the text that `agent status` prints.
//!
//! File I/O is in `state`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use cfgserver_model::text::{count_with_verb, format_duration};
use cfgserver_model::{Revision, Timestamp};
use cfgserver_state::proxies::UnroutedReason;
use serde::{Deserialize, Serialize};

use crate::deliver::DeliveryStatus;
use crate::state::pretty_json;
use crate::{RoutingTable, TrackerStatus};

/// A running agent writes its status at least this often.
pub const WRITE_INTERVAL_MS: u64 = 1_000;
/// An agent whose status is older than this counts as hung.
const STALE_MS: u64 = 5 * WRITE_INTERVAL_MS;
/// After this long without a reply from the node, which is polled twice a second, the addresses may
/// be stale.
const NO_REPLY_MS: u64 = 1_200;

/// The content of `status.json`, which a running agent writes for `agent status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AgentStatus {
    pub written: Timestamp,
    pub started: Timestamp,
    pub process_id: u32,
    pub version: String,
    pub config: String,
    /// Digest of the configuration that the agent runs with.
    pub config_digest: String,
    /// Whether the configuration file has changed since the agent started. Set by `agent status`.
    #[serde(skip)]
    pub reconfigured: bool,
    /// ID of the tracked cluster.
    pub cluster: Option<String>,
    pub following: TrackerStatus,
    pub groups: BTreeMap<String, GroupStatus>,
    /// Progress of applying the latest addresses to the proxy and the hook.
    pub delivering: DeliveryStatus,
    /// Why the nodes refuse the agent's reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report_denial: Option<String>,
}

/// The agent's view of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The primary's address; `None` if the group was never found.
    pub primary: Option<String>,
    /// Version of the group that this address comes from.
    pub version: Revision,
    /// Healthy replicas, if the proxy or the hook needs them.
    pub replicas: Vec<String>,
    /// When the agent learned of the last change of primary.
    pub moved: Option<Timestamp>,
    /// Whether the cluster lacks this group.
    pub missing: bool,
}

/// Builds the status of each named group.
pub fn groups(
    names: &BTreeSet<String>,
    table: &RoutingTable,
    following: &TrackerStatus,
) -> BTreeMap<String, GroupStatus> {
    let group = |name: &String| {
        let route = table.routes.get(name);
        let replicas = route.iter().flat_map(|route| &route.replicas);
        let status = GroupStatus {
            primary: route.map(|route| route.primary.to_string()),
            version: route.map_or(0, |route| route.version),
            replicas: replicas.map(ToString::to_string).collect(),
            moved: following.moved.get(name).copied(),
            missing: following.missing.contains(name),
        };
        (name.clone(), status)
    };
    names.iter().map(group).collect()
}

impl AgentStatus {
    /// Returns the reasons why the agent is not up to date; empty if it is. `running` says whether
    /// its process is alive.
    pub fn faults(&self, running: bool, now: Timestamp) -> Vec<String> {
        let mut faults = Vec::new();
        let age_ms = now.0.saturating_sub(self.written.0);
        if !running {
            faults.push("the agent is not running".to_owned());
        } else if age_ms > STALE_MS {
            faults.push(format!("the agent has not updated its status for {}", format_duration(age_ms)));
        }
        if running && self.reconfigured {
            faults.push(format!("{} has changed: restart the agent", self.config));
        }
        let following = &self.following;
        let silent_ms = following.last_reply.map_or(0, |reply| now.0.saturating_sub(reply.0));
        match &following.node {
            None => faults.push("no usable node: using the last known addresses".to_owned()),
            Some(node) if !following.in_contact => {
                faults.push(format!("node {node} is not in contact with a leader"));
            }
            Some(node) if silent_ms > NO_REPLY_MS => {
                faults.push(format!("node {node} has not replied for {}", format_duration(silent_ms)));
            }
            Some(_) if !following.complete => faults.push("not all groups have been looked up yet".to_owned()),
            Some(_) => {}
        }
        if self.groups.is_empty() && self.delivering.output.sentinels.is_empty() {
            faults.push("no group is tracked: no server in the proxy's file can track one".to_owned());
        }
        for (name, group) in &self.groups {
            match (group.missing, &group.primary) {
                (true, _) => faults.push(format!("the cluster has no group {name}")),
                (false, None) => faults.push(format!("group {name} was never found")),
                (false, Some(_)) if following.behind.contains(name) => {
                    faults.push(format!("the node has an older version of group {name} than the agent"));
                }
                (false, Some(_)) if following.contradicting.contains(name) => {
                    faults.push(format!("the node reports a different address for group {name} with the same version"));
                }
                (false, Some(_)) => {}
            }
        }
        if let Some(fault) = &following.save_fault {
            faults.push(format!("the state cannot be saved: {fault}"));
        }
        faults.extend(self.report_denial.clone());
        self.delivery_faults(now, &mut faults);
        faults
    }

    fn delivery_faults(&self, now: Timestamp, faults: &mut Vec<String>) {
        let delivering = &self.delivering;
        let output = &delivering.output;
        if let Some(reason) = delivering.refused.as_ref().or(output.fault.as_ref()) {
            faults.push(format!("not applied: {reason}"));
        } else if !delivering.started {
            faults.push("no addresses have been applied yet".to_owned());
        } else if let Some(since) = delivering.pending_since {
            let age_ms = now.0.saturating_sub(since.0);
            faults.push(format!("a change has been pending for {}", format_duration(age_ms)));
        }
        for (name, pool) in &output.pools {
            match &pool.fault {
                Some(fault) => faults.push(format!("pool {name} does not track pool {}: {fault}", pool.follows)),
                None if pool.waits => faults.push(format!(
                    "a planned change to pool {name} is waiting for the cluster to permit a proxy restart"
                )),
                None => {}
            }
        }
        if let Some(fault) = &output.names_fault {
            faults.push(format!(
                "servers use addresses instead of host names, so primary changes restart the proxy: {fault}"
            ));
        }
        for unrouted in &output.unrouted {
            let (server, address) = (&unrouted.server, &unrouted.address);
            match unrouted.why {
                UnroutedReason::NoReplica => faults.push(format!("reads from {server} fail: it has no replica")),
                UnroutedReason::NotApplied => {
                    faults.push(format!("{server} still points to the old primary {address}"))
                }
                // A server without a group is not a fault: the cluster may not be meant to manage that Redis.
                UnroutedReason::NoGroup => {}
            }
        }
        for server in &output.stuck {
            faults.push(format!("{} keeps its address: {}", server.server, server.reason));
        }
        faults.extend(output.service_fault.clone());
        if output.child.as_ref().is_some_and(|child| child.pid.is_none()) {
            faults.push("the proxy is not running".to_owned());
        }
        if let Some(hook) = &output.hook {
            match &hook.fault {
                Some(fault) => faults.push(format!("the hook failed: {fault}")),
                None if hook.pending => faults.push("the hook has not run for the latest change yet".to_owned()),
                None => {}
            }
        }
    }

    /// Renders the status as JSON, including the problems derived from it at `now`.
    pub fn to_json(&self, running: bool, now: Timestamp) -> String {
        #[derive(Serialize)]
        struct Document<'s> {
            running: bool,
            /// Empty: the agent is up to date.
            faults: Vec<String>,
            #[serde(flatten)]
            status: &'s AgentStatus,
        }
        let document = Document { running, faults: self.faults(running, now), status: self };
        pretty_json(&document).unwrap_or_default()
    }

    /// Renders the status as text, including the problems derived from it at `now`.
    pub fn to_text(&self, running: bool, now: Timestamp) -> String {
        let mut text = String::new();
        let ago = |then: Timestamp| format!("{} ago", format_duration(now.0.saturating_sub(then.0)));
        let mut line = |name: &str, value: String| {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{name:<10} {value}");
        };
        let following = &self.following;
        line(
            "agent",
            match running {
                true => format!("running, process {}, started {}", self.process_id, ago(self.started)),
                false => format!("not running, last status {}", ago(self.written)),
            },
        );
        line("config", self.config.clone());
        line("cluster", self.cluster.clone().unwrap_or_else(|| "not known yet".to_owned()));
        line(
            "node",
            match (&following.node, following.connected_at) {
                (Some(node), Some(connected_at)) => {
                    let contact = if following.in_contact { "in contact" } else { "NOT in contact" };
                    format!("{node}, connected {}, {contact} with a leader", ago(connected_at))
                }
                _ => match following.last_reply {
                    Some(reply) => format!("none, last reply {}", ago(reply)),
                    None => "none".to_owned(),
                },
            },
        );
        for (node, fault) in &following.faults {
            line("", format!("{node}: {} ({})", fault.reason, ago(fault.at)));
        }
        self.output_lines(&mut line, &ago);
        text.push_str(&self.group_table(&ago));
        let faults = self.faults(running, now);
        match faults.as_slice() {
            [] => text.push_str("up to date\n"),
            faults => {
                text.push_str("NOT up to date:\n");
                for fault in faults {
                    let _ = writeln!(text, "  {fault}");
                }
            }
        }
        text
    }

    fn output_lines(&self, line: &mut impl FnMut(&str, String), ago: &impl Fn(Timestamp) -> String) {
        let output = &self.delivering.output;
        let when = |then: Option<Timestamp>| then.map_or_else(|| "not yet".to_owned(), ago);
        if let Some(file) = &output.file {
            line("file", format!("{}, written {}", file.display(), when(output.written)));
            let down = output.proxy_down_ms.map_or_else(String::new, |ms| format!(", took {ms} ms"));
            line("restart", format!("{}{down}", when(output.restarted)));
        }
        if output.named > 0 {
            let servers = count_with_verb(output.named as u64, "server", ["is", "are"]);
            line("names", format!("{servers} updated without a restart"));
        }
        if let [first, more @ ..] = output.other_ports.as_slice() {
            let more = match more.len() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            let why = "instances use different ports, so a primary change to another port restarts the proxy";
            line("names", format!("{first}{more}: {why}"));
        }
        if let Some(child) = &output.child {
            let process = match (child.pid, child.started) {
                (Some(pid), Some(started)) => format!("process {pid}, started {}", ago(started)),
                (Some(pid), None) => format!("process {pid}"),
                (None, _) => "not running".to_owned(),
            };
            let last_exit = child.last_exit.as_ref().map_or_else(String::new, |exit| format!(", last exit: {exit}"));
            let restarts = child.restarts;
            line("proxy", format!("{process}, restarts after an exit: {restarts}{last_exit}"));
        }
        if let Some(hook) = &output.hook {
            let pending = if hook.pending { ", a change is pending" } else { "" };
            line("hook", format!("succeeded {}{pending}", when(hook.last_success)));
        }
        for (name, pool) in &output.pools {
            let runs = pool.runs.map_or_else(|| "none yet".to_owned(), |version| version.to_string());
            let versions = format!("version {runs} of {}", pool.newest);
            line("pool", format!("{name} tracks cluster pool {}, {versions}", pool.follows));
        }
        for (pool, fault) in &self.following.pool_faults {
            line("", format!("pool {pool}: cannot get its topology from the node: {fault}"));
        }
        for server in &output.unfollowed {
            line("", format!("{} is not tracked: {}", server.server, server.reason));
        }
        if let Some(since) = self.delivering.pending_since {
            line("pending", format!("a change, {}", ago(since)));
        }
    }

    fn group_table(&self, ago: &impl Fn(Timestamp) -> String) -> String {
        let head = ["group", "primary", "version", "moved", "replicas"].map(str::to_owned);
        let mut rows = vec![head];
        for (name, group) in &self.groups {
            let primary = group.primary.clone().unwrap_or_else(|| "unknown".to_owned());
            let missing = if group.missing { " (not in the cluster)" } else { "" };
            rows.push([
                name.clone(),
                format!("{primary}{missing}"),
                group.version.to_string(),
                group.moved.map_or_else(|| "-".to_owned(), ago),
                group.replicas.join(" "),
            ]);
        }
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..5).map(width).collect();
        let mut text = String::new();
        for row in &rows {
            let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
            text.push_str(cells.join("  ").trim_end());
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests;
