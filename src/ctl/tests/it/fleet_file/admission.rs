//! The check of new groups, which a fleet file shares with `group add` and `import`.

use std::collections::BTreeMap;

use cfgserver_maintenance::fleet::{FleetPlan, InstanceSurvey, admit, state_with_candidates};
use cfgserver_model::replies::{QueryError, parse_info};
use cfgserver_model::resp::Reply;

use super::plans::{Cluster, request};

const PRIMARY: &str = "10.1.0.1:6379";
const REPLICA: &str = "10.2.0.1:6379";
const WITH_REPLICA: &str =
    "role:master\r\nconnected_slaves:1\r\nslave0:ip=10.2.0.1,port=6379,state=online,offset=0,lag=0";

fn file(address: &str) -> String {
    format!("[groups.orders]\ninstances = [\"{address}\"]\n")
}

/// Lets an instance answer with these lines of INFO, and these settings.
fn answers(cluster: &mut Cluster, address: &str, info: &str, settings: &[(&str, &str)]) {
    let info = format!(
        "run_id:{:0>40}\r\nredis_version:7.0.15\r\nconfig_file:/redis.conf\r\nmaster_repl_offset:0\r\n{info}\r\n",
        address.replace(['.', ':'], "a")
    );
    let reply = |name: &str| {
        let found = settings.iter().filter(|(known, _)| *known == name);
        Reply::Array(Reply::bulks(found.flat_map(|(name, value)| [*name, *value])))
    };
    let replies: Vec<Reply> = InstanceSurvey::settings().map(reply).collect();
    let survey = InstanceSurvey::read(parse_info(info.as_bytes()).unwrap(), &replies, None);
    cluster.admission.surveys.insert(address.parse().unwrap(), Ok(survey));
}

/// Returns the plan of a file, and the verdict that `group add` and `import` get for its groups.
fn both_ways(cluster: &Cluster, text: &str) -> [FleetPlan; 2] {
    let request = request(text);
    let (after, rejected) = state_with_candidates(&cluster.state, &request);
    [cluster.plan(&request).0, admit(&request, (&after, &rejected), &cluster.admission, &BTreeMap::new())]
}

#[track_caller]
fn assert_refused(cluster: &Cluster, text: &str, words: &str) {
    for plan in both_ways(cluster, text) {
        assert!(plan.refused.iter().any(|refusal| refusal.as_reply().contains(words)), "{plan:?}");
    }
}

#[test]
fn a_loopback_address_is_refused_only_for_a_new_group_of_nodes_on_several_hosts() {
    let mut cluster = Cluster::new();
    let local = file("127.0.0.1:6379");
    for plan in both_ways(&cluster, &local) {
        assert_eq!(plan.refused, []);
    }
    cluster.admission.has_remote_peer = true;
    for address in ["127.0.0.1:6379", "0.0.0.0:6379", "[::1]:6379"] {
        assert_refused(&cluster, &file(address), "is a loopback address");
    }

    cluster.admission.has_remote_peer = false;
    cluster.apply(&local);
    cluster.admission.has_remote_peer = true;
    assert_eq!(cluster.plan(&request(&local)).0.refused, []);
}

#[test]
fn an_active_replica_is_refused_by_its_role_or_its_setting_even_if_it_was_only_discovered() {
    let mut cluster = Cluster::new();
    answers(&mut cluster, PRIMARY, "role:master", &[("active-replica", "yes")]);
    assert_refused(&cluster, &file(PRIMARY), "10.1.0.1:6379 runs with KeyDB's active-replica");

    answers(&mut cluster, PRIMARY, WITH_REPLICA, &[("active-replica", "no")]);
    for plan in both_ways(&cluster, &file(PRIMARY)) {
        assert_eq!(plan.refused, []);
    }
    answers(&mut cluster, REPLICA, "role:active-replica\r\nmaster_host:10.1.0.1\r\nmaster_port:6379", &[]);
    assert_refused(&cluster, &file(PRIMARY), "10.2.0.1:6379 runs with KeyDB's active-replica");
}

#[test]
fn a_mistake_of_several_instances_is_one_warning_unless_the_file_mends_it() {
    let mut cluster = Cluster::new();
    let old = [("repl-diskless-sync", "no"), ("repl-diskless-sync-delay", "5")];
    answers(&mut cluster, PRIMARY, WITH_REPLICA, &old);
    answers(&mut cluster, REPLICA, "role:slave\r\nmaster_host:10.1.0.1\r\nmaster_port:6379", &old);
    let warnings = |plan: &FleetPlan| -> Vec<String> {
        plan.mind.iter().filter(|line| line.contains("\"repl-diskless-sync yes\"")).cloned().collect()
    };
    for plan in both_ways(&cluster, &file(PRIMARY)) {
        assert_eq!(plan.refused, []);
        assert!(matches!(&warnings(&plan)[..], [line] if line.ends_with("Likewise 1 other instance.")), "{plan:?}");
    }
    let mended = format!("{}redis.repl-diskless-sync = \"yes\"\n", file(PRIMARY));
    assert_eq!(warnings(&cluster.plan(&request(&mended)).0), Vec::<String>::new());
}

#[test]
fn a_primary_that_cannot_be_read_is_admitted_with_a_warning() {
    for (error, words) in [
        (QueryError::other("connection refused"), "was not checked"),
        (QueryError::from_reply("NOAUTH Authentication required."), "rejects the nodes' password"),
    ] {
        let mut cluster = Cluster::new();
        cluster.admission.surveys.insert(PRIMARY.parse().unwrap(), Err(error));
        let [_, verdict] = both_ways(&cluster, &file(PRIMARY));
        assert_eq!(verdict.refused, []);
        assert!(matches!(&verdict.mind[..], [line] if line.contains(words)), "{verdict:?}");
    }
}
