//! Parses Sentinel hello messages, and tracks foreign Sentinels that monitor our groups.
//!
//! The contents of a hello are never adopted. But a foreign Sentinel would also fail over our
//! groups, so its presence warrants a warning.

use std::collections::BTreeMap;

use cfgserver_model::runtime_settings::{DebugPeriod, RuntimeSettings};
use cfgserver_model::{Address, DurationMs, GroupId, Instant};

use crate::State;

/// Longest hello that is parsed.
const HELLO_BYTES_MAX: usize = 1024;
/// Maximum length of a Sentinel id. Real ones have 40 bytes.
const ID_BYTES_MAX: usize = 64;
/// Maximum number of foreign Sentinels tracked per group.
const FOREIGN_MAX: usize = 16;
/// A Sentinel is forgotten after this many missed hellos, and `POLLS_MISSED_MAX` polls.
const HELLOS_MISSED_MAX: DurationMs = 30;
/// Number of polls of the primary that must not show a Sentinel before it is forgotten.
const POLLS_MISSED_MAX: DurationMs = 3;

/// A foreign Sentinel's hello message about one of our groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelHello {
    pub group: GroupId,
    /// The Sentinel's id, or a prefix of it.
    pub id: String,
    /// The Sentinel's listening address. The port is 0 if only the source IP of its connection is
    /// known.
    pub address: Address,
}

/// The channel on which Sentinels publish hellos, both to each other and on instances.
pub const HELLO_CHANNEL: &str = "__sentinel__:hello";

/// Parses `ip,port,id,current-epoch,group,primary-ip,primary-port,config-epoch`. Returns `None` if
/// the hello is malformed, comes from one of our nodes, or concerns none of our groups.
pub fn parse_hello(state: &State, text: &[u8]) -> Option<SentinelHello> {
    if text.len() > HELLO_BYTES_MAX {
        return None;
    }
    let fields: Vec<&str> = std::str::from_utf8(text).ok()?.split(',').collect();
    let [ip, port, id, current_epoch, name, primary_ip, primary_port, config_epoch] = fields.as_slice() else {
        return None;
    };
    let id_is_good = (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let epochs_are_good = [current_epoch, config_epoch].iter().all(|epoch| epoch.parse::<u64>().is_ok());
    if !id_is_good || !epochs_are_good || state.nodes().values().any(|node| node.my_id.0.as_ref() == *id) {
        return None;
    }
    let primary = Address::parse(primary_ip, primary_port).ok()?;
    let group = state.group_named(name).or_else(|| state.group_at(primary))?;
    Some(SentinelHello { group: group.id, id: (*id).to_owned(), address: Address::parse(ip, port).ok()? })
}

/// The foreign Sentinels that this node has observed monitoring our groups.
#[derive(Debug, Default)]
pub struct ForeignSentinels(BTreeMap<GroupId, BTreeMap<String, ForeignSentinel>>);

#[derive(Debug)]
struct ForeignSentinel {
    address: Address,
    heard_at: Instant,
    has_left: bool,
}

impl ForeignSentinels {
    /// Records a hello. Returns whether this added a Sentinel that was unknown or had expired.
    pub fn record(
        &mut self,
        hello: SentinelHello,
        state: &State,
        runtime_settings: &RuntimeSettings,
        now: Instant,
    ) -> bool {
        self.0.retain(|group, _| state.group(*group).is_some());
        let known = self.0.entry(hello.group).or_default();
        let since = forgotten_before(runtime_settings, now);
        known.retain(|_, one| one.heard_at >= since && !one.has_left);
        // A Sentinel found by its connection name has only a prefix of its id, and no port.
        let same = |id: &&String| id.starts_with(&hello.id) || hello.id.starts_with(id.as_str());
        let before = known.keys().find(same).cloned();
        let is_new = before.is_none();
        if is_new && known.len() >= FOREIGN_MAX {
            return false;
        }
        match before {
            Some(id) if hello.address.port == 0 => {
                if let Some(one) = known.get_mut(&id) {
                    one.heard_at = now;
                }
                return false;
            }
            Some(id) => _ = known.remove(&id),
            None => {}
        }
        let address = hello.address;
        known.insert(hello.id, ForeignSentinel { address, heard_at: now, has_left: false });
        is_new
    }

    /// Records that no Sentinel is connected to a group's primary any more.
    pub fn mark_left(&mut self, group: GroupId) {
        for one in self.0.get_mut(&group).into_iter().flat_map(BTreeMap::values_mut) {
            one.has_left = true;
        }
    }

    /// Whether a Sentinel of the group has been heard lately, even if it has left since.
    pub fn has_heard(&self, group: GroupId, runtime_settings: &RuntimeSettings, now: Instant) -> bool {
        let since = forgotten_before(runtime_settings, now);
        self.0.get(&group).is_some_and(|known| known.values().any(|one| one.heard_at >= since))
    }

    /// Returns the addresses of the foreign Sentinels that monitor this group.
    pub fn addresses(&self, group: GroupId, runtime_settings: &RuntimeSettings, now: Instant) -> Vec<Address> {
        let Some(known) = self.0.get(&group) else {
            return Vec::new();
        };
        let since = forgotten_before(runtime_settings, now);
        known.values().filter(|one| one.heard_at >= since && !one.has_left).map(|one| one.address).collect()
    }
}

fn forgotten_before(runtime_settings: &RuntimeSettings, now: Instant) -> Instant {
    let hellos_ms = runtime_settings.period_ms(DebugPeriod::Publish).saturating_mul(HELLOS_MISSED_MAX);
    let looks_ms = runtime_settings.period_ms(DebugPeriod::Info).saturating_mul(POLLS_MISSED_MAX);
    let patience_ms = hellos_ms.max(looks_ms);
    now.minus(patience_ms)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::{GroupName, Timestamp};

    use super::*;
    use crate::{Command, Entry, apply};

    fn state() -> State {
        let mut state = State::default();
        let command = Command::Monitor {
            host: None,
            name: GroupName::new("g").unwrap(),
            primary: "10.0.0.1:6379".parse().unwrap(),
            quorum: 1,
            settings: Vec::new(),
        };
        let at = Timestamp(1);
        apply(&mut state, &Entry::new(command, at));
        state
    }

    fn hello(state: &State, text: &str) -> Option<SentinelHello> {
        parse_hello(state, text.as_bytes())
    }

    #[test]
    fn a_hello_is_heard_when_it_is_whole_and_about_a_group_or_a_primary_of_ours() {
        let state = state();
        assert!(hello(&state, "10.0.9.9,26379,abc,0,g,10.0.0.7,6379,0").is_some(), "name");
        assert!(hello(&state, "10.0.9.9,26379,abc,0,x,10.0.0.1,6379,0").is_some(), "address");
        for other in [
            "",
            "10.0.9.9,26379,abc,0,x,10.0.0.7,6379,0",
            "10.0.9.9,26379,abc,0,g,10.0.0.1,6379",
            "10.0.9.9,26379,abc,0,g,10.0.0.1,6379,0,0",
            "10.0.9.9,26379,a c,0,g,10.0.0.1,6379,0",
            "10.0.9.9,26379,,0,g,10.0.0.1,6379,0",
            "10.0.9.9,x,abc,0,g,10.0.0.1,6379,0",
            "10.0.9.9,26379,abc,-1,g,10.0.0.1,6379,0",
            "host,26379,abc,0,g,10.0.0.1,6379,0",
        ] {
            assert_eq!(hello(&state, other), None, "{other}");
        }
    }

    #[test]
    fn a_sentinel_that_is_found_on_an_instance_is_the_one_that_says_hello() {
        let (state, runtime_settings) = (state(), RuntimeSettings::default());
        let mut foreigners = ForeignSentinels::default();
        let said = hello(&state, "10.0.9.9,26379,abcdef0123,0,g,10.0.0.1,6379,0").unwrap();
        let found = |id: &str| SentinelHello {
            id: id.to_owned(),
            address: Address { port: 0, ..said.address },
            ..said.clone()
        };
        let shown =
            |foreigners: &ForeignSentinels, now| foreigners.addresses(said.group, &runtime_settings, Instant(now));
        assert!(foreigners.record(found("abcdef01"), &state, &runtime_settings, Instant(1)));
        assert_eq!(shown(&foreigners, 1), [found("").address]);
        assert!(!foreigners.record(said.clone(), &state, &runtime_settings, Instant(2)), "the same");
        assert_eq!(shown(&foreigners, 2), [said.address]);
        assert!(!foreigners.record(found("abcdef01"), &state, &runtime_settings, Instant(60_000)));
        assert_eq!(shown(&foreigners, 100_000), [said.address], "it was seen since");
        assert!(foreigners.record(found("abcdef99"), &state, &runtime_settings, Instant(100_000)), "another one");
    }

    #[test]
    fn a_sentinel_that_has_left_is_not_listed_but_may_be_restarting() {
        let (state, settings) = (state(), RuntimeSettings::default());
        let said = hello(&state, "10.0.9.9,26379,abc,0,g,10.0.0.1,6379,0").unwrap();
        let mut foreigners = ForeignSentinels::default();
        foreigners.record(said.clone(), &state, &settings, Instant(100_000));
        foreigners.mark_left(said.group);
        assert_eq!(foreigners.addresses(said.group, &settings, Instant(101_000)), []);
        assert!(foreigners.has_heard(said.group, &settings, Instant(101_000)));
        assert!(!foreigners.has_heard(said.group, &settings, Instant(161_000)));
        assert!(foreigners.record(said.clone(), &state, &settings, Instant(102_000)));
        assert_eq!(foreigners.addresses(said.group, &settings, Instant(102_000)), [said.address]);
    }

    #[test]
    fn foreign_sentinels_are_bounded_and_forgotten() {
        let (state, runtime_settings) = (state(), RuntimeSettings::default());
        let mut foreigners = ForeignSentinels::default();
        let text = |id: usize| format!("10.0.9.9,{},id{id:02},0,g,10.0.0.1,6379,0", id + 1);
        for id in 0..FOREIGN_MAX {
            let hello = hello(&state, &text(id)).unwrap();
            assert!(foreigners.record(hello.clone(), &state, &runtime_settings, Instant(1_000)), "new");
            assert!(!foreigners.record(hello, &state, &runtime_settings, Instant(1_000)), "known");
        }
        let one_more = hello(&state, &text(99)).unwrap();
        assert!(!foreigners.record(one_more.clone(), &state, &runtime_settings, Instant(1_000)));
        let group = one_more.group;
        assert_eq!(foreigners.addresses(group, &runtime_settings, Instant(61_000)).len(), FOREIGN_MAX);
        assert_eq!(foreigners.addresses(group, &runtime_settings, Instant(61_001)).len(), 0);
        assert!(foreigners.record(one_more, &state, &runtime_settings, Instant(61_001)), "there is room");
    }
}
