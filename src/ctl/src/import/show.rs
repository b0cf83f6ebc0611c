//! Formats an import plan for humans. Secrets are never printed: their values display as asterisks.

use std::fmt::Write;

use cfgserver_client::terminal::unless_zero;
use cfgserver_model::NoticedLine;
use cfgserver_model::text::count;

use super::plan::{GroupPlan, ImportChange, ImportPlan, SettingChange};
use super::settle::{LinesPlan, UnsettledLine};
use super::source::ImportValue;
use super::users::{UserChange, UserPlan};

/// Maximum number of replicas listed per group; the rest are only counted.
const REPLICAS_SHOWN: usize = 8;
const SANDBOX: &str = "    Each node's host needs the script. To move an address under systemd, it also needs the capabilities \
    under \"Service sandbox\" on the manual's installation page.\n";
const RECORDED: &str = "Mode manage is refused until each line is settled, or waived with --waive DIRECTIVE.\n";
const NOT_RECORDED: &str = "The cluster cannot record these lines until its upgrade is complete, or for a user who may not \
    change it: check them yourself before mode manage.\n";

impl ImportPlan {
    /// Formats the whole plan: one block per group, followed by the summary.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for group in &self.groups {
            show_group(&mut text, group);
        }
        for user in &self.users {
            show_user(&mut text, user);
        }
        for setting in &self.lines.carried {
            _ = writeln!(text, "~ cluster: set {setting} yes");
        }
        if !self.notes.is_empty() {
            text.push_str("\nNot imported from the file:\n");
            for note in &self.notes {
                _ = writeln!(text, "  {}: {}", note.at, note.text);
            }
        }
        show_unsettled(&mut text, &self.lines);
        _ = writeln!(text, "\n{}", self.summary());
        text
    }

    /// Returns a one-line count of the planned changes.
    pub fn summary(&self) -> String {
        let count = |is: fn(&ImportChange) -> bool| self.groups.iter().filter(|group| is(&group.change)).count();
        let replaces = |change: &ImportChange| change.new_group().is_some_and(|new| new.replaces.is_some());
        let replaced = count(replaces);
        let mut parts = vec![
            format!("{} to monitor", count(|change| change.new_group().is_some()) - replaced),
            format!("{} to set", count(|change| matches!(change, ImportChange::Set(_)))),
            format!("{} unchanged", count(|change| *change == ImportChange::Nothing)),
        ];
        for (number, what) in [
            (replaced, "to replace"),
            (count(|change| matches!(change, ImportChange::Refused(_))), "refused"),
            (self.left_out, "excluded"),
        ] {
            if number > 0 {
                parts.push(format!("{number} {what}"));
            }
        }
        let groups = format!("groups: {}", parts.join(", "));
        if self.users.is_empty() {
            return groups;
        }
        let to_set = self.users.iter().filter(|user| !user.is_done()).count();
        let left = self.users.iter().filter(|user| user.change == UserChange::LeaveOpen);
        let left = unless_zero(left.count() as u64, |left| format!(", {left} not imported (--users)"));
        format!(
            "{groups}; users: {to_set} to set, {} unchanged{left}",
            self.users.iter().filter(|user| user.is_done() && user.change != UserChange::LeaveOpen).count()
        )
    }
}

fn show_unsettled(text: &mut String, plan: &LinesPlan) {
    if plan.unsettled.is_empty() {
        return;
    }
    text.push_str("\nClients or operators depend on these lines. Settle them before you stop a Sentinel:\n");
    for UnsettledLine { line, remedy, groups } in &plan.unsettled {
        let groups = count(*groups as u64, "group");
        _ = writeln!(text, "! {line} ({groups}): {remedy}");
        if matches!(line, NoticedLine::ClientReconfigScript(_)) {
            text.push_str(SANDBOX);
        }
    }
    text.push_str(if plan.is_recorded { RECORDED } else { NOT_RECORDED });
}

fn show_user(text: &mut String, user: &UserPlan) {
    let UserPlan { name, shown, .. } = user;
    _ = match &user.change {
        UserChange::Nothing => writeln!(text, "= user {name}: nothing to do"),
        UserChange::Keep => {
            writeln!(text, "= user {name}: differs in the cluster and is left unchanged (--secrets overwrites it)")
        }
        UserChange::LeaveOpen => writeln!(
            text,
            "= user {name}: {} is not imported, because the cluster serves unauthenticated clients, which would be locked out \
             (--users imports it)",
            user.directive
        ),
        UserChange::Add => writeln!(text, "+ user {name}: {shown}"),
        UserChange::Replace => writeln!(text, "~ user {name}: {shown}"),
        UserChange::Refused(why) => writeln!(text, "! user {name}: refused, {why}"),
    };
    if user.restricts_anonymous_clients() {
        text.push_str(
            "    note: this applies to every unauthenticated client, and to cfgserver agent, import and export\n",
        );
    }
}

fn show_group(text: &mut String, group: &GroupPlan) {
    let name = &group.name;
    _ = match &group.change {
        ImportChange::Nothing => {
            let primary = group.primary.iter().map(ToString::to_string).collect::<String>();
            writeln!(text, "= {name}: nothing to do ({primary})")
        }
        ImportChange::Monitor(new) => {
            if let Some(from) = &new.replaces {
                _ = writeln!(text, "- {name}: remove it at {from}");
            }
            let (primary, quorum, settings) = (&new.primary, new.quorum, listed(&new.settings));
            writeln!(text, "+ {name}: monitor {primary}, quorum {quorum}\n    {settings}")
        }
        ImportChange::Set(changes) => {
            let changes: Vec<_> = changes.iter().map(changed).collect();
            writeln!(text, "~ {name}: set\n    {}", changes.join(", "))
        }
        ImportChange::Refused(why) => writeln!(text, "! {name}: refused, {why}"),
    };
    if !group.replicas.is_empty() {
        let shown = group.replicas.iter().take(REPLICAS_SHOWN).map(ToString::to_string);
        let shown: Vec<_> = shown.collect();
        let more = group.replicas.len().saturating_sub(REPLICAS_SHOWN) as u64;
        let more = unless_zero(more, |more| format!(" and {more} more"));
        _ = writeln!(text, "    known replicas: {}{more}", shown.join(", "));
    }
    if group.sentinels > 0 {
        let all = group.sentinels + 1;
        _ = writeln!(text, "    Sentinels monitoring it: {all}; stop them all before switching to manage mode");
    }
    if let Some(lines) = &group.noticed_lines {
        let lines: Vec<String> = lines.iter().map(ToString::to_string).collect();
        let lines = if lines.is_empty() { "none".to_owned() } else { lines.join(", ") };
        _ = writeln!(text, "    lines to check before mode manage: {lines}");
    }
    for note in &group.notes {
        _ = writeln!(text, "    note: {note}");
    }
}

fn listed(settings: &[(&'static str, ImportValue)]) -> String {
    let shown: Vec<_> = settings.iter().map(|(option, value)| format!("{option} {value}")).collect();
    shown.join(", ")
}

fn changed(change: &SettingChange) -> String {
    let SettingChange { option, from, to } = change;
    match from.is_empty() {
        true => format!("{option} {to}"),
        false => format!("{option} {from} -> {to}"),
    }
}
