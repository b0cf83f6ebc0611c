//! Rules, as lines of ACL SETUSER, and the users that they make.

use bytes::Bytes;

use super::*;
use crate::access::{AclRequest, CommandSpec, DenialReason, PermissiveVocabulary, merge_selectors};

fn rules(line: &str) -> Vec<AclRule> {
    let words: Vec<&str> = line.split_whitespace().collect();
    merge_selectors(&words).unwrap().iter().map(|word| AclRule::new(word).unwrap()).collect()
}

fn made(line: &str) -> Result<User, SetUserError> {
    Users::default().preview_rules(&UserName::new("joe").unwrap(), &rules(line), &PermissiveVocabulary)
}

fn user(line: &str) -> User {
    made(line).unwrap()
}

fn fault(line: &str) -> String {
    made(line).unwrap_err().to_string()
}

#[test]
fn a_user_is_described_by_the_rules_that_make_it() {
    for (line, shown) in [
        ("", "off resetchannels -@all"),
        ("on nopass ~* &* +@all", "on nopass ~* &* +@all"),
        ("ON AllKeys AllChannels AllCommands", "on ~* &* +@all"),
        ("~a %R~b %rw~c %W~b", "off ~a ~b ~c resetchannels -@all"),
        ("&a &b &a", "off resetchannels &a &b -@all"),
        ("+@all -sentinel|set -sentinel|SET", "off resetchannels +@all -sentinel|set"),
        ("+sentinel|master -sentinel +ping", "off resetchannels -@all -sentinel +ping"),
        ("+sentinel +sentinel|set", "off resetchannels -@all +sentinel +sentinel|set"),
        ("+masters +master", "off resetchannels -@all +masters +master"),
        (
            "( +ping ) (~a &b +@read)",
            "off resetchannels -@all (resetchannels -@all +ping) (~a resetchannels &b -@all +@read)",
        ),
        ("on nopass +@all (+ping) reset", "off sanitize-payload resetchannels -@all"),
        ("(+ping) clearselectors skip-sanitize-payload", "off skip-sanitize-payload resetchannels -@all"),
    ] {
        let user = user(line);
        assert_eq!(user.to_string(), shown, "{line}");
        assert_eq!(self::user(shown).to_string(), shown, "the description makes another user");
    }
}

#[test]
fn wrong_rules_are_refused_with_redis_s_reasons_and_without_passwords() {
    for (line, reason) in [
        ("nonsense", "'nonsense': Syntax error"),
        ("%X~a", "'%X~a': Syntax error"),
        ("+a|", "'+a|': Syntax error"),
        ("+a|b|c", "'+a|b|c': Allowing first-arg of a subcommand is not supported"),
        ("~* ~a", "'~a': Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid"),
        ("&* &a", "'&a': Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid"),
        ("<hush", "'******': The password you are trying to remove from the user does not exist"),
        ("#hush", "'******': The password hash must be exactly 64 characters"),
        ("on (+ping nonsense)", "'(+ping nonsense)': Syntax error"),
    ] {
        let fault = fault(line);
        assert!(fault.contains(&format!("modifier {reason}")), "{line}: {fault}");
    }
}

#[test]
fn passwords_are_added_removed_and_accepted() {
    let user = user("on >a >b >c <b >a");
    assert_eq!(user.passwords.len(), 2);
    for (password, good) in [("a", true), ("b", false), ("c", true), ("", false)] {
        assert_eq!(user.accepts_password(password.as_bytes()), good, "{password}");
    }
    assert!(!self::user("off >a").accepts_password(b"a") && !self::user("off nopass").accepts_password(b"a"));
    assert!(self::user("on >a nopass").accepts_password(b"b") && !self::user("on nopass >a").accepts_password(b"b"));
    assert!(!self::user("on nopass resetpass").accepts_password(b""));
}

/// Whether the user may send a command of these categories.
fn may(line: &str, name: &str, categories: &[&'static str], words: &str) -> Result<(), (DenialReason, usize)> {
    let words: Vec<Bytes> = words.split_whitespace().map(|word| Bytes::from(word.to_owned())).collect();
    let (channels, patterns): (&[Bytes], &[Bytes]) = match name {
        "subscribe" => (&words, &[]),
        "psubscribe" => (&[], &words),
        _ => (&[], &[]),
    };
    user(line).check(&AclRequest {
        command: CommandSpec { name, categories },
        argument: words.first(),
        channels,
        patterns,
    })
}

#[test]
fn the_last_rule_about_a_command_holds() {
    let denied = Err((DenialReason::Command, 0));
    for (line, name, expected) in [
        ("", "ping", denied),
        ("+ping", "ping", Ok(())),
        ("+@all -ping", "ping", denied),
        ("+@all -@admin +client|list", "client|list", Ok(())),
        ("+@all -@admin +client|list", "client|kill", denied),
        ("+@all +client|list -@admin", "client|list", denied),
        ("+client -client|kill", "client|kill", denied),
        ("+client -client|kill", "client|list", Ok(())),
        ("+client|kill +client", "client|kill", Ok(())),
        ("(+ping) (+client|kill)", "client|kill", Ok(())),
    ] {
        assert_eq!(may(line, name, &["@admin"], ""), expected, "{line}: {name}");
    }
}

#[test]
fn a_first_argument_alone_can_be_allowed() {
    let denied = Err((DenialReason::Command, 0));
    for (line, words, expected) in [
        ("+info|sentinel", "SENTINEL", Ok(())),
        ("+info|sentinel", "server", denied),
        ("+info|sentinel", "", denied),
        ("+info|sentinel -info", "sentinel", denied),
        ("+info|sentinel -@dangerous", "sentinel", denied),
        ("+info|sentinel +info", "server", Ok(())),
    ] {
        assert_eq!(may(line, "info", &["@dangerous"], words), expected, "{line}: {words}");
    }
}

#[test]
fn channels_match_patterns_and_patterns_are_compared_as_texts() {
    let channel = |index| Err((DenialReason::Channel, index));
    for (line, name, words, expected) in [
        ("+@all", "subscribe", "+sdown", channel(0)),
        ("+@all &+s*", "subscribe", "+sdown +switch-master", Ok(())),
        ("+@all &+s*", "subscribe", "+sdown -odown", channel(1)),
        ("+@all &+s*", "psubscribe", "+sdown", channel(0)),
        ("+@all &+s*", "psubscribe", "+s*", Ok(())),
        ("+@all &*", "psubscribe", "*", Ok(())),
        ("+ping (+@all &a) (+@all)", "subscribe", "a b", channel(1)),
    ] {
        assert_eq!(may(line, name, &[], words), expected, "{line}: {name} {words}");
    }
    let user = user("&a* (&b)");
    assert!(user.may_subscribe(b"ab") && user.may_subscribe(b"b") && !user.may_subscribe(b"c"));
    assert!(user.may_psubscribe(b"a*") && !user.may_psubscribe(b"ab"));
}

#[test]
fn rules_and_users_are_bounded() {
    let long = "~".to_owned() + &"x".repeat(USER_BYTES_MAX / 2);
    let name = UserName::new("joe").unwrap();
    let mut users = Users::default();
    let half = users.preview_rules(&name, &rules(&long), &PermissiveVocabulary).unwrap();
    users.put(name.clone(), half);
    let more = rules(&(long + "y"));
    assert_eq!(users.preview_rules(&name, &more, &PermissiveVocabulary), Err(SetUserError::TooLong));
    for number in 1..USERS_MAX {
        users.put(UserName::new(number.to_string()).unwrap(), User::default());
    }
    let new = UserName::new("new").unwrap();
    assert_eq!(users.preview_rules(&new, &[], &PermissiveVocabulary), Err(SetUserError::TooMany));
    assert!(users.preview_rules(&name, &[], &PermissiveVocabulary).is_ok());
}
