//! What operators may expect of one name: its group, its settings, its primary and its failovers.
//!
//! Sequences of REMOVE, MONITOR and SET may run on several nodes at once, as if each were a Sentinel of its own. So a name
//! that one node has removed may be removed over another one too, and is back, as it was, when that one sets something.
//! And a removal may mean the group that was there before the present one, which then stays.

use std::collections::BTreeMap;

use cfgserver_model::GroupConfig;

use super::Specification;

/// What is asked of one name, or what the cluster does with it by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Monitor {
        primary: String,
        quorum: u32,
    },
    Remove,
    /// Options and their values; the quorum is one of them.
    Set(BTreeMap<String, String>),
    Failover,
    /// Lookups; at a place.
    Read,
    /// The cluster moves on by itself: failovers opened, completed, aborted and ended, and switches made by others.
    Moves {
        before: Shape,
        after: Shape,
    },
}

/// What failovers change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shape {
    pub primary: String,
    pub epoch: u64,
    /// A failover is open.
    pub open: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    NoSuchGroup,
    /// MONITOR: the name has another primary or quorum.
    Duplicate,
    /// MONITOR: the address is a member of another group.
    Taken,
    /// FAILOVER: one is open.
    InProgress,
    /// FAILOVER: not with these replicas, or not in this mode.
    NotNow,
    /// A read: what there is.
    Seen(Option<Seen>),
}

/// What a read shows; each part may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub primary: Option<String>,
    pub settings: BTreeMap<String, String>,
}

/// A group as operators know it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    monitored: (String, u32),
    primary: String,
    settings: BTreeMap<String, String>,
    epoch: u64,
    open: bool,
    /// It was removed.
    gone: bool,
    /// The name had another group before.
    replaces: bool,
}

pub const QUORUM: &str = "quorum";

impl Shape {
    pub fn of(group: &cfgserver_model::Group) -> Self {
        Self { primary: group.primary.to_string(), epoch: group.epoch, open: group.failover.is_some() }
    }
}

/// The settings that operators change, by the names of SENTINEL SET.
pub(crate) fn settings(config: &GroupConfig) -> BTreeMap<String, String> {
    let pair = |name: &str, value: u64| (name.to_owned(), value.to_string());
    BTreeMap::from([
        pair(QUORUM, u64::from(config.quorum)),
        pair("down-after-milliseconds", config.down_after_ms),
        pair("failover-timeout", config.failover_timeout_ms),
        pair("parallel-syncs", u64::from(config.parallel_syncs)),
        pair("refused-after-milliseconds", config.refused_after_ms),
        pair("master-reboot-down-after-period", config.reboot_down_after_ms),
        ("mode".to_owned(), format!("{:?}", config.mode).to_lowercase()),
        ("tls".to_owned(), if config.tls { "yes" } else { "no" }.to_owned()),
        ("identity".to_owned(), format!("{:?}", config.identity).to_lowercase()),
    ])
}

impl Group {
    /// As MONITOR makes it.
    pub fn new(primary: &str, quorum: u32) -> Self {
        Self {
            monitored: (primary.to_owned(), quorum),
            primary: primary.to_owned(),
            settings: settings(&GroupConfig { quorum, ..GroupConfig::default() }),
            epoch: 0,
            open: false,
            gone: false,
            replaces: false,
        }
    }

    /// The removed group when it is back.
    fn back(&self) -> Self {
        let quorum = self.settings.get(QUORUM).and_then(|quorum| quorum.parse().ok());
        Self { settings: self.settings.clone(), replaces: true, ..Self::new(&self.primary, quorum.unwrap_or_default()) }
    }

    /// As it is before the history begins.
    pub fn known(group: &cfgserver_model::Group) -> Self {
        let shape = Shape::of(group);
        Self {
            monitored: (group.monitored.address.to_string(), group.monitored.quorum),
            primary: shape.primary,
            settings: settings(&group.config),
            epoch: shape.epoch,
            open: shape.open,
            gone: false,
            replaces: false,
        }
    }

    fn shape(&self) -> Shape {
        Shape { primary: self.primary.clone(), epoch: self.epoch, open: self.open }
    }

    fn is(&self, primary: &str, quorum: u32) -> bool {
        let given = (primary, quorum.to_string());
        let monitored = (self.monitored.0.as_str(), self.monitored.1.to_string());
        let current = (self.primary.as_str(), self.settings.get(QUORUM).cloned().unwrap_or_default());
        given == monitored || given == current
    }

    fn shows(&self, seen: &Seen) -> bool {
        let same = |(name, value): (&String, &String)| self.settings.get(name) == Some(value);
        seen.primary.as_ref().is_none_or(|primary| *primary == self.primary) && seen.settings.iter().all(same)
    }
}

/// One name.
pub struct GroupSpec;

impl Specification for GroupSpec {
    type Call = Call;
    type Answer = Answer;
    type State = Option<Group>;

    fn only_looks(_: &Call, answer: &Answer) -> bool {
        *answer != Answer::Done
    }

    fn step(state: &Option<Group>, call: &Call, answer: Option<&Answer>) -> Vec<Option<Group>> {
        let there = state.as_ref().filter(|group| !group.gone);
        let unchanged = |fits: bool| if fits { vec![state.clone()] } else { Vec::new() };
        let changed = |group: Option<&Group>, change: &dyn Fn(&mut Group)| {
            let mut group = group.cloned();
            group.iter_mut().for_each(change);
            group.map(Some).into_iter().collect::<Vec<_>>()
        };
        let exists = there.is_some();
        match (call, answer) {
            (Call::Monitor { primary, quorum }, None | Some(Answer::Done)) => match there {
                None => vec![Some(Group { replaces: state.is_some(), ..Group::new(primary, *quorum) })],
                Some(group) => unchanged(group.is(primary, *quorum)),
            },
            (Call::Monitor { primary, quorum }, Some(Answer::Duplicate)) => {
                unchanged(there.is_some_and(|group| !group.is(primary, *quorum)))
            }
            (Call::Monitor { .. }, Some(Answer::Taken)) => unchanged(!exists),
            (Call::Remove, None | Some(Answer::Done)) => {
                let mut after = changed(there, &|group| group.gone = true);
                after.extend(unchanged(state.as_ref().is_some_and(|group| group.gone || group.replaces)));
                after
            }
            (Call::Set(settings), None | Some(Answer::Done)) => {
                let back = state.as_ref().filter(|group| group.gone).map(Group::back);
                changed(there.or(back.as_ref()), &|group| group.settings.extend(settings.clone()))
            }
            (Call::Failover, None | Some(Answer::Done)) => changed(there.filter(|group| !group.open), &|group| {
                group.epoch += 1;
                group.open = true;
            }),
            (Call::Failover, Some(Answer::InProgress)) => unchanged(there.is_some_and(|group| group.open)),
            // The name stays while a coordinated failover holds writes back.
            (Call::Remove, Some(Answer::InProgress)) => unchanged(there.is_some_and(|group| group.open)),
            (Call::Failover, Some(Answer::NotNow)) => unchanged(exists),
            (Call::Remove | Call::Set(_) | Call::Failover, Some(Answer::NoSuchGroup)) => unchanged(!exists),
            (Call::Read, Some(Answer::Seen(seen))) => unchanged(match (there, seen) {
                (None, None) => true,
                (Some(group), Some(seen)) => group.shows(seen),
                _ => false,
            }),
            (Call::Moves { before, after }, _) => changed(there.filter(|group| group.shape() == *before), &|group| {
                group.primary.clone_from(&after.primary);
                (group.epoch, group.open) = (after.epoch, after.open);
            }),
            _ => Vec::new(),
        }
    }
}
