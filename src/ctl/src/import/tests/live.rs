//! The replies of Sentinels, nodes and strangers.

use cfgserver_model::resp::Reply;

use super::*;

/// The plan of a new cluster for the groups of a live Sentinel.
fn plan(groups: Vec<SentinelGroup>) -> ImportPlan {
    let source = ImportSource { groups, ..ImportSource::default() };
    ImportPlan::new(&source, &empty(3), &ImportOptions::default())
}

fn map(pairs: &[(&str, &str)]) -> Reply {
    Reply::Array(pairs.iter().flat_map(|(name, value)| [Reply::bulk(name), Reply::bulk(value)]).collect())
}

#[test]
fn a_live_sentinel_is_taken_over_without_what_it_does_not_tell() {
    let master = [
        ("name", "a"),
        ("ip", "10.0.0.1"),
        ("port", "6379"),
        ("flags", "s_down,master,failover_in_progress"),
        ("down-after-milliseconds", "5000"),
        ("quorum", "2"),
        ("failover-timeout", "60000"),
        ("parallel-syncs", "1"),
        ("notification-script", "/bin/true"),
    ];
    let mut live = read_masters(&Reply::Array(vec![map(&master)])).unwrap();
    let replica = map(&[("ip", "10.0.0.2"), ("port", "6379")]);
    live[0].complete(&Reply::Array(vec![replica]), &Reply::Array(vec![map(&[]), map(&[])])).unwrap();
    let text = plan(live).to_text();
    for part in [
        "+ a: monitor 10.0.0.1:6379, quorum 2\n    mode observe, down-after-milliseconds 5000, failover-timeout 60000, parallel-syncs 1\n",
        "known replicas: 10.0.0.2:6379\n",
        "Sentinels monitoring it: 3;",
        "note: master-reboot-down-after-period, auth-user, auth-pass and rename-command cannot be read from a live Sentinel",
        "note: notification-script is not imported: the nodes were started without",
        "note: the Sentinel reports a failover in progress",
        "note: the Sentinel reports the primary as down",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn a_stranger_is_no_sentinel_and_no_node() {
    for reply in [
        Reply::error("ERR unknown command"),
        Reply::Null,
        Reply::Array(vec![Reply::Null]),
        Reply::Array(vec![map(&[("name", "a")])]),
        Reply::Array(vec![map(&[("name", "a b"), ("ip", "10.0.0.1"), ("port", "1"), ("quorum", "1")])]),
    ] {
        assert!(read_masters(&reply).is_err(), "{reply:?}");
        assert!(ClusterState::read(&Reply::bulk("cluster_id:x\r\n"), &reply).is_err(), "{reply:?}");
    }
    let no_quorum = map(&[("name", "a"), ("ip", "10.0.0.1"), ("port", "1"), ("quorum", "0")]);
    assert!(read_masters(&Reply::Array(vec![no_quorum])).is_err());
    let redis = ClusterState::read(&Reply::bulk("redis_version:7"), &Reply::Array(Vec::new())).unwrap_err();
    assert_eq!(redis.to_string(), "not a cfgserver node: its INFO has no cluster_id");
    let waiting = ClusterState::read(&Reply::bulk("cluster_id:\r\n"), &Reply::Array(Vec::new())).unwrap_err();
    assert_eq!(waiting.to_string(), "not ready: the node has not joined a cluster yet");
}

#[test]
fn what_only_a_sentinel_takes_is_corrected_or_refused() {
    let planned = |down_after: &str| {
        let master = [
            ("name", "a"),
            ("ip", "10.0.0.1"),
            ("port", "6379"),
            ("down-after-milliseconds", down_after),
            ("quorum", "2"),
            ("parallel-syncs", "0"),
        ];
        plan(read_masters(&Reply::Array(vec![map(&master)])).unwrap())
    };
    let text = planned("5000").to_text();
    assert!(text.contains(", parallel-syncs 1\n") && text.contains("parallel-syncs 0 becomes 1"), "{text}");
    let text = planned("5").to_text();
    assert!(text.contains("! a: refused, down-after-milliseconds: the unit is milliseconds"), "{text}");
}
