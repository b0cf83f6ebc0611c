//! The brake on flapping: after two false alarms within an hour, a primary that still runs is replaced only after a wait, longer every
//! time, or when it has been down for 30 s. Told by the log's own time; where a wall clock jumped nothing can be said.

use std::collections::BTreeMap;

use cfgserver_model::{Address, FailoverKind, Group, Switch};
use cfgserver_state::{Command, CommandOutcome};

use super::exemptions::KNOWN_MS;
use super::{Invariant, NodeScene, Scene, nodes};
use crate::fact::Fact;
use crate::redis::Replica;

const WINDOW_MS: u64 = 3_600_000;
const FIRST_WAIT_MS: u64 = 30_000;
/// A primary that has been down for this long is not held back.
const DOWN_MS_MAX: u64 = 30_000;

#[derive(Default)]
pub(super) struct Brake {
    /// The first and the last time at which each member was found in sync with its primary, without a break.
    followed_at: BTreeMap<Address, (u64, u64)>,
}

/// The longest that the brake may hold a failover back: each automatic switch may have been a false alarm.
pub(super) fn longest_wait_ms(group: &Group) -> u64 {
    let switches = group.switches.iter().filter(|switch| switch.automatic).count();
    if switches >= 2 { DOWN_MS_MAX } else { 0 }
}

impl Invariant for Brake {
    fn name(&self) -> &'static str {
        "automatic switches are braked"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        for server in &scene.fleet().servers {
            if server.is_primary() || !server.running {
                self.followed_at.remove(&server.address);
            } else if matches!(server.replica, Replica::Up { stalled: None, .. }) {
                let now = scene.now();
                self.followed_at.entry(server.address).or_insert((now, now)).1 = now;
            }
        }
        let Fact::Committed { command, outcome: CommandOutcome::Done { .. }, before, after, .. } = fact else {
            return Ok(());
        };
        let Command::OpenFailover { group, kind: FailoverKind::Automatic, candidate, .. } = command.as_ref() else {
            return Ok(());
        };
        let (Some(group), now) = (before.group(*group), after.header().now) else {
            return Ok(());
        };
        // Whoever gives a region up wants all of its groups to move now.
        let is_taken_over = !before.header().takeovers.is_empty();
        // A primary that gets its role back is not replaced.
        if is_taken_over || *candidate == group.primary || nodes(scene).any(|node| node.skewed) {
            return Ok(());
        }
        // The process that was replaced runs on as a member, and had followed for a while before the present primary was lost.
        let is_false_alarm = |switch: &&Switch| {
            let former = scene.server_at(switch.from);
            let former = former.filter(|server| server.running && group.members.contains_key(&switch.from));
            let is_back = self.followed_at.get(&switch.from).is_some_and(|(first, last)| last - first > KNOWN_MS);
            switch.automatic && is_back && former.is_some_and(|server| Some(server.run_id()) == switch.from_run_id)
        };
        let recorded = group.primary_member().and_then(|member| member.run_id.clone());
        let primary = scene.server_at(group.primary);
        if !primary.is_some_and(|server| server.running && Some(server.run_id()) == recorded) {
            return Ok(());
        }
        let recent = group.switches.iter().filter(|switch| now.0 - switch.at.0 < WINDOW_MS);
        let recent = recent.filter(is_false_alarm);
        let count = recent.clone().count() as u32;
        let Some(last) = recent.clone().next_back().filter(|_| count >= 2) else {
            return Ok(());
        };
        scene.judges(self.name());
        let waited_ms = now.0 - last.at.0;
        // Unless a node has had no reply for that long, the primary has not been down for that long.
        let misses_it = |node: &NodeScene| {
            let pong_at = scene.received(node.id, group.id, group.primary).pong_at;
            pong_at.is_none_or(|at| scene.now() - at >= DOWN_MS_MAX)
        };
        if waited_ms < (FIRST_WAIT_MS << (count - 2)) && !nodes(scene).any(|node| misses_it(&node)) {
            return Err(format!("{}: switch {} after {waited_ms} ms", group.name, count + 1));
        }
        Ok(())
    }
}
