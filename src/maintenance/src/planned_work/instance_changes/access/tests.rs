use cfgserver_model::testing::{ADDRESSES, group};

use super::*;

fn open() -> AccessConfig {
    AccessConfig {
        password: Some(Password::default()),
        replica_user: Some(String::new()),
        replica_password: Some(Password::default()),
        tls_port: Some(0),
        replicates_by_tls: Some(false),
        ..AccessConfig::default()
    }
}

fn with_password(password: &str) -> AccessConfig {
    AccessConfig { requires_auth: true, password: Some(Password::from(password.to_owned())), ..open() }
}

fn with_users(access: AccessConfig, users: &[(&str, &str)]) -> AccessConfig {
    let users = users.iter().map(|(name, rules)| ((*name).to_owned(), (*rules).to_owned()));
    AccessConfig { users: Some(users.collect()), ..access }
}

fn lacks(primary: &AccessConfig, newcomer: &AccessConfig) -> Vec<String> {
    let admission = AccessSetup::new(&group(), primary, primary, newcomer).unwrap();
    admission.requests.iter().map(|words| words.join(" ")).collect()
}

fn fault(group: &Group, primary: &AccessConfig, newcomer: &AccessConfig) -> String {
    admission(group, primary, newcomer).unwrap_err().join("; ")
}

#[test]
fn an_instance_gets_the_password_of_its_group_unless_it_lets_everybody_in() {
    let closed = with_password("secret");
    let both = ["CONFIG SET masterauth secret", "CONFIG SET requirepass secret"];
    assert_eq!(lacks(&closed, &with_password("another")), both, "the nodes log in as another user");
    for primary in [&closed, &with_users(closed.clone(), &[("default", "off"), ("web", "on #ab")])] {
        assert!(fault(&group(), primary, &open()).contains("it requires no authentication"));
    }
    let none: [&str; 0] = [];
    assert_eq!(lacks(&open(), &open()), none);
    let joined = AccessConfig { replica_password: closed.password.clone(), ..closed.clone() };
    assert_eq!(lacks(&closed, &joined), none);
    assert!(fault(&group(), &open(), &closed).contains("CONFIG SET requirepass \"\""));
}

#[test]
fn an_instance_replicates_as_its_source_does_and_so_without_a_login_where_that_has_none() {
    let mut primary = open();
    let mut newcomer = open();
    newcomer.replica_password = Some(Password::from("other".to_owned()));
    assert_eq!(lacks(&primary, &newcomer), ["CONFIG SET masterauth "]);
    primary.replica_user = Some("copier".to_owned());
    primary.replica_password = Some(Password::from("key".to_owned()));
    let login = ["CONFIG SET masteruser copier", "CONFIG SET masterauth key"];
    assert_eq!(lacks(&primary, &newcomer), login);
}

#[test]
fn users_come_with_all_their_rules_and_the_default_user_last() {
    let all = "on nopass sanitize-payload ~* &* +@all";
    let primary = with_users(
        AccessConfig {
            requires_auth: true,
            replica_user: Some("same".to_owned()),
            replica_password: Some(Password::from("key".to_owned())),
            ..open()
        },
        &[("default", "off ~* &* +@all"), ("web", "on #ab ~web:* +@read"), ("same", all)],
    );
    let newcomer = with_users(with_password("another"), &[("default", all), ("same", "on nopass ~* &* +@all")]);
    let expected = ["ACL SETUSER web reset on #ab ~web:* +@read &*", "ACL SETUSER default reset off ~* &* +@all"];
    let requests = admission(&group(), &primary, &newcomer).unwrap().requests;
    assert_eq!(requests.iter().map(|words| words.join(" ")).collect::<Vec<_>>(), expected);
}

#[test]
fn an_instance_does_not_join_without_what_the_nodes_cannot_read_or_set() {
    let unread = AccessConfig { requires_auth: true, ..AccessConfig::default() };
    let mut watched = group();
    watched.config.auth_user = "watcher".to_owned();
    assert!(
        fault(&watched, &unread, &with_password("another"))
            .contains("is not allowed to read the password of the primary")
    );
    let hardened = AccessConfig {
        password: Some(Password::default()),
        replica_password: Some(Password::from("key".to_owned())),
        ..unread.clone()
    };
    assert!(fault(&watched, &hardened, &open()).contains("requires no authentication"));
    assert!(admission(&watched, &hardened, &hardened).is_ok());
    let refusing = AccessConfig { refuses_settings: Some("NOPERM this user".to_owned()), ..with_password("another") };
    assert!(fault(&watched, &with_password("secret"), &refusing).contains("NOPERM this user: grant"));
    // cfgserver logs in as the default user, so both instances are known to accept this password.
    let mut logged_in = group();
    logged_in.config.auth_pass = Password::from("secret".to_owned());
    assert!(admission(&logged_in, &unread, &unread).unwrap().requests.is_empty());
}

#[test]
fn instances_of_a_new_group_have_one_password() {
    let closed = with_password("secret");
    let differs = |one: &AccessConfig, other: &AccessConfig| one.differs_from(other, ADDRESSES[0]).is_some();
    assert!(!differs(&closed, &closed) && !differs(&open(), &open()));
    assert!(differs(&open(), &closed) && differs(&closed, &open()));
    assert!(closed.has_password_of(&closed) && !with_password("other").has_password_of(&closed));
    let unread = AccessConfig { requires_auth: true, ..AccessConfig::default() };
    assert!(!differs(&unread, &closed) && unread.has_password_of(&closed), "the nodes log in at both");
}

#[test]
fn tls_is_used_by_all_instances_of_a_group_or_by_none() {
    let tls = AccessConfig { tls_port: Some(6380), replicates_by_tls: Some(true), ..open() };
    let mut secured = group();
    secured.config.tls = true;
    let found = fault(&secured, &tls, &open());
    assert!(found.contains("tls-replication yes") && found.contains("set tls-port"), "{found}");
    assert!(admission(&secured, &tls, &tls).is_ok());
    assert!(fault(&group(), &open(), &tls).contains("tls-replication no"));
}

#[test]
fn what_cannot_be_read_is_told_from_what_is_not_set() {
    let pair = |name: &str, value: &str| Reply::Array(vec![Reply::bulk(name), Reply::bulk(value)]);
    let denied = || Reply::error("NOPERM this user has no permissions to run the 'acl|list' command");
    let replies = [
        pair("requirepass", "secret"),
        Reply::Array(Vec::new()),
        pair("masterauth", ""),
        denied(),
        Reply::Array(Vec::new()),
        denied(),
        denied(),
        Reply::error("ERR Unknown option or number of arguments"),
        denied(),
    ];
    let access = AccessConfig::read(&replies, Some(&Reply::error("NOAUTH Authentication required.")));
    assert!(access.requires_auth && access.users.is_none() && access.replica_user.is_none());
    assert_eq!((access.tls_port, access.replicates_by_tls), (Some(0), None));
    assert!(access.refuses_settings.is_none() && access.refuses_users.is_some());
    assert!(!format!("{access:?}").contains("secret"));
}
