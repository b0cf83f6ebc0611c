//! Configuration warnings about a group, shown in the `warning` field of `SENTINEL MASTER` and in
//! the leader's log.

use std::collections::BTreeMap;

use cfgserver_model::{Address, Group, RequiredCommand, Sightings};

/// Maximum number of instances or users listed in a warning.
const NAMED_MAX: usize = 3;

/// Returns the configuration warnings for a group. `electorate` is the number of voting nodes.
pub fn warnings(group: &Group, electorate: usize, seen: &dyn Sightings) -> Vec<String> {
    let mut warnings = Vec::new();
    let quorum = group.config.quorum;
    if quorum as usize > electorate {
        warnings.push(format!(
            "quorum {quorum} exceeds the number of nodes that judge ({electorate}): no automatic failover"
        ));
    }
    let (set, counts) = (group.config.down_after_ms, group.config.effective_down_after_ms());
    if set < counts {
        warnings.push(format!(
            "down-after-milliseconds {set} counts as {counts}: the unit is milliseconds, and less cannot be measured"
        ));
    }
    // Mostly all members refuse the same.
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
    let mut lacking: BTreeMap<Vec<String>, Vec<Address>> = BTreeMap::new();
    for (address, users) in seen.lacking_logins(group) {
        lacking.entry(users).or_default().push(address);
    }
    warnings.extend(lacking.into_iter().map(|(users, addresses)| {
        let (users, addresses) = (first(&users), first(&addresses));
        format!("clients could not log in after a failover to {addresses}: users of the primary that it lacks, or knows by other passwords: {users}")
    }));
    warnings
}

/// Describes a denied command, and the consequence of lacking it.
fn lost(permission: &RequiredCommand) -> String {
    let command = permission.command;
    permission
        .consequence
        .map_or_else(|| command.to_owned(), |loss| format!("{command} ({loss})"))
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
        let pause = "CLIENT PAUSE (a planned failover may lose acknowledged writes)";
        assert_eq!(lost, [pause, "FAILOVER"]);
    }

    #[test]
    fn a_few_things_are_named_and_the_others_counted() {
        let addresses: Vec<Address> = (1..=5)
            .map(|host| format!("10.0.0.{host}:1").parse().unwrap())
            .collect();
        assert_eq!(first(&addresses[..2]), "10.0.0.1:1, 10.0.0.2:1");
        assert_eq!(first(&addresses), "10.0.0.1:1, 10.0.0.2:1, 10.0.0.3:1 and 2 more");
    }
}
