//! Handles groups that foreign Sentinels monitor. Two failover systems can promote two different
//! primaries, so such a group starts in mode `observe`, and a plan that ends this mode lists the
//! Sentinels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use cfgserver_model::resp::{ClientLine, Reply};
use cfgserver_model::settings::{self, MODE};
use cfgserver_model::text::count;
use cfgserver_model::{Address, Group, GroupConfig, GroupMode, GroupName, Setting, SettingOverrides};
use cfgserver_protocol::{BESIDE_SENTINELS, FleetRequest};
use cfgserver_state::{AppliedGroup, State};

use super::RefusalCode;
use super::plan::{FleetPlan, FleetPlanDraft};
use super::settings::FileSettings;

/// Idle time after which a Sentinel counts as gone. Sentinels send requests every second, but a
/// host may die without closing its connections.
const GONE_S: u64 = 60;
/// Maximum number of hosts listed in a message.
const HOSTS_MAX: usize = 3;

/// The Sentinels found among an instance's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedSentinels {
    None,
    /// Sentinels connect from these hosts. Empty if the instance does not reveal their addresses.
    From(BTreeSet<IpAddr>),
    /// The nodes' user is not allowed to list the instance's clients.
    Hidden,
}

impl ObservedSentinels {
    /// Parses the replies to `PUBSUB NUMSUB __sentinel__:hello` and `CLIENT LIST`. A Sentinel that
    /// may not name its connections is detected by its subscription, and one that may not subscribe
    /// by its connection names.
    pub fn read(subscribers: Option<&Reply>, clients: Option<&Reply>) -> Self {
        let subscribers = match subscribers {
            Some(Reply::Array(items)) => match items.get(1) {
                Some(Reply::Integer(number)) => Some(*number),
                _ => None,
            },
            _ => None,
        };
        let list = match clients {
            Some(Reply::Bulk(list) | Reply::Verbatim(list)) => Some(list),
            _ => None,
        };
        if subscribers.is_none() && list.is_none() {
            return Self::Hidden;
        }
        let lines = list.into_iter().flat_map(|list| ClientLine::all(list));
        let named = lines.filter(|line| line.field("name").is_some_and(|name| name.starts_with("sentinel-")));
        let (mut hosts, mut is_watched, mut subscribed) = (BTreeSet::new(), false, 0);
        for line in named {
            subscribed += i64::from(line.field("name").is_some_and(|name| name.ends_with("-pubsub")));
            let idle_s = line.field("idle").and_then(|idle| idle.parse::<u64>().ok());
            if idle_s.is_none_or(|idle_s| idle_s < GONE_S) {
                is_watched = true;
                let from = line.field("addr").and_then(|from| from.parse::<SocketAddr>().ok());
                hosts.extend(from.map(|from| from.ip().to_canonical()));
            }
        }
        match is_watched || subscribers.is_some_and(|number| number > subscribed) {
            true => Self::From(hosts),
            false => Self::None,
        }
    }

    /// Combines the observations from two instances of a group.
    pub fn merge(self, other: &Self) -> Self {
        match (self, other) {
            (Self::From(mut hosts), Self::From(others)) => {
                hosts.extend(others);
                Self::From(hosts)
            }
            (Self::From(hosts), _) => Self::From(hosts),
            (_, Self::From(hosts)) => Self::From(hosts.clone()),
            (Self::Hidden, _) | (_, Self::Hidden) => Self::Hidden,
            (Self::None, Self::None) => Self::None,
        }
    }
}

/// Returns the instances of the groups that may leave mode `observe`, with each group's connection settings. Those of new groups are
/// checked for their admission.
pub fn instances_to_check_for_sentinels(state: &State, request: &FleetRequest) -> Vec<(Vec<Address>, GroupConfig)> {
    let file = FileSettings::new(state, request);
    let leaving = state.groups().filter(|group| may_leave(state, request, &file, group));
    leaving.map(|group| (group.members.keys().copied().collect(), group.config.clone())).collect()
}

/// Whether a group may leave mode `observe`. Other groups are not queried, because a waiting
/// `apply` replans repeatedly.
fn may_leave(state: &State, request: &FleetRequest, file: &FileSettings<'_>, group: &Group) -> bool {
    if group.config.mode != GroupMode::Observe {
        return false;
    }
    let name = &group.name;
    let in_file = request.fleet.groups.get(name).filter(|_| request.covers_group(name));
    let none = SettingOverrides::default();
    let own = in_file.map_or(&none, |wanted| &wanted.own);
    let is_changed = |last: &AppliedGroup| file.has_mode(name, own) || has_mode(&last.own);
    let stays = match in_file {
        _ if !group.own.has(MODE.name) => false,
        None => true,
        Some(_) => !request.overwrite && state.applied(group.id).is_some_and(|last| !is_changed(last)),
    };
    !stays && file.config(name, own).mode == GroupMode::Manage
}

fn has_mode(own: &SettingOverrides) -> bool {
    own.settings.iter().any(|setting| settings::belongs_to_row(&MODE, setting))
}

/// Returns the settings with the mode set to `observe`.
pub(super) fn observing(own: &SettingOverrides) -> SettingOverrides {
    let mut own = own.clone();
    own.settings.retain(|setting| !settings::belongs_to_row(&MODE, setting));
    own.settings.push(Setting::Mode(GroupMode::Observe));
    own
}

/// Whether a new group starts in mode `observe` because Sentinels monitor it and the file sets no
/// mode.
pub(super) fn begins_observed(
    draft: &FleetPlanDraft<'_>,
    file: &FileSettings<'_>,
    name: &GroupName,
    own: &SettingOverrides,
) -> bool {
    !file.has_mode(name, own) && draft.plan.sentinels.contains_key(name)
}

/// Whether a group stays in mode `observe` although no file says so, because Sentinels monitored it
/// at its first apply. They may come back, so only an operator can declare them gone.
pub(super) fn stays_observed(
    draft: &FleetPlanDraft<'_>,
    file: &FileSettings<'_>,
    group: &Group,
    own: &SettingOverrides,
    last: Option<&AppliedGroup>,
) -> bool {
    let is_observed = group.config.mode == GroupMode::Observe && group.own.has(MODE.name);
    let is_watched = || draft.plan.sentinels.contains_key(&group.name);
    is_observed
        && !file.has_mode(&group.name, own)
        && !draft.request.overwrite
        && last.map_or_else(is_watched, |last| last.observed)
}

/// Records the detected Sentinels in the plan, by group.
pub(super) fn note(draft: &mut FleetPlanDraft<'_>) {
    let (state, seen) = (draft.state, draft.input.sentinels);
    if seen.is_empty() {
        return;
    }
    for (name, wanted) in &draft.request.fleet.groups {
        if state.group_named(name.as_str()).is_none() {
            note_group(&mut draft.plan, name, seen, &draft.input.admission.with_replicas(&wanted.instances));
        }
    }
    for group in state.groups() {
        note_group(&mut draft.plan, &group.name, seen, group.members.keys());
    }
}

/// Records the Sentinels that were detected on any of a group's instances.
pub(super) fn note_group<'a>(
    plan: &mut FleetPlan,
    name: &GroupName,
    seen: &BTreeMap<Address, ObservedSentinels>,
    instances: impl IntoIterator<Item = &'a Address>,
) {
    let found = instances.into_iter().filter_map(|address| seen.get(address));
    match found.fold(ObservedSentinels::None, ObservedSentinels::merge) {
        ObservedSentinels::None => {}
        ObservedSentinels::From(hosts) => _ = plan.sentinels.insert(name.clone(), hosts),
        ObservedSentinels::Hidden => plan.unseen_sentinels.push(name.clone()),
    }
}

/// Refuses to manage groups that Sentinels monitor, unless `--beside-sentinels` is given.
pub(super) fn warn(draft: &mut FleetPlanDraft<'_>, after: &State) {
    let mut watched = BTreeMap::new();
    let mut unseen = Vec::new();
    for (id, group) in after.groups_changed_since(draft.state) {
        let before = draft.state.group(id).map(|before| before.config.mode);
        let Some(group) =
            group.filter(|group| group.config.mode == GroupMode::Manage && before != Some(GroupMode::Manage))
        else {
            continue;
        };
        if let Some(hosts) = draft.plan.sentinels.get(&group.name) {
            watched.insert(group.name.clone(), hosts.clone());
        } else if draft.plan.unseen_sentinels.contains(&group.name) {
            unseen.push(group.name.clone());
        }
    }
    if let Some(line) = sentinel_conflict_warning(&watched) {
        if draft.request.beside_sentinels {
            draft.plan.mind.push(line);
        } else {
            let lines = vec![
                line,
                format!("Until then, give the group mode = \"observe\". To run both anyway: {BESIDE_SENTINELS}"),
            ];
            draft.refuse_without(BESIDE_SENTINELS, RefusalCode::Watched, &[], lines);
        }
    }
    draft.plan.mind.extend(hidden_sentinels_warning(&unseen));
}

/// Formats a warning about Sentinels that would manage groups alongside the nodes. `None` if there
/// are none.
pub fn sentinel_conflict_warning(watched: &BTreeMap<GroupName, BTreeSet<IpAddr>>) -> Option<String> {
    (!watched.is_empty()).then(|| {
        format!(
            "{}. Sentinels and nodes can replace a primary by two different ones: stop every Sentinel.",
            describe_sentinels(watched)
        )
    })
}

/// Formats a warning about groups that cannot be checked for Sentinels. `None` if there are none.
pub fn hidden_sentinels_warning(groups: &[GroupName]) -> Option<String> {
    let groups = named(groups.iter())?;
    Some(format!(
        "Cannot check whether a Sentinel monitors {groups}: cfgserver's user is not allowed to run PUBSUB NUMSUB or CLIENT LIST."
    ))
}

/// Formats which Sentinels monitor which groups, such as `A Sentinel at 10.0.0.1 watches orders`.
pub fn describe_sentinels(watched: &BTreeMap<GroupName, BTreeSet<IpAddr>>) -> String {
    let hosts: BTreeSet<String> = watched.values().flatten().map(ToString::to_string).collect();
    let shown: Vec<&str> = hosts.iter().take(HOSTS_MAX).map(String::as_str).collect();
    let shown = shown.join(", ");
    let subject = match hosts.len() {
        0 => "A Sentinel watches".to_owned(),
        1 => format!("A Sentinel at {shown} watches"),
        some if some <= HOSTS_MAX => format!("Sentinels at {shown} watch"),
        many => format!("Sentinels at {shown} and {} watch", count((many - HOSTS_MAX) as u64, "more host")),
    };
    format!("{subject} {}", named(watched.keys()).unwrap_or_default())
}

/// Formats groups as `orders` or `12 groups, such as orders`. `None` if there are none.
fn named<'a>(mut groups: impl ExactSizeIterator<Item = &'a GroupName>) -> Option<String> {
    let number = groups.len() as u64;
    let first = groups.next()?;
    Some(match number {
        1 => first.to_string(),
        _ => format!("{}, such as {first}", count(number, "group")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscribers(number: i64) -> Reply {
        Reply::Array(vec![Reply::bulk("__sentinel__:hello"), Reply::Integer(number)])
    }

    fn seen(number: i64, list: &str) -> ObservedSentinels {
        ObservedSentinels::read(Some(&subscribers(number)), Some(&Reply::bulk(list)))
    }

    fn from(hosts: &[&str]) -> ObservedSentinels {
        ObservedSentinels::From(hosts.iter().filter_map(|host| host.parse().ok()).collect())
    }

    #[test]
    fn sentinels_are_known_by_their_names_and_their_subscriptions() {
        let both = "id=3 addr=10.0.0.9:1 name=sentinel-0123abcd-pubsub idle=1\n\
                    id=4 addr=10.0.0.9:2 name=sentinel-0123abcd-cmd idle=0\n";
        assert_eq!(seen(1, both), from(&["10.0.0.9"]));
        let may_not_subscribe = "id=4 addr=[fd00::9]:2 name=sentinel-0123abcd-cmd idle=0\n";
        assert_eq!(seen(0, may_not_subscribe), from(&["fd00::9"]));
        let may_not_name_itself = "id=4 addr=10.0.0.9:2 name= idle=0 cmd=ping\n";
        assert_eq!(seen(1, may_not_name_itself), from(&[]));
        let nodes = "id=3 addr=10.0.0.7:1 name=cfgserver-0123abcd/10.0.0.1:6379-leader-4 idle=0\n";
        assert_eq!(seen(0, nodes), ObservedSentinels::None);
    }

    #[test]
    fn a_sentinel_whose_host_died_is_none() {
        let list = "id=3 addr=10.0.0.9:1 name=sentinel-0123abcd-pubsub idle=60\n\
                    id=4 addr=10.0.0.9:2 name=sentinel-0123abcd-cmd idle=61\n";
        assert_eq!(seen(1, list), ObservedSentinels::None);
    }

    #[test]
    fn an_instance_may_hide_its_clients() {
        let refused = Reply::error("NOPERM this user has no permissions");
        let (none, two) = (subscribers(0), subscribers(2));
        let read = |subscribers, clients| ObservedSentinels::read(Some(subscribers), Some(clients));
        assert_eq!(read(&refused, &refused), ObservedSentinels::Hidden);
        assert_eq!(read(&none, &refused), ObservedSentinels::None);
        assert_eq!(read(&two, &refused), from(&[]));
        assert_eq!(ObservedSentinels::Hidden.merge(&ObservedSentinels::None), ObservedSentinels::Hidden);
        assert_eq!(ObservedSentinels::Hidden.merge(&from(&["10.0.0.9"])), from(&["10.0.0.9"]));
    }

    #[test]
    fn sentinels_are_named_in_few_words() {
        let watched = |groups: &[&str], hosts: u8| -> BTreeMap<GroupName, BTreeSet<IpAddr>> {
            let hosts: BTreeSet<IpAddr> = (0..hosts).map(|host| IpAddr::from([10, 0, 0, host])).collect();
            let names = groups.iter().filter_map(|name| GroupName::new(name).ok());
            names.map(|name| (name, hosts.clone())).collect()
        };
        for (groups, hosts, expected) in [
            (&["a"][..], 0, "A Sentinel watches a"),
            (&["a"], 1, "A Sentinel at 10.0.0.0 watches a"),
            (&["a", "b"], 2, "Sentinels at 10.0.0.0, 10.0.0.1 watch 2 groups, such as a"),
            (&["a"], 5, "Sentinels at 10.0.0.0, 10.0.0.1, 10.0.0.2 and 2 more hosts watch a"),
        ] {
            assert_eq!(describe_sentinels(&watched(groups, hosts)), expected);
        }
    }
}
