//! Configuration warnings about a group, shown in the `warning` field of `SENTINEL MASTER` and in
//! the leader's log.

use std::collections::BTreeMap;

use cfgserver_model::text::count;
use cfgserver_model::{Address, Group, InstanceSetup, RequiredCommand, Sightings};

/// Maximum number of instances or users listed in a warning.
const NAMED_MAX: usize = 3;
/// How the warning about users that a replica lacks begins.
pub const MISSING_USERS: &str = "clients could not log in after a failover";

/// Returns the configuration warnings for a group. `electorate` is the number of voting nodes.
pub fn warnings(group: &Group, electorate: usize, seen: &dyn Sightings) -> Vec<String> {
    let mut warnings = warnings_without_users(group, electorate, seen);
    warnings.extend(missing_users(group, seen));
    warnings
}

/// Like [`warnings`], for callers that compare the successors with the primary themselves.
pub fn warnings_without_users(group: &Group, electorate: usize, seen: &dyn Sightings) -> Vec<String> {
    let mut warnings = Vec::new();
    let quorum = group.config.quorum;
    // A restored state has no nodes until its first leader has recorded them.
    if electorate > 0 && quorum as usize > electorate {
        warnings.push(format!(
            "quorum {quorum} exceeds the {}: no automatic failover",
            count(electorate as u64, "voting node")
        ));
    }
    let (set, counts) = (group.config.down_after_ms, group.config.effective_down_after_ms());
    if set < counts {
        warnings.push(format!(
            "down-after-milliseconds {set} counts as {counts}: the unit is milliseconds, and less cannot be measured"
        ));
    }
    // Members usually refuse the same commands, so emit one warning per set of commands.
    let mut by: BTreeMap<&[RequiredCommand], Vec<Address>> = BTreeMap::new();
    let refused = seen.refused(group);
    for (address, commands) in &refused {
        by.entry(commands).or_default().push(*address);
    }
    let each = by.into_iter().map(|(commands, addresses)| {
        let commands: Vec<String> = commands.iter().map(lost).collect();
        format!("refused by {}: {}", first(&addresses), commands.join(", "))
    });
    warnings.extend(each);
    if group.manages_minimum() {
        warnings.extend(about_confirmed_writes(group, seen));
    } else if let Some(record) = &group.durability {
        let denies =
            |address: &Address| refused.get(address).is_some_and(|all| all.contains(&RequiredCommand::CONFIG_SET));
        let stuck = Vec::from_iter(record.configured.iter().copied().filter(denies));
        warnings.extend((!stuck.is_empty()).then(|| {
            format!(
                "min-replicas-to-write stays on {} although confirming-replicas is off, until CONFIG SET is permitted there",
                first(&stuck)
            )
        }));
    }
    warnings
}

/// Returns the warnings about replicas that lack users of the primary.
fn missing_users(group: &Group, seen: &dyn Sightings) -> Vec<String> {
    let mut lacking: BTreeMap<Vec<String>, Vec<Address>> = BTreeMap::new();
    for (address, users) in InstanceSetup::locked_out_users(group, &seen.setups(group)) {
        lacking.entry(users).or_default().push(address);
    }
    let each = lacking.into_iter().map(|(users, addresses)| {
        let (users, addresses) = (first(&users), first(&addresses));
        format!("{MISSING_USERS} to {addresses}: these users of the primary are missing there, or have other passwords: {users}")
    });
    each.collect()
}

fn about_confirmed_writes(group: &Group, seen: &dyn Sightings) -> impl Iterator<Item = String> + use<> {
    let excluded = group.replicas().filter(|(_, member)| member.priority == Some(0));
    let excluded = Vec::from_iter(excluded.map(|(address, _)| *address));
    let excluded = (!excluded.is_empty()).then(|| {
        format!(
            "priority 0 on {}: a failover waits if only such a replica has the last confirmed writes",
            first(&excluded)
        )
    });
    let primary = seen.sighting(group.id, group.primary).and_then(|seen| seen.last_info);
    let scripts = primary.filter(|info| !info.release.applies_minimum_to_scripts()).map(|info| {
        format!(
            "the primary runs {}: on KeyDB and before Redis 6.2.7, scripts keep writing to an isolated primary",
            info.release.label()
        )
    });
    excluded.into_iter().chain(scripts)
}

/// Returns why a group cannot have `confirming-replicas`, if an instance is known to deny `CONFIG`.
pub fn config_denied(seen: &dyn Sightings, group: &Group) -> Option<String> {
    let needed = RequiredCommand::FOR_MINIMUM;
    let denies = |(address, commands): (Address, Vec<RequiredCommand>)| {
        Some((address, commands.into_iter().find(|one| needed.contains(one))?))
    };
    let (address, denied) = seen.refused(group).into_iter().find_map(denies)?;
    Some(format!(
        "group {}: confirming-replicas needs {}, which {address} denies: permit it, or name it with rename-command",
        group.name, denied.command
    ))
}

/// Returns why a group cannot have both `confirming-replicas` and `config-rewrite no`, if an instance is known to run without `cfgserver run`.
/// The state machine knows only whether any instance has been under it.
pub fn unsupervised_instance(seen: &dyn Sightings, group: &Group) -> Option<String> {
    let setups = seen.setups(group);
    let address = group.members.keys().find(|address| !group.is_under_run(**address, &setups))?;
    Some(format!(
        "group {}: confirming-replicas needs config-rewrite yes, because {address} is not under cfgserver run",
        group.name
    ))
}

/// Describes a denied command, and the consequence of lacking it.
fn lost(permission: &RequiredCommand) -> String {
    let command = permission.command;
    permission.consequence.map_or_else(|| command.to_owned(), |loss| format!("{command} ({loss})"))
}

fn first<T: ToString>(things: &[T]) -> String {
    let names: Vec<String> = things.iter().take(NAMED_MAX).map(T::to_string).collect();
    match things.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_named_with_what_is_lost_without_it() {
        let lost = [RequiredCommand::PAUSE, RequiredCommand::FAILOVER].map(|permission| lost(&permission));
        let pause = "CLIENT PAUSE (a switchover needs FAILOVER instead, and fails without both)";
        assert_eq!(lost, [pause, "FAILOVER"]);
    }

    #[test]
    fn a_few_things_are_named_and_the_others_counted() {
        let addresses: Vec<Address> = (1..=5).map(|host| format!("10.0.0.{host}:1").parse().unwrap()).collect();
        assert_eq!(first(&addresses[..2]), "10.0.0.1:1, 10.0.0.2:1");
        assert_eq!(first(&addresses), "10.0.0.1:1, 10.0.0.2:1, 10.0.0.3:1 and 2 more");
    }
}
