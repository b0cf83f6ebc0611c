//! Users of a sentinel.conf, against those of a cluster.

use cfgserver_model::access::UserName;
use cfgserver_model::resp::Reply;

use super::*;

const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b"; // SHA-256 of `secret`
const UNTOUCHED: &str = "user default on nopass ~* &* +@all";

fn plan(conf: &str, listed: &[&str], secrets: SecretPolicy) -> Vec<UserPlan> {
    let present = read_users(&Reply::Array(listed.iter().map(|line| Reply::bulk(*line)).collect())).unwrap();
    parsed(conf).users.plan(&present, secrets)
}

#[test]
fn a_required_password_is_that_of_the_default_user_and_never_shown() {
    let users = plan("requirepass secret\n", &[UNTOUCHED], SecretPolicy::Keep);
    let [default] = users.as_slice() else { panic!("{users:?}") };
    assert_eq!((&default.change, default.name.as_str()), (&UserChange::Add, "default"));
    assert_eq!(default.shown, "on ****** ~* &* +@all");
    assert_eq!(default.request(), ["ACL", "SETUSER", "default", "resetpass", &format!("#{HASH}")]);
    assert!(default.restricts_anonymous_clients());
    assert!(!format!("{users:?}").contains(HASH));
    assert!(plan("requirepass \"\"\n", &[UNTOUCHED], SecretPolicy::Keep).is_empty());
}

#[test]
fn what_the_cluster_has_already_needs_nothing() {
    let conf = "requirepass ignored\nuser app on >secret resetchannels &+switch-master -@all +ping (+info)\n\
                user default off >secret ~* &* +@all\n";
    let users = plan(conf, &[UNTOUCHED], SecretPolicy::Keep);
    assert_eq!(users.iter().map(|user| user.name.as_str()).collect::<Vec<_>>(), ["app", "default"]);
    let present = cfgserver_model::access::Users::default();
    let listed: Vec<String> = users
        .iter()
        .map(|user| {
            let made =
                present.preview_rules(&user.name, &user.rules, &cfgserver_model::access::PermissiveVocabulary).unwrap();
            format!("user {} {made}", user.name)
        })
        .collect();
    let listed: Vec<&str> = listed.iter().map(String::as_str).collect();
    assert!(plan(conf, &listed, SecretPolicy::Keep).iter().all(UserPlan::is_done));
}

#[test]
fn a_user_that_differs_in_the_cluster_stays_unless_it_shall_be_set() {
    let listed = [UNTOUCHED, "user app on nopass ~* &* +@all"];
    let change = |secrets| plan("user app on >secret +ping\n", &listed, secrets)[0].change.clone();
    assert_eq!(change(SecretPolicy::Keep), UserChange::Keep);
    assert_eq!(change(SecretPolicy::Overwrite), UserChange::Replace);
}

#[test]
fn a_cluster_that_serves_clients_without_a_login_stays_open() {
    let left = |conf: &str, listed: &[&str]| -> Vec<String> {
        let present = read_users(&Reply::Array(listed.iter().map(|line| Reply::bulk(*line)).collect())).unwrap();
        let mut users = parsed(conf).users.plan(&present, SecretPolicy::Overwrite);
        leave_open(&mut users, &present);
        let left = users.iter().filter(|user| user.change == UserChange::LeaveOpen);
        left.map(|user| format!("{} {}", user.directive, user.name)).collect()
    };
    let all = "requirepass secret\nuser app on >secret +ping\n";
    assert_eq!(left(all, &[UNTOUCHED]), ["user app", "requirepass default"]);
    let with_users = [UNTOUCHED, "user ops on nopass ~* &* +@all"];
    assert_eq!(left(all, &with_users), ["requirepass default"], "nobody needs a new login");
    assert!(left(all, &["user default off ~* &* +@all"]).is_empty(), "everybody logs in");

    let mut plan = ImportPlan::new(&parsed(all), &having("a", "10.0.0.1:6379", &[]), &ImportOptions::default());
    plan.users = parsed(all).users.plan(&Default::default(), SecretPolicy::Keep);
    leave_open(&mut plan.users, &Default::default());
    assert!(plan.is_done());
    let text = plan.to_text();
    assert!(
        text.contains("= user default: requirepass is not imported") && text.contains("--users imports it"),
        "{text}"
    );
    assert!(text.ends_with("users: 0 to set, 0 unchanged, 2 not imported (--users)\n"), "{text}");
}

#[test]
fn a_wrong_line_is_refused_without_its_words() {
    for (line, fault) in [
        ("user app on hush", "user: Syntax error"),
        ("user app on (+ping", "user: a selector is not closed"),
        ("user app on\nuser app off", "user: defined twice"),
        ("user \"a b\" on", "user: a user name is"),
    ] {
        let faults = parse_conf(line.as_bytes()).unwrap_err();
        let shown = faults[0].to_string();
        assert!(shown.contains(fault) && !shown.contains("hush"), "{shown}");
    }
}

#[test]
fn an_acl_file_replaces_the_required_password() {
    let mut opened = Vec::new();
    let mut open = |path: &std::path::Path| {
        opened.push(path.to_owned());
        let content = b"user app on >sec\"ret +ping\n\nuser ops on nopass +@all\n".to_vec();
        Ok(vec![IncludedFile { name: path.display().to_string(), content }])
    };
    let conf = b"requirepass secret\naclfile users.acl\ndir /etc/redis\n";
    let source = read_conf(conf, &mut open).checked().unwrap();
    assert_eq!(opened, [std::path::Path::new("/etc/redis/users.acl")]);
    let users = source.users.plan(&cfgserver_model::access::Users::default(), SecretPolicy::Keep);
    let names: Vec<&str> = users.iter().map(|user| user.name.as_str()).collect();
    assert_eq!(names, ["app", "ops"], "{}", UserName::DEFAULT);
    let both = read_conf(b"user app on\naclfile users.acl\n", &mut |_| Ok(Vec::new()));
    let faults = both.checked().unwrap_err();
    assert!(
        faults[0].to_string().contains("aclfile: Redis does not allow it together with user directives"),
        "{faults:?}"
    );
}
