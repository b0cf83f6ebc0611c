//! Which lines clients or operators would notice, and what a plan does about them.

use cfgserver_model::access::{AclRule, PermissiveVocabulary, UserName, Users};
use cfgserver_model::{NodeOptions, NoticedLine, ScriptPolicy};
use cfgserver_state::migration::{ClusterFacts, Migration};

use super::*;

fn noticed(lines: &str) -> Vec<String> {
    let source = parsed(&format!("{ONE}{lines}"));
    let of_group = noticed_lines_of(&source.groups[0]);
    source.noticed_lines.union(&of_group).map(ToString::to_string).collect()
}

fn with_nodes(options: NodeOptions) -> Migration {
    let cluster = ClusterFacts { nodes: (1..=3).map(|id| (id, options)).collect(), ..ClusterFacts::default() };
    Migration { cluster, can_record: true, groups: BTreeMap::new() }
}

fn plan(lines: &str, present: &ClusterState, migration: Option<&Migration>, options: &ImportOptions) -> ImportPlan {
    let source = parsed(&format!("{ONE}{lines}"));
    let mut plan = ImportPlan::new(&source, present, options);
    plan.settle_lines(&source, present, migration, options);
    plan
}

#[test]
fn lines_are_noticed_by_their_values() {
    for (lines, expected) in [
        ("sentinel resolve-hostnames no\nsentinel announce-hostnames no\nsentinel deny-scripts-reconfig no", &[][..]),
        ("port 26400\nbind 10.0.0.1\ntls-port 0\ntls-auth-clients no\nunixsocket \"\"\nsentinel sentinel-pass x", &[]),
        ("sentinel announce-ip \"\"\nsentinel announce-port 26379", &[]),
        ("sentinel announce-port 26400\nport 26400", &[]),
        ("sentinel announce-hostnames yes\nsentinel announce-hostnames no", &[]),
        ("SENTINEL announce-hostnames YES", &["announce-hostnames yes"]),
        ("sentinel resolve-hostnames yes", &["resolve-hostnames yes", "announce-hostnames no"]),
        ("sentinel announce-ip s1.test\nsentinel announce-port 7", &["announce-ip s1.test", "announce-port 7"]),
        ("sentinel notification-script a /bin/tell", &["notification-script /bin/tell"]),
        ("sentinel client-reconfig-script a /bin/move", &["client-reconfig-script /bin/move"]),
        ("port 0\ntls-port 26379\ntls-replication yes", &["tls-port", "tls-auth-clients yes", "tls-replication yes"]),
        ("tls-port 1\ntls-auth-clients optional\ntls-auth-clients-user off", &["tls-port", "tls-auth-clients no"]),
        ("unixsocket /run/s\nrename-command SHUTDOWN \"\"", &["rename-command", "unixsocket"]),
    ] {
        assert_eq!(noticed(lines), expected, "{lines}");
        let source = parsed(&format!("{ONE}{lines}"));
        for line in source.noticed_lines.union(&noticed_lines_of(&source.groups[0])) {
            assert!(waivable_lines().any(|name| name == line.directive()), "{line}");
        }
    }
}

#[test]
fn the_options_for_tls_are_named_until_every_node_has_them() {
    let lines = "port 0\ntls-port 26379\ntls-auth-clients no\ntls-replication yes";
    let manage = in_mode(GroupMode::Manage);
    let bare = plan(lines, &empty(3), Some(&with_nodes(NodeOptions::default())), &manage);
    let why = "mode manage needs tls-auth-clients, tls-port, tls-replication settled or waived";
    assert_eq!(bare.refusals().collect::<Vec<_>>(), [("a", why)]);
    for option in ["tls-cert-file and tls-key-file", "tls-ca-cert-file", "tls-auth-clients = \"no\"", "--tls-listen"] {
        assert!(bare.to_text().contains(option), "{option}: {}", bare.to_text());
    }
    let ready = NodeOptions { accepts_tls: true, has_ca: true, ..NodeOptions::default() };
    let mut migration = with_nodes(ready);
    assert!(!plan(lines, &empty(3), Some(&migration), &manage).is_refused());
    migration.cluster.nodes.insert(2, NodeOptions { requires_client_certificates: true, ..ready });
    let strict = plan(lines, &empty(3), Some(&migration), &manage);
    assert!(strict.is_refused() && strict.to_text().contains("(missing on node 2)"), "{}", strict.to_text());
}

#[test]
fn names_are_announced_unless_the_cluster_has_other_clients() {
    let lines = "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes";
    let migration = with_nodes(NodeOptions::default());
    let options = ImportOptions::default();
    let first = plan(lines, &empty(3), Some(&migration), &options);
    assert_eq!(first.lines.carried, ["resolve-hostnames", "announce-hostnames"]);
    assert_eq!(first.lines.unsettled, []);
    let shared = plan(lines, &having("b", "10.0.0.2:6379", &[]), Some(&migration), &options);
    assert_eq!(shared.lines.carried, ["resolve-hostnames"]);
    assert_eq!(shared.lines.unsettled[0].line, NoticedLine::AnnounceHostnames);
}

#[test]
fn a_cluster_in_an_upgrade_takes_no_unsettled_line_and_a_managed_group_is_not_judged_again() {
    let lines = "sentinel client-reconfig-script a /bin/move";
    let upgrading = Migration { can_record: false, ..with_nodes(NodeOptions::default()) };
    let unchecked = plan(lines, &empty(3), None, &ImportOptions::default());
    assert_eq!(unchecked.groups[0].requests().len(), 1);
    assert!(unchecked.to_text().contains("run-scripts") && unchecked.to_text().contains("cannot record"));
    let refused = plan(lines, &empty(3), Some(&upgrading), &ImportOptions::default());
    assert!(refused.groups[0].requests().is_empty());
    assert!(refused.to_text().contains("run-scripts") && refused.to_text().contains("rollback period"));
    let migration = with_nodes(NodeOptions { scripts: ScriptPolicy::WhenLeading, ..NodeOptions::default() });
    let managed = having("a", "10.0.0.1:6379", &[]);
    let again = plan(lines, &managed, Some(&migration), &in_mode(GroupMode::Manage));
    assert!(again.is_done() && !again.to_text().contains("refused"), "{}", again.to_text());
}

#[test]
fn a_user_is_noticed_if_a_password_of_its_clients_would_not_work() {
    let with_default = |password: &[u8]| {
        let mut users = Users::default();
        let rules = [AclRule::new(password).unwrap()];
        users.put(
            UserName::default(),
            users.preview_rules(&UserName::default(), &rules, &PermissiveVocabulary).unwrap(),
        );
        users
    };
    let line_of = |text: &str, known: &Users| {
        let mut users = parsed(text).users.plan(known, SecretPolicy::Keep);
        leave_open(&mut users, known);
        users[0].noticed_line()
    };
    let default = || "default".to_owned();
    assert_eq!(line_of("requirepass one", &Users::default()), Some(NoticedLine::MissingUser(default())));
    assert_eq!(line_of("requirepass one", &with_default(b">two")), Some(NoticedLine::DifferentUser(default())));
    assert_eq!(line_of("requirepass one", &with_default(b">one")), None);
    assert_eq!(line_of("user default on nopass ~* &* +@all", &with_default(b">two")), None);
}
