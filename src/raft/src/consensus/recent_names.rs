//! Group names that were removed or monitored within the last few seconds, for `sequences`.
//!
//! Pure: every method takes `now`.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::{DurationMs, Group, GroupName, Instant, Setting, settings};
use cfgserver_state::Command;

/// Maximum gap between two requests of one REMOVE/MONITOR/SET sequence.
const SEQUENCE_MS: DurationMs = 5_000;
/// Interval for pruning expired names.
const FORGET_EVERY_MS: DurationMs = 1_000;

/// Group names that were recently removed through any node, or monitored through this one.
#[derive(Debug, Default)]
pub(super) struct RecentGroupNames {
    names: BTreeMap<GroupName, RecentNameEntry>,
    forgotten: Instant,
}

#[derive(Debug, Default)]
struct RecentNameEntry {
    /// The group's last removal, unless a client of this node has requested one since.
    removed: Option<Removed>,
    /// When a client of this node last monitored the name.
    monitored: Option<Instant>,
}

#[derive(Debug)]
struct Removed {
    at: Instant,
    /// The group before its removal; `None` if it was created and removed in the same batch.
    group: Option<Arc<Group>>,
}

impl RecentGroupNames {
    /// Records that a group was removed, through any node.
    pub(super) fn record_removal(&mut self, name: GroupName, group: Option<Arc<Group>>, now: Instant) {
        self.name(name, now).removed = Some(Removed { at: now, group });
    }

    /// Records that a client of this node monitored the name.
    pub(super) fn record_monitor(&mut self, name: GroupName, now: Instant) {
        self.name(name, now).monitored = Some(now);
    }

    /// Handles a removal by a client of this node, and clears the entry. Returns whether the group
    /// was recently removed.
    pub(super) fn take_removal(&mut self, name: &GroupName, now: Instant) -> bool {
        let before = self.names.remove(name);
        before.is_some_and(|name| name.was_removed(now))
    }

    pub(super) fn was_removed(&self, name: &GroupName, now: Instant) -> bool {
        self.names.get(name).is_some_and(|name| name.was_removed(now))
    }

    /// Returns the group that another node removed while a client of this node was still setting it
    /// up.
    pub(super) fn removed_during_setup(&self, name: &GroupName, now: Instant) -> Option<Arc<Group>> {
        let name = self.names.get(name)?;
        let removed = name.removed.as_ref().filter(|_| name.was_removed(now))?;
        let monitored = name.monitored.filter(|at| is_recent(*at, now));
        monitored.and_then(|_| removed.group.clone())
    }

    fn name(&mut self, name: GroupName, now: Instant) -> &mut RecentNameEntry {
        if now.since(self.forgotten) >= FORGET_EVERY_MS {
            self.forgotten = now;
            self.names.retain(|_, name| {
                let monitored = name.monitored.is_some_and(|at| is_recent(at, now));
                monitored || name.was_removed(now)
            });
        }
        self.names.entry(name).or_default()
    }
}

impl RecentNameEntry {
    fn was_removed(&self, now: Instant) -> bool {
        self.removed.as_ref().is_some_and(|removed| is_recent(removed.at, now))
    }
}

fn is_recent(then: Instant, now: Instant) -> bool {
    now.since(then) < SEQUENCE_MS
}

/// Returns the command that recreates a removed group as it was, with `changed` applied.
pub(super) fn recreate_command(group: &Group, changed: &[Setting]) -> Command {
    let mut own = match group.own.names {
        // An own value stays one even if it equals the built-in value: the group would inherit another.
        Some(_) => settings::all(&group.config),
        None => settings::changes(&group.config),
    };
    own.retain(|setting| group.own.has(settings::row(setting).name));
    // Leave the quorum out of the settings: `Configure` has a separate field for it.
    let own = own.into_iter().filter(|setting| !matches!(setting, Setting::Quorum(_)));
    Command::Configure {
        name: group.name.clone(),
        primary: group.primary,
        host: group.hosts.get(&group.primary).cloned(),
        quorum: group.config.quorum,
        settings: own.chain(changed.iter().cloned()).collect(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use cfgserver_model::{ClusterId, GroupConfig, GroupMode, InitialDefaults, Timestamp};
    use cfgserver_state::{CommandOutcome, Entry, LEVEL, State, apply};

    use super::*;

    fn name() -> GroupName {
        GroupName::new("orders").unwrap()
    }

    fn run(state: &mut State, command: Command) {
        let at = Timestamp(1);
        let applied = apply(state, &Entry::new(command, at));
        assert!(matches!(applied.outcome, CommandOutcome::Done { .. }), "{applied:?}");
    }

    fn group() -> Arc<Group> {
        let mut state = State::default();
        run(
            &mut state,
            Command::Monitor {
                name: name(),
                primary: "10.0.0.1:6379".parse().unwrap(),
                host: None,
                quorum: 2,
                settings: Vec::new(),
            },
        );
        let settings = vec![
            Setting::Mode(GroupMode::Observe),
            Setting::AuthPass("secret".to_owned().into()),
            Setting::DownAfterMs(700),
            Setting::RenameCommand { command: "config".into(), to: "hidden".into() },
        ];
        run(&mut state, Command::Set { name: name(), settings });
        state.group_named("orders").unwrap().clone()
    }

    #[test]
    fn a_name_that_another_node_removed_can_be_removed_once_more_and_not_later() {
        let mut lately = RecentGroupNames::default();
        assert!(!lately.take_removal(&name(), Instant(0)), "it was never there");
        lately.record_removal(name(), None, Instant(10));
        assert!(lately.was_removed(&name(), Instant(10)));
        assert!(lately.take_removal(&name(), Instant(20)));
        assert!(!lately.take_removal(&name(), Instant(21)), "this node has removed it, too");
        lately.record_removal(name(), None, Instant(30));
        assert!(!lately.take_removal(&name(), Instant(30 + SEQUENCE_MS)), "that is long ago");
    }

    #[test]
    fn only_a_group_that_was_being_set_up_here_is_lost() {
        let mut lately = RecentGroupNames::default();
        lately.record_removal(name(), Some(group()), Instant(10));
        assert_eq!(lately.removed_during_setup(&name(), Instant(11)), None, "it was removed for good");
        lately.record_monitor(name(), Instant(20));
        lately.record_removal(name(), Some(group()), Instant(30));
        assert_eq!(lately.removed_during_setup(&name(), Instant(40)), Some(group()));
        assert_eq!(lately.removed_during_setup(&name(), Instant(20 + SEQUENCE_MS)), None, "long set up");
        lately.take_removal(&name(), Instant(50));
        assert_eq!(lately.removed_during_setup(&name(), Instant(51)), None, "this node wants it gone");
    }

    #[test]
    fn names_are_forgotten() {
        let mut lately = RecentGroupNames::default();
        lately.record_removal(name(), None, Instant(FORGET_EVERY_MS));
        lately.record_monitor(GroupName::new("users").unwrap(), Instant(FORGET_EVERY_MS + SEQUENCE_MS));
        assert_eq!(lately.names.len(), 1);
    }

    #[test]
    fn a_group_that_is_monitored_again_owns_and_inherits_the_same_settings() {
        let mut state = State::default();
        let found = Command::Found {
            cluster: ClusterId("c".into()),
            level: LEVEL,
            protected: false,
            defaults: InitialDefaults::recommended(),
        };
        run(&mut state, found);
        run(&mut state, recreate_command(&group(), &[Setting::DownAfterMs(30_000)]));
        let before = state.group_named("orders").unwrap().clone();
        run(&mut state, Command::Remove { name: name() });
        run(&mut state, recreate_command(&before, &[]));
        let after = state.group_named("orders").unwrap();
        assert_eq!((after.config.down_after_ms, after.config.refused_after_ms), (30_000, 1_000));
        assert_eq!(after.own.names, before.own.names);
    }

    #[test]
    fn a_group_that_is_monitored_again_is_as_it_was() {
        let before = group();
        let mut state = State::default();
        run(&mut state, recreate_command(&before, &[Setting::ParallelSyncs(3)]));
        let after = state.group_named("orders").unwrap();
        assert_eq!(after.primary, before.primary);
        let config = GroupConfig { parallel_syncs: 3, ..before.config.clone() };
        assert_eq!(after.config, config);
    }
}
