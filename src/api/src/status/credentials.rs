//! Findings about managed passwords, and about the `cfgserver run` of instances.

use std::collections::BTreeMap;

use cfgserver_model::text::{format_duration, shell};
use cfgserver_model::{
    Address, Credentials, DurationMs, Group, GroupName, InstanceSetups, RunState, Sighting, Verdict,
};

use super::findings::{note, subject};
use super::{Finding, Kind, StatusInput};

/// The leader gives a change to the instances at once, but each node sees that only with its next check of them.
const CHECKED_MS: DurationMs = 30_000;

/// Whether the passwords of a group have changed so recently that this node may not have seen that on the instances.
pub(super) fn are_new(sources: &StatusInput<'_>, group: &Group) -> bool {
    let mut users = group.config.credentials.iter().flat_map(|credentials| credentials.users.values());
    users.any(|user| sources.times.log.0.saturating_sub(user.since.0) < CHECKED_MS)
}

/// Returns the problems of a group's instances.
pub(super) fn of_instances(
    sources: &StatusInput<'_>,
    group: &Group,
    seen: &BTreeMap<Address, Sighting>,
    setups: &InstanceSetups,
) -> Vec<(Kind, Address, String)> {
    let mut found = Vec::new();
    let name = &group.name;
    let not_ready =
        |why: &str| format!("of {name} has a cfgserver run that is not ready, so load balancers avoid it: {why}");
    for (address, why) in &group.notes.waiting {
        found.push((Kind::RunNotReady, *address, not_ready(why)));
    }
    if group.notes.runs.is_empty() && group.config.credentials.is_none() {
        return found;
    }
    let credentials = if are_new(sources, group) { None } else { group.config.credentials.as_deref() };
    for (address, sighting) in seen {
        let info = if sighting.verdict == Verdict::Up { sighting.last_info.as_ref() } else { None };
        // A `run` that waits before it starts Redis reports under its last process.
        let process = info.map(|info| &info.run_id).or_else(|| group.members.get(address)?.run_id.as_ref());
        match process.and_then(|process| group.notes.runs.get(process)) {
            Some(RunState::NotReady(why)) => found.push((Kind::RunNotReady, *address, not_ready(why))),
            Some(RunState::Silent) if info.is_some() => {
                let text = format!(
                    "of {name} has a cfgserver run that has lost the nodes, so it misses failovers and could not start again. Its log \
                     says why: check its --node, its login and its TLS options"
                );
                found.push((Kind::RunSilent, *address, text));
            }
            Some(RunState::Working | RunState::Silent) | None => {}
        }
        let users = setups.get(address).and_then(|setup| setup.users.as_ref());
        if let Some(user) = credentials.zip(users).and_then(|(credentials, users)| credentials.first_differing(users))
            && info.is_some_and(|info| info.uptime_s * 1_000 >= CHECKED_MS)
        {
            let text = format!(
                "of {name} does not have the passwords that were set for the user {user}. The leader keeps trying, and its log says \
                 what fails"
            );
            found.push((Kind::PasswordNotSet, *address, text));
        }
    }
    found
}

/// Returns the note on all groups and Redis Clusters that still accept an old password.
pub(super) fn rotations(sources: &StatusInput<'_>) -> Option<Finding> {
    let groups = sources.state.groups().map(|group| (&group.name, group.config.credentials.as_deref()));
    let clusters = sources.state.redis_clusters().map(|cluster| (&cluster.name, cluster.credentials.as_deref()));
    let is_rotating = |credentials: &Credentials| credentials.rotating().next().is_some();
    let rotating: Vec<_> =
        groups.chain(clusters).filter(|(_, credentials)| credentials.is_some_and(is_rotating)).collect();
    let names: Vec<&GroupName> = rotating.iter().map(|(name, _)| *name).collect();
    let text = match rotating.as_slice() {
        [] => return None,
        [(name, credentials)] => format!("{name} {}", rotation(sources, name, *credentials)?),
        _ => format!(
            "{} still accept an old password. Once the clients have moved: cfgserver password drop-old GROUP",
            subject(&names)
        ),
    };
    Some(note(Kind::OldPassword, text, &names))
}

/// Describes an unfinished rotation of a group or Redis Cluster.
pub(super) fn rotation(
    sources: &StatusInput<'_>,
    name: &GroupName,
    credentials: Option<&Credentials>,
) -> Option<String> {
    let (user_name, user) = credentials?.rotating().next()?;
    let what = if user.is_open() { "without a password" } else { "with the old password" };
    Some(format!(
        "still accepts the user {user_name} {what}, {} after the change. Once the clients have moved: cfgserver password drop-old {}",
        format_duration(sources.times.log.0.saturating_sub(user.since.0)),
        shell::operand(name)
    ))
}
