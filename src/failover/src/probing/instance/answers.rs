//! Interprets an instance's replies to the probe.

use std::sync::Arc;

use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, Age, Aof, InstanceInfo, Mode, Role};
use cfgserver_state::foreign_sentinels::Hello;

use super::{Action, Finding, InstanceProbe, Turn};
use crate::detection::{PingAnswer, explained, parse_info, refuses_this_node, says_full, watchers};
use crate::probing::connection::{Open, Request, Slot};
use crate::probing::sighting_builder::seen_events;

const SAVE_POINTS_EVERY_MS: Age = 60_000;

impl InstanceProbe {
    pub(super) fn answered(&mut self, slot: Slot, request: Request, answer: &Reply, turn: &mut Turn<'_>) {
        let open = self.connection(slot).open();
        let asked_at = open
            .and_then(|open| open.ping_sent_at)
            .filter(|_| request == Request::Ping);
        if let Some(asked_at) = asked_at {
            turn.health.answered_after(turn.now.since(asked_at));
        }
        self.note_answer(slot, request, turn.now);
        match request {
            Request::Ping => self.take_ping(slot, answer, turn),
            Request::Info => {
                self.take_info(answer, turn);
                self.ask_save_points(slot, turn);
            }
            Request::Sentinels | Request::SentinelList => self.take_sentinels(slot, answer, turn),
            Request::SavePoints => self.sighting.save_points(has_save_points(answer)),
            Request::Name | Request::ScriptKill => {}
        }
    }

    fn take_ping(&mut self, slot: Slot, answer: &Reply, turn: &mut Turn<'_>) {
        let (meaning, text) = ping_answer(answer);
        self.detector.answered(meaning, turn.now);
        self.sighting.error(&explained(text));
        if text.starts_with("BUSY") {
            self.kill_script(slot, turn);
        }
        if slot != self.main && matches!(meaning, PingAnswer::Pong | PingAnswer::Busy) {
            turn.log(Finding::SecondAnswers);
            let silent = std::mem::replace(&mut self.main, slot);
            self.close(silent, turn);
        }
    }

    /// Sends SCRIPT KILL once while the instance is down, as Sentinel does. Only the leader does
    /// so, and not in mode `observe`. Redis refuses to kill a script that has written.
    fn kill_script(&mut self, slot: Slot, turn: &mut Turn<'_>) {
        let may = turn.leads && self.context.group.config.mode == Mode::Manage;
        if may && self.detector.verdict().is_down() && !self.sighting.has_script_killed() {
            turn.log(Finding::ScriptKilled);
            self.send(slot, Request::ScriptKill, turn);
            self.sighting.script_killed();
        }
    }

    fn take_info(&mut self, answer: &Reply, turn: &mut Turn<'_>) {
        match answer {
            Reply::Bulk(text) => match parse_info(text) {
                Ok(facts) => self.take_facts(Arc::new(facts), text, turn),
                Err(error) => self.miss_info(&error.to_string(), turn),
            },
            // The first answer on a new connection, whatever the request was, and the last one.
            Reply::Error(text) if says_full(text) => {
                self.detector.answered(PingAnswer::Locked, turn.now);
                self.sighting.error(text);
            }
            Reply::Error(text) => self.miss_info(&explained(text), turn),
            _ => self.miss_info("info is no text", turn),
        }
    }

    pub(super) fn take_facts(&mut self, mut facts: Arc<InstanceInfo>, text: &[u8], turn: &mut Turn<'_>) {
        if facts.takes_writes && self.detector.rules().recorded == Role::Primary {
            facts = Arc::new(InstanceInfo::clone(&facts).of_primary());
        }
        let seen = self.detector.informed(&facts, turn.now);
        self.sighting.informed(facts, text, turn.now);
        let events = seen_events(&self.context.group, self.address, seen);
        turn.actions.extend(events.map(Action::Announce));
    }

    /// Requests the save points once per connection, and periodically from an instance without any.
    /// A failover does not wait for such an instance, which would lose data if an operator has
    /// enabled snapshots since.
    fn ask_save_points(&mut self, slot: Slot, turn: &mut Turn<'_>) {
        let has_aof = self.sighting.facts().is_none_or(|facts| facts.aof != Aof::Off);
        let (is_ephemeral, now) = (self.sighting.is_ephemeral(), turn.now);
        let is_due = |open: &mut Open| {
            let asked_at = open.save_points_asked_at;
            asked_at.is_none_or(|at| is_ephemeral && now.since(at) >= SAVE_POINTS_EVERY_MS)
        };
        if !has_aof && self.connection(slot).open().is_some_and(is_due) {
            self.send(slot, Request::SavePoints, turn);
        }
    }

    /// Logs that INFO is unusable. The replicas of such a primary are never discovered, so it
    /// cannot be failed over, and the operator must learn that before it dies.
    fn miss_info(&mut self, error: &str, turn: &mut Turn<'_>) {
        if self.sighting.info_error(error) {
            turn.log(Finding::UnusableInfo(error.to_owned()));
        }
    }

    /// Handles the replies that detect Sentinels of other clusters on the instance. Subscribing to
    /// their hello channel would cost a connection per instance, so the subscriber count is
    /// requested with each INFO, and the client list only if it is not zero.
    fn take_sentinels(&mut self, slot: Slot, answer: &Reply, turn: &mut Turn<'_>) {
        match answer {
            Reply::Array(items) if matches!(items.get(1), Some(Reply::Integer(count)) if *count > 0) => {
                self.send(slot, Request::SentinelList, turn);
            }
            // Not sent again on this connection: a forbidden request only fills the instance's log.
            Reply::Error(_) => {
                if let Some(open) = self.connection(slot).open() {
                    open.hides_sentinels = true;
                }
            }
            Reply::Bulk(list) => {
                let group = self.context.group.id;
                let hello = |id, ip| Hello {
                    group,
                    id,
                    address: Address { ip, port: 0 },
                };
                let found = watchers(list).into_iter().map(|watcher| hello(watcher.id, watcher.ip));
                turn.actions.extend(found.map(Action::NoteSentinel));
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
fn ping_answer(answer: &Reply) -> (PingAnswer, &str) {
    match answer {
        Reply::Simple(text) if text == "PONG" => (PingAnswer::Pong, ""),
        Reply::Error(text) if text.starts_with("LOADING") || text.starts_with("MASTERDOWN") => (PingAnswer::Busy, text),
        Reply::Error(text) if refuses_this_node(text) => (PingAnswer::Locked, text),
        Reply::Error(text) => (PingAnswer::Unacceptable, text),
        _ => (PingAnswer::Unacceptable, "unexpected answer to ping"),
    }
}
