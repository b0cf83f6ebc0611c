//! Interprets an instance's replies to the probe.

use std::sync::Arc;

use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, AofState, DurationMs, GroupMode, InstanceInfo, Role};
use cfgserver_state::foreign_sentinels::SentinelHello;

use super::{InstanceProbe, ProbeAction, ProbeLogEntry, ProbeTurn};
use crate::detection::{
    PingReply, is_access_error, is_maxclients_error, parse_info, sentinel_subscribers, with_rename_hint,
};
use crate::probing::connection::{ConnectionSlot, OpenProbeConnection, ProbeRequest};
use crate::probing::sighting_builder::info_events;

const SAVE_POINTS_EVERY_MS: DurationMs = 60_000;

impl InstanceProbe {
    pub(super) fn answered(
        &mut self,
        slot: ConnectionSlot,
        request: ProbeRequest,
        answer: &Reply,
        turn: &mut ProbeTurn<'_>,
    ) {
        let open = self.connection(slot).open();
        let asked_at = open
            .and_then(|open| open.ping_sent_at)
            .filter(|_| request == ProbeRequest::Ping);
        if let Some(asked_at) = asked_at {
            turn.health.record_ping_latency(turn.now.since(asked_at));
        }
        self.note_answer(slot, request, turn.now);
        match request {
            ProbeRequest::Ping => self.take_ping(slot, answer, turn),
            ProbeRequest::Info => {
                self.take_info(answer, turn);
                self.ask_save_points(slot, turn);
            }
            ProbeRequest::Sentinels | ProbeRequest::SentinelList => self.take_sentinels(slot, answer, turn),
            ProbeRequest::SavePoints => self.sighting.save_points(has_save_points(answer)),
            ProbeRequest::Name | ProbeRequest::ScriptKill => {}
        }
    }

    fn take_ping(&mut self, slot: ConnectionSlot, answer: &Reply, turn: &mut ProbeTurn<'_>) {
        let (meaning, text) = ping_answer(answer);
        self.detector.on_ping_reply(meaning, turn.now);
        self.sighting.error(&with_rename_hint(text));
        if text.starts_with("BUSY") {
            self.kill_script(slot, turn);
        }
        if slot != self.main && matches!(meaning, PingReply::Pong | PingReply::Busy) {
            turn.log(ProbeLogEntry::SecondAnswers);
            let silent = std::mem::replace(&mut self.main, slot);
            self.close(silent, turn);
        }
    }

    /// Sends SCRIPT KILL once while the instance is down, as Sentinel does. Only the leader does
    /// so, and not in mode `observe`. Redis refuses to kill a script that has written.
    fn kill_script(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        let may = turn.is_leader && self.context.group.config.mode == GroupMode::Manage;
        if may && self.detector.verdict().is_down() && !self.sighting.has_script_killed() {
            turn.log(ProbeLogEntry::ScriptKilled);
            self.send(slot, ProbeRequest::ScriptKill, turn);
            self.sighting.script_killed();
        }
    }

    fn take_info(&mut self, answer: &Reply, turn: &mut ProbeTurn<'_>) {
        match answer {
            Reply::Bulk(text) => match parse_info(text) {
                Ok(facts) => self.take_facts(Arc::new(facts), text, turn),
                Err(error) => self.miss_info(&error.to_string(), turn),
            },
            // The first answer on a new connection, whatever the request was, and the last one.
            Reply::Error(text) if is_maxclients_error(text) => {
                self.detector.on_ping_reply(PingReply::Locked, turn.now);
                self.sighting.error(text);
            }
            Reply::Error(text) => self.miss_info(&with_rename_hint(text), turn),
            _ => self.miss_info("info is no text", turn),
        }
    }

    pub(super) fn take_facts(&mut self, mut facts: Arc<InstanceInfo>, text: &[u8], turn: &mut ProbeTurn<'_>) {
        if facts.is_active_replica && self.detector.rules().recorded_role == Role::Primary {
            facts = Arc::new(InstanceInfo::clone(&facts).as_recorded_primary());
        }
        let seen = self.detector.on_info(&facts, turn.now);
        self.sighting.on_info(facts, text, turn.now);
        let events = info_events(&self.context.group, self.address, seen);
        turn.actions.extend(events.map(ProbeAction::Announce));
    }

    /// Requests the save points once per connection, and periodically from an instance without any.
    /// A failover does not wait for such an instance, which would lose data if an operator has
    /// enabled snapshots since.
    fn ask_save_points(&mut self, slot: ConnectionSlot, turn: &mut ProbeTurn<'_>) {
        let has_aof = self.sighting.facts().is_none_or(|facts| facts.aof != AofState::Off);
        let (is_ephemeral, now) = (self.sighting.is_ephemeral(), turn.now);
        let is_due = |open: &mut OpenProbeConnection| {
            let asked_at = open.save_points_asked_at;
            asked_at.is_none_or(|at| is_ephemeral && now.since(at) >= SAVE_POINTS_EVERY_MS)
        };
        if !has_aof && self.connection(slot).open().is_some_and(is_due) {
            self.send(slot, ProbeRequest::SavePoints, turn);
        }
    }

    /// Logs that INFO is unusable. The replicas of such a primary are never discovered, so it
    /// cannot be failed over, and the operator must learn that before it dies.
    fn miss_info(&mut self, error: &str, turn: &mut ProbeTurn<'_>) {
        if self.sighting.info_error(error) {
            turn.log(ProbeLogEntry::UnusableInfo(error.to_owned()));
        }
    }

    /// Handles the replies that detect Sentinels of other clusters on the instance. Subscribing to
    /// their hello channel would cost a connection per instance, so the subscriber count is
    /// requested with each INFO, and the client list only if it is not zero.
    fn take_sentinels(&mut self, slot: ConnectionSlot, answer: &Reply, turn: &mut ProbeTurn<'_>) {
        match answer {
            Reply::Array(items) if matches!(items.get(1), Some(Reply::Integer(count)) if *count > 0) => {
                self.send(slot, ProbeRequest::SentinelList, turn);
            }
            // Not sent again on this connection: a forbidden request only fills the instance's log.
            Reply::Error(_) => {
                if let Some(open) = self.connection(slot).open() {
                    open.hides_sentinels = true;
                }
            }
            Reply::Bulk(list) => {
                let group = self.context.group.id;
                let hello = |id, ip| SentinelHello {
                    group,
                    id,
                    address: Address { ip, port: 0 },
                };
                let found = sentinel_subscribers(list)
                    .into_iter()
                    .map(|watcher| hello(watcher.id, watcher.ip));
                turn.actions.extend(found.map(ProbeAction::NoteSentinel));
            }
            _ => {}
        }
    }
}

/// Parses the reply to `CONFIG GET save`; `None` if the command is refused, or the server has no
/// such setting.
fn has_save_points(answer: &Reply) -> Option<bool> {
    match answer {
        Reply::Array(items) => match items.as_slice() {
            [_, Reply::Bulk(points)] => Some(!points.is_empty()),
            _ => None,
        },
        _ => None,
    }
}

/// Classifies a reply to PING, and returns the error text to show.
fn ping_answer(answer: &Reply) -> (PingReply, &str) {
    match answer {
        Reply::Simple(text) if text == "PONG" => (PingReply::Pong, ""),
        Reply::Error(text) if text.starts_with("LOADING") || text.starts_with("MASTERDOWN") => (PingReply::Busy, text),
        Reply::Error(text) if is_access_error(text) => (PingReply::Locked, text),
        Reply::Error(text) => (PingReply::Unacceptable, text),
        _ => (PingReply::Unacceptable, "unexpected answer to ping"),
    }
}
