//! The rights of one Redis user, as `ACL LIST` shows them.
//!
//! Every release lists key and channel patterns as they were given, so these can be compared. Which commands a category has is not known
//! here, and releases before 7.2 rewrite the rules about commands. So of those rules, a comparison only tells that they differ.

use serde::{Deserialize, Serialize};

use crate::resp::glob_matches;

/// Stands between the rules of two selectors.
const SELECTOR: &str = "(";

/// A command, followed by its categories. These are the same in every release.
type Command = &'static [&'static str];

const GET: Command = &["get", "@all", "@read", "@string", "@fast"];
const SET: Command = &["set", "@all", "@write", "@string", "@slow"];
const CHANNEL_COMMANDS: [Command; 5] = [
    &["publish", "@all", "@pubsub", "@fast"],
    &["spublish", "@all", "@pubsub", "@fast"],
    &["subscribe", "@all", "@pubsub", "@slow"],
    &["ssubscribe", "@all", "@pubsub", "@slow"],
    &["psubscribe", "@all", "@pubsub", "@slow"],
];

/// A user's rules in a normal order, so that two lists with the same effect are usually equal.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rights(Vec<String>);

/// How the rights of a user on one instance differ from those on another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RightsDifference {
    LacksKeys,
    LacksChannels,
    /// The rules differ in another way, which may permit more, less or the same.
    Other,
}

impl Rights {
    /// Parses what follows the name in a line of `ACL LIST`.
    pub(super) fn parse(rules: &str) -> Self {
        let mut normal = Vec::new();
        for (place, selector) in rules.split(" (").enumerate() {
            if place == 0 {
                normal.extend(normalize(selector));
            } else {
                normal.push(SELECTOR.to_owned());
                normal.extend(normalize(selector.strip_suffix(')').unwrap_or(selector)));
            }
        }
        Self(normal)
    }

    /// Whether the user may use any key or channel.
    pub(super) fn reaches_data(&self) -> bool {
        self.selectors().any(|selector| selector.keys().next().is_some() || selector.uses_channels())
    }

    pub(super) fn looks_like_an_exporter(&self) -> bool {
        let is_for_applications = |rule: &String| rule == "+set" || (rule.starts_with("+@") && rule != "+@connection");
        self.0.iter().any(|rule| rule == "+info") && !self.0.iter().any(is_for_applications)
    }

    /// Returns the worst difference from `wanted`.
    pub(super) fn difference_from(&self, wanted: &Self) -> Option<RightsDifference> {
        if self.effective_rules().eq(wanted.effective_rules()) {
            None
        } else if !wanted.selectors().all(|selector| self.has_keys_of(selector)) {
            Some(RightsDifference::LacksKeys)
        } else if !wanted.selectors().all(|selector| self.has_channels_of(selector)) {
            Some(RightsDifference::LacksChannels)
        } else {
            Some(RightsDifference::Other)
        }
    }

    fn selectors(&self) -> impl Iterator<Item = Selector<'_>> {
        self.0.split(|rule| rule == SELECTOR).map(Selector)
    }

    /// Returns the rules without the channels that no command can use. Redis 6.2 grants all channels by default, even to an exporter.
    fn effective_rules(&self) -> impl Iterator<Item = &String> {
        self.selectors().flat_map(|selector| {
            let uses_channels = selector.uses_channels();
            selector.0.iter().filter(move |rule| uses_channels || !rule.starts_with('&'))
        })
    }

    fn has_keys_of(&self, wanted: Selector<'_>) -> bool {
        let reads = wanted.allows(GET);
        let writes = wanted.allows(SET);
        wanted.keys().all(|keys| {
            let own: Vec<KeyRule<'_>> =
                self.selectors().flat_map(Selector::keys).filter(|own| covers(own.pattern, keys.pattern)).collect();
            let lacks_reads = reads && keys.may_read && !own.iter().any(|own| own.may_read);
            let lacks_writes = writes && keys.may_write && !own.iter().any(|own| own.may_write);
            !own.is_empty() && !lacks_reads && !lacks_writes
        })
    }

    fn has_channels_of(&self, wanted: Selector<'_>) -> bool {
        let is_covered = |channels| self.selectors().flat_map(Selector::channels).any(|own| covers(own, channels));
        !wanted.uses_channels() || wanted.channels().all(is_covered)
    }
}

/// The user's main rules, or one further set of rules in parentheses. A request needs the permission of one selector.
#[derive(Clone, Copy)]
struct Selector<'a>(&'a [String]);

impl<'a> Selector<'a> {
    fn keys(self) -> impl Iterator<Item = KeyRule<'a>> {
        self.0.iter().filter_map(|rule| KeyRule::parse(rule))
    }

    fn channels(self) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter_map(|rule| rule.strip_prefix('&'))
    }

    fn allows(self, command: Command) -> bool {
        let applies = |rule: &&String| rule.strip_prefix(['+', '-']).is_some_and(|name| command.contains(&name));
        self.0.iter().rfind(applies).is_some_and(|rule| rule.starts_with('+'))
    }

    fn uses_channels(self) -> bool {
        self.channels().next().is_some() && CHANNEL_COMMANDS.iter().any(|command| self.allows(command))
    }
}

/// `~PATTERN`, `%R~PATTERN` or `%W~PATTERN`.
struct KeyRule<'a> {
    pattern: &'a str,
    may_read: bool,
    may_write: bool,
}

impl<'a> KeyRule<'a> {
    fn parse(rule: &'a str) -> Option<Self> {
        let (access, pattern) = rule.split_once('~')?;
        let access = if access.is_empty() { "RW" } else { access.strip_prefix('%')? };
        Some(Self { pattern, may_read: access.contains('R'), may_write: access.contains('W') })
    }
}

/// Whether a pattern includes another one, as `shop:*` includes `shop:cart:*`.
fn covers(own: &str, wanted: &str) -> bool {
    own == wanted || glob_matches(own.as_bytes(), wanted.as_bytes())
}

/// Returns the rules of one selector in their normal order. Passwords, flags, and the defaults that only some releases list are left out.
fn normalize(selector: &str) -> Vec<String> {
    let words = || selector.split(' ');
    let is_scope = |word: &&str| word.starts_with(['~', '%', '&']) || word.starts_with("db=") || *word == "resetdbs";
    let mut rules: Vec<&str> = words().filter(is_scope).collect();
    // Before Redis 6.2, channels cannot be restricted.
    if !words().any(|word| word.starts_with('&') || word == "resetchannels") {
        rules.push("&*");
    }
    rules.sort_unstable();
    rules.extend(sort_commands(words().filter(|word| word.starts_with(['+', '-']))));
    rules.into_iter().map(str::to_owned).collect()
}

/// Sorts rules about commands as far as their effect stays the same: Redis 6.2 and 7.0 list them in an order that changes with each start.
/// A grant and a denial keep their order if one of them is a category.
pub(super) fn sort_commands<'a>(rules: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    /// The lowest ranks that are behind all grants so far, or behind all denials.
    #[derive(Default)]
    struct Behind {
        categories: usize,
        all: usize,
    }
    let mut grants = Behind::default();
    let mut denials = Behind::default();
    let mut ranked = Vec::new();
    for rule in rules {
        let (same, opposite) = if rule.starts_with('+') { (&mut grants, &denials) } else { (&mut denials, &grants) };
        let name = &rule[1..];
        let is_category = name.starts_with('@');
        let rank = if is_category { opposite.all } else { opposite.categories };
        same.all = same.all.max(rank + 1);
        if is_category {
            same.categories = same.categories.max(rank + 1);
        }
        ranked.push((rank, name, rule));
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, _, rule)| rule)
}

#[cfg(test)]
mod tests {
    use super::RightsDifference::{LacksChannels, LacksKeys, Other};
    use super::*;

    fn difference(primary: &str, replica: &str) -> Option<RightsDifference> {
        Rights::parse(replica).difference_from(&Rights::parse(primary))
    }

    /// Each pair is one `user` line, as two releases or two processes list it.
    #[test]
    fn the_same_rights_do_not_differ_in_another_spelling() {
        for (one, other) in [
            ("on nopass ~* &* +@all", "on #aa sanitize-payload ~* &* alldbs +@all"),
            ("~* +@all", "~* &* +@all"),
            ("&* -@all +ping +info", "resetchannels -@all +info +ping"),
            ("~a ~b &* -@all +@write +@read +eval", "~b ~a resetchannels -@all +eval +@read +@write"),
            ("~* &* +@all -@pubsub", "~* resetchannels +@all -@pubsub"),
            ("~* &* -@all +@keyspace +time -keys +publish -sort", "~* &* -@all +@keyspace -sort +publish +time -keys"),
            ("~c &* +@all (~d resetchannels -@all +get)", "~c &* alldbs +@all (~d resetchannels alldbs -@all +get)"),
        ] {
            assert_eq!([difference(one, other), difference(other, one)], [None, None], "{one} | {other}");
        }
    }

    #[test]
    fn missing_keys_and_channels_are_told_from_other_differences() {
        for (primary, replica, expected) in [
            ("~* +@all", "~shop:* +@all", LacksKeys),
            ("~* +@all", "%R~* +@all", LacksKeys),
            ("~* -@all +@read", "%W~* -@all +@read", LacksKeys),
            ("~jobs -@all +lpush", "-@all +lpush", LacksKeys),
            ("~a +@all (~b resetchannels -@all +get)", "~a +@all", LacksKeys),
            ("~* &* +@all -@dangerous", "~* resetchannels +@all -@dangerous", LacksChannels),
            ("&a &b -@all +psubscribe", "&a -@all +psubscribe", LacksChannels),
            ("~* &* +@all -@pubsub +publish", "~* resetchannels +@all -@pubsub +publish", LacksChannels),
            ("~shop:cart:* &news -@all +@pubsub", "~shop:* &* -@all +@pubsub", Other),
            ("~* -@all +@read", "%R~* -@all +@read", Other),
            ("~a ~b +@all", "~a +@all (~b resetchannels +@all)", Other),
            ("~* -@all +@read +@write", "~* +@all -@dangerous", Other),
            ("~* -@all +@read +@write +eval", "~* -@all +@read +@write", Other),
            ("~* +@all -@write +set", "~* +@all +set -@write", Other),
            ("~* &* alldbs +@all", "~* &* db=0 +@all", Other),
        ] {
            assert_eq!(difference(primary, replica), Some(expected), "{primary} | {replica}");
        }
    }
}
