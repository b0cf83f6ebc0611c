//! Keeps a probe in line with its inputs: settings, the recorded role, the probe level and the
//! group's alert state.

use std::sync::Arc;

use cfgserver_model::runtime_settings::DebugPeriod;
use cfgserver_model::{Address, DurationMs, Group, GroupConfig, InstanceInfo, Instant, Role, Verdict};

use super::{ConnectionSlot, InstanceProbe, ProbeAction, ProbeConnection, ProbeRequest, ProbeTurn};
use crate::detection::{DetectorRules, ProbeLevel, REMOTE_MS};
use crate::probing::{GroupContext, ProbeSettings};

/// INFO interval while the group is on alert or the instance is unsettled.
const INFO_FAST_MS: DurationMs = 1_000;
/// INFO interval for a primary without replicas: a new replica can replace it only once it is
/// discovered.
const INFO_ALONE_MS: DurationMs = 2_000;
/// The down-after for a member without an address. Another process has its former one, so there is
/// no point in waiting longer.
const NO_ADDRESS_MS: DurationMs = 1_000;

impl InstanceProbe {
    /// Applies changes of the context, the settings or the probe level. `old` is the previous
    /// context, if it has just changed.
    pub(super) fn apply_context(&mut self, old: Option<&GroupContext>, turn: &mut ProbeTurn<'_>) {
        let now = turn.now;
        let same_settings = Arc::ptr_eq(turn.runtime_settings, &self.runtime_settings);
        let before = *self.detector.rules();
        let pace = self.pace(now);
        if old.is_none() && same_settings && pace == before.level {
            return;
        }
        self.runtime_settings = turn.runtime_settings.clone();
        let rules = rules(&self.context.group, self.address, pace, turn);
        self.detector.configure(rules, now);
        let requested = old.is_some_and(|old| self.context.wants_info_since(old));
        let now_alert = rules.level == ProbeLevel::Alert && before.level != ProbeLevel::Alert;
        if rules.recorded_role != before.recorded_role || now_alert {
            self.ping_at = now;
            self.info_at = now;
        } else if requested {
            self.info_at = now;
        }
        self.ping_at = self.ping_at.min(self.phase.next(now, rules.period_ms()));
        if before.level == ProbeLevel::Remote && !matches!(rules.level, ProbeLevel::Remote | ProbeLevel::Alert) {
            // A new leader looks at thousands: not at all of them in the same moment.
            let soon = self.phase.next(now, INFO_FAST_MS);
            self.info_asked_at = soon.minus(self.info_period_ms(turn.settings));
            self.info_at = self.info_at.min(soon);
        }
        if let Some(old) = old.filter(|old| !Arc::ptr_eq(&old.group, &self.context.group)) {
            self.follow_config(&old.group.config, turn);
        }
        if rules.recorded_role != before.recorded_role {
            // Subscribers know the instance as down under its former role: publish it as down under the new one, too.
            self.announce_verdict(Verdict::Unknown, turn);
        }
    }

    /// Returns the current probe level.
    fn pace(&self, now: Instant) -> ProbeLevel {
        if self.context.is_alert(now) {
            return ProbeLevel::Alert;
        }
        let recorded = self.context.group.recorded_role(self.address);
        self.context
            .levels
            .level_for(recorded, &self.detector, self.is_connected())
    }

    /// Returns the current INFO interval.
    pub(super) fn info_period_ms(&self, settings: &ProbeSettings) -> DurationMs {
        let rules = self.detector.rules();
        // What comes after loading, which instance is a master without being the primary, and that writes are accepted again,
        // must not wait.
        let unsettled = |facts: &InstanceInfo| {
            facts.loading
                || match facts.role {
                    Role::Replica => !facts.primary_link_up,
                    Role::Primary => rules.recorded_role == Role::Replica,
                }
        };
        let fast = rules.level == ProbeLevel::Alert
            || self.detector.reports_wrong_role()
            || self.sighting.facts().is_none_or(unsettled)
            || self.sighting.lacks_info()
            || self.sighting.refuses_writes();
        let usual_ms = match rules.level {
            ProbeLevel::Remote => settings.info_every_ms.max(REMOTE_MS),
            _ => settings.info_every_ms,
        };
        let calm_ms = self.runtime_settings.changed_ms(DebugPeriod::Info).unwrap_or(usual_ms);
        if fast {
            INFO_FAST_MS.min(calm_ms)
        } else if self.may_get_its_first_replica() {
            INFO_ALONE_MS.min(calm_ms)
        } else {
            calm_ms
        }
    }

    /// Whether this node leads, or may lead next, and the instance is a primary without a known replica.
    fn may_get_its_first_replica(&self) -> bool {
        let group = &self.context.group;
        self.context.levels.replicas == ProbeLevel::Calm && group.primary == self.address && group.members.len() == 1
    }

    /// Sends `CLIENT SETNAME` again if the client name has changed.
    pub(super) fn rename(&mut self, turn: &mut ProbeTurn<'_>) {
        if std::mem::replace(&mut self.named, turn.name_version) != turn.name_version {
            for slot in [ConnectionSlot::A, ConnectionSlot::B] {
                self.send(slot, ProbeRequest::Name, turn);
            }
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        matches!(self.connections[self.main as usize], ProbeConnection::Open(_))
    }

    /// Reconnects if the group's credentials or TLS setting changed, and applies changed command
    /// renames.
    fn follow_config(&mut self, old: &GroupConfig, turn: &mut ProbeTurn<'_>) {
        let new = &self.context.group.config;
        let same_login = old.connection_params() == new.connection_params();
        if same_login && old.renamed == new.renamed {
            return;
        }
        let (now, main) = (turn.now, self.main);
        if same_login
            && self.connection(main.other()).is_none()
            && let Some(open) = self.connection(main).open()
        {
            // Nothing that counts on the connection is lost for a name.
            open.hides_sentinels = false;
            turn.actions.push(ProbeAction::RenameCommands(main));
            self.ping_at = now;
            self.info_at = now;
            return;
        }
        self.close(main, turn);
        self.close(main.other(), turn);
        self.pause.reset();
        self.connect_at = now;
    }
}

pub(super) fn rules(group: &Group, address: Address, pace: ProbeLevel, turn: &ProbeTurn<'_>) -> DetectorRules {
    let config = &group.config;
    DetectorRules {
        recorded_role: group.recorded_role(address),
        down_after_ms: match address.is_placeholder() {
            true => config.effective_down_after_ms().min(NO_ADDRESS_MS),
            false => config.effective_down_after_ms(),
        },
        refused_after_ms: config.refused_after_ms,
        reboot_down_after_ms: config.reboot_down_after_ms,
        min_interval_ms: turn.settings.min_interval_ms,
        max_interval_ms: turn.runtime_settings.period_ms(DebugPeriod::Ping),
        level: pace,
    }
}
