use crate::replies::{
    ClusterNodesError, connection_ages, parse_cluster_info, parse_cluster_nodes, parse_cluster_settings,
};
use crate::resp::Reply;
use crate::{ClusterInfo, ClusterSettings, ClusterView, FailureFlag, NodeLine};

const ID: &str = "768c2f74f46877160f69c5cbdb53c7491776adff";
const OWN: &str = "6b3fa60588464b8601ed5ae6852bbda5d8d0f262 :7001@17001 myself,master - 0 0 0 connected\n";

/// A line in short: its place, its primary, its epoch, whether it fails, and its slots.
fn in_words(line: &NodeLine) -> String {
    let words = [
        Some(line.address.map_or("nowhere".to_owned(), |address| address.to_string())),
        line.bus_port.map(|port| format!("@{port}")),
        line.primary.as_ref().map(|id| format!("of {:.4}", id.as_str())),
        Some(format!("e{}", line.epoch)),
        (line.failing != FailureFlag::No).then(|| format!("{:?}", line.failing)),
        (!line.slots.is_empty()).then(|| format!("{:?}", Vec::from_iter(line.slots.ranges()))),
    ];
    Vec::from_iter(words.into_iter().flatten()).join(" ")
}

fn with_line(rest: &str) -> Result<ClusterView, ClusterNodesError> {
    parse_cluster_nodes(&format!("{OWN}{ID} {rest}\n"))
}

/// Each is from a primary after a planned move, with two open slots and an open handshake. One neighbour was reset, and from Redis 7 on
/// one announces a host name.
#[test]
fn the_views_of_real_servers_are_read() {
    let releases = [
        (
            include_str!("../../../../../tests/golden/cluster-nodes/redis-6.2.txt"),
            [
                "127.0.0.1:17313 @27313 e4 [(0, 8000), (16383, 16383)]",
                "127.0.0.1:17312 @27312 e3 [(8001, 16382)]",
                "127.0.0.1:17311 @27311 of 0cab e4",
                "nowhere @0 of 0834 e3 Suspected",
            ],
        ),
        (
            include_str!("../../../../../tests/golden/cluster-nodes/redis-7.0.txt"),
            [
                "127.0.0.1:17323 @27323 e4 [(0, 8000), (16383, 16383)]",
                "nowhere @0 of 7ce5 e0 Suspected",
                "127.0.0.1:17321 @27321 of 768c e4",
                "127.0.0.1:17322 @27322 e0 [(8001, 16382)]",
            ],
        ),
        (
            include_str!("../../../../../tests/golden/cluster-nodes/redis-8.8.txt"),
            [
                "127.0.0.1:17333 @27333 e4 [(0, 8000), (16383, 16383)]",
                "127.0.0.1:17332 @27332 e3 [(8001, 16382)]",
                "nowhere @0 of 2a7f e3 Suspected",
                "127.0.0.1:17331 @27331 of 6b0a e4",
            ],
        ),
        (
            include_str!("../../../../../tests/golden/cluster-nodes/valkey-9.1.txt"),
            [
                "127.0.0.1:17343 @27343 e4 [(0, 8000), (16383, 16383)]",
                "nowhere @0 of 3668 e3 Failed",
                "127.0.0.1:17341 @27341 of 77a1 e4",
                "127.0.0.1:17342 @27342 e3 [(8001, 16382)]",
            ],
        ),
    ];
    for (text, expected) in releases {
        let view = parse_cluster_nodes(text).unwrap();
        assert_eq!(Vec::from_iter(view.lines().map(|(_, line)| in_words(line))), expected);
        assert_eq!(Vec::from_iter(view.open_slots().ranges()), [(77, 77), (9_000, 9_000)]);
        assert!(view.has_handshake && view.knows_slots());
    }
}

#[test]
fn a_node_that_has_met_no_other_one_has_no_address() {
    let view = parse_cluster_nodes(OWN).unwrap();
    assert_eq!(in_words(&view.own), "nowhere @17001 e0");
    assert!(view.others.is_empty() && !view.knows_slots() && !view.has_handshake);
}

#[test]
fn other_forms_of_lines_are_read() {
    #[rustfmt::skip]
    let cases = [
        ("::1:7002@17002 master - 0 0 2 connected 5", "[::1]:7002 @17002 e2 [(5, 5)]"),
        ("2001:db8::7:7002@17002,b.example master - 0 0 2 connected", "[2001:db8::7]:7002 @17002 e2"),
        ("10.0.0.2:7002 master - 0 0 2 connected", "10.0.0.2:7002 e2"),
        ("10.0.0.2:7002@17002,,tls-port=0,shard-id=ab master - 0 0 2 connected", "10.0.0.2:7002 @17002 e2"),
        ("b.example:7002@17002 master - 0 0 2 connected", "nowhere @17002 e2"),
        ("10.0.0.2:7002@17002 master,fail? - 1 1 2 disconnected", "10.0.0.2:7002 @17002 e2 Suspected"),
        ("10.0.0.2:7002@17002 master,fail - 1 1 2 disconnected 1-2 3", "10.0.0.2:7002 @17002 e2 Failed [(1, 3)]"),
        ("10.0.0.2:7002@17002 slave,nofailover - 0 0 2 connected\r", "10.0.0.2:7002 @17002 e2"),
    ];
    for (rest, expected) in cases {
        let view = with_line(rest).unwrap();
        assert_eq!(Vec::from_iter(view.others.values().map(in_words)), [expected], "{rest}");
    }
}

#[test]
fn one_unreadable_line_spoils_the_view() {
    for rest in [
        "",
        "10.0.0.2 master - 0 0 2 connected",
        "10.0.0.2:70000@1 master - 0 0 2 connected",
        "10.0.0.2:7002@bus master - 0 0 2 connected",
        "10.0.0.2:7002@17002 slave abc 0 0 2 connected",
        "10.0.0.2:7002@17002 master - 0 0 -2 connected",
        "10.0.0.2:7002@17002 master - 0 0 2",
        "10.0.0.2:7002@17002 master - 0 0 2 0-5",
        "10.0.0.2:7002@17002 master - 0 0 2 connected 16384",
        "10.0.0.2:7002@17002 master - 0 0 2 connected 9-3",
        "10.0.0.2:7002@17002 master - 0 0 2 connected [x->-y]",
    ] {
        assert!(matches!(with_line(rest), Err(ClusterNodesError::Line(_))), "{rest}");
    }
    assert_eq!(parse_cluster_nodes(""), Err(ClusterNodesError::Myself));
    assert_eq!(parse_cluster_nodes(&OWN.repeat(2)), Err(ClusterNodesError::Myself));
    let many = (0..1_000).map(|id| format!("{id:040} :0@0 master - 0 0 0 connected\n"));
    assert_eq!(parse_cluster_nodes(&String::from_iter(many)), Err(ClusterNodesError::TooMany));
}

#[test]
fn cluster_info_is_read_without_its_counters() {
    let text = "cluster_state:ok\r\ncluster_slots_assigned:16384\r\ncluster_slots_pfail:0\r\ncluster_known_nodes:5\r\n\
                cluster_size:2\r\ncluster_current_epoch:4\r\ncluster_my_epoch:3\r\ncluster_stats_messages_ping_sent:47\r\n\
                cluster_stats_messages_auth-req_sent:3\r\ntotal_cluster_links_buffer_limit_exceeded:0\r\n";
    let expected = ClusterInfo {
        is_ok: true,
        current_epoch: 4,
        own_epoch: 3,
        has_requested_votes: true,
        migrations: 0,
        counts: vec![16_384, 0, 5, 2],
    };
    assert_eq!(parse_cluster_info(text), Some(expected));
    assert_eq!(parse_cluster_info("cluster_state:fail"), Some(ClusterInfo::default()));
    assert_eq!(parse_cluster_info("role:master"), None);
}

#[test]
fn settings_are_read_by_their_old_and_new_names() {
    for word in ["slave", "replica"] {
        let (factor, never) = (format!("cluster-{word}-validity-factor"), format!("cluster-{word}-no-failover"));
        let reply = Reply::Array(Reply::bulks(["cluster-node-timeout", "2000", &factor, "0", &never, "yes"]));
        let expected = ClusterSettings {
            node_timeout_ms: Some(2_000),
            validity_factor: Some(0),
            replica_no_failover: Some(true),
            ..ClusterSettings::default()
        };
        assert_eq!(parse_cluster_settings(&[reply]), expected);
    }
    assert_eq!(parse_cluster_settings(&[Reply::error("NOPERM")]), ClusterSettings::default());
}

#[test]
fn connections_are_never_taken_for_older_than_they_are() {
    for (text, expected) in [
        ("id=7 name= age=12 idle=0 flags=S\nid=9 name= age=3 idle=0 flags=S\n", Some((2_000, 11_000))),
        ("id=7 name=age=99 age=0 flags=S\n", Some((0, 0))),
        ("", None),
    ] {
        assert_eq!(connection_ages(&Reply::bulk(text)), expected, "{text}");
    }
}

#[test]
fn an_announced_host_name_is_kept_and_a_missing_address_is_none() {
    let place =
        |word| super::read_place(word).map(|(address, name, _)| (address.is_some(), name.map(|name| name.to_string())));
    assert_eq!(place("redis-1.carts:7001@17001"), Some((false, Some("redis-1.carts:7001".to_owned()))));
    assert_eq!(place("10.0.0.1:7001@17001,redis-1"), Some((true, None)));
    assert_eq!([":0@0", ":7001@17001"].map(place), [Some((false, None)), Some((false, None))]);
}
