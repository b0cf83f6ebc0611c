//! Fixed values about users.

use cfgserver_model::access::{AclRule, PermissiveVocabulary, User, UserName, Users};
use cfgserver_state::{Command, State};
use cfgserver_test_support::golden::Book;

use super::values::header;

fn name(text: &str) -> UserName {
    UserName::new(text).unwrap()
}

fn rules(line: &str) -> Vec<AclRule> {
    let words = line.split(' ');
    words.map(|word| AclRule::new(word.as_bytes()).unwrap()).collect()
}

pub(super) fn commands() -> [Command; 2] {
    [
        Command::SetUser {
            name: name("joe"),
            rules: rules("on >secret ~* &+switch-master -@all +@connection -client|kill"),
        },
        Command::DeleteUsers { names: vec![name("joe"), name("ann")] },
    ]
}

fn user(line: &str) -> User {
    let user = Users::default().preview_rules(&name("joe"), &rules(line), &PermissiveVocabulary).unwrap();
    User { created: 290, ..user }
}

/// The records of users: one that a usual client needs, and one with every field.
pub(super) fn record(book: &mut Book) {
    for (title, line) in [
        ("user", "on >secret &+switch-master +@connection -client|kill"),
        ("user with everything", "nopass skip-sanitize-payload allkeys allchannels +@all (%R~a) (%W~b) (~c)"),
    ] {
        let key = [b"u".as_slice(), b"joe"].concat();
        let value = rmp_serde::to_vec_named(&user(line)).unwrap();
        let header = (b"h".to_vec(), rmp_serde::to_vec_named(&header()).unwrap());
        let again = |bytes: &[u8]| {
            let records = [header.clone(), (key.clone(), bytes.to_vec())];
            let state = State::from_records(records).map_err(std::io::Error::other)?;
            Ok(state.all_records().swap_remove(1).value.unwrap())
        };
        book.bytes(&format!("{title}, key"), &key);
        book.record(title, 0, &value, again);
    }
}
