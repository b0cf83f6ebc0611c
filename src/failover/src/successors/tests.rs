use std::sync::Arc;

use cfgserver_model::replies::parse_info;
use cfgserver_model::resp::Reply;
use cfgserver_model::testing::{ADDRESSES, group, member};
use cfgserver_model::{InstanceUsers, Member};
use cfgserver_state::State;

use super::Harm::{FailsClients, LacksUsers, RefusesWrites};
use super::*;

/// Compares the only replica with its primary. Each has these words as lines of INFO, as settings, and as rules of the user `app`.
fn differences(primary: &str, replica: &str, priority: u32) -> Vec<Difference> {
    let mut group = group();
    group.members.retain(|address, _| *address == ADDRESSES[0]);
    let mut record = member("b");
    record.priority = Some(priority);
    group.members.insert(ADDRESSES[1], record);
    let mut seen = BTreeMap::new();
    let mut setups = InstanceSetups::new();
    for (address, role, words) in [(ADDRESSES[0], "master", primary), (ADDRESSES[1], "slave", replica)] {
        let text =
            format!("run_id:a redis_version:7.0.15 role:{role} master_link_status:up {words} ").replace(' ', "\r\n");
        let last_info = parse_info(text.as_bytes()).ok().map(Arc::new);
        seen.insert(address, Sighting { last_info, ..Sighting::default() });
        let reply = |name: &str| {
            let value = words.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix(':'));
            Reply::Array(Reply::bulks(value.into_iter().flat_map(|value| [name, value])))
        };
        let users = InstanceUsers::parse([format!("user app on #aa {words}").as_str()]);
        setups.insert(address, Arc::new(InstanceSetup::read(&InstanceSetup::NAMES.map(reply), Some(users))));
    }
    compare(&State::default(), &group, &seen, &setups)
}

#[test]
fn a_difference_is_a_problem_only_if_the_present_clients_would_fail() {
    let cache = "maxmemory:1000 used_memory:999 maxmemory_policy:allkeys-lru";
    for (primary, replica, word, harm) in [
        ("", "maxmemory:1000 used_memory:999", "maxmemory", Some(RefusesWrites)),
        ("", "maxmemory:1000 used_memory:9", "maxmemory", None),
        (cache, "maxmemory:1000 maxmemory_policy:noeviction", "policy", Some(RefusesWrites)),
        (cache, "maxmemory:1000 maxmemory_policy:volatile-lru db0:keys=9,expires=0", "policy", Some(RefusesWrites)),
        (cache, "maxmemory:1000 maxmemory_policy:volatile-lru db0:keys=9,expires=9", "policy", None),
        ("maxmemory:1000 maxmemory_policy:allkeys-lru", "maxmemory:1000", "policy", None),
        ("maxclients:900 connected_clients:300", "maxclients:100", "maxclients", Some(FailsClients)),
        ("maxclients:900 connected_clients:30", "maxclients:100", "maxclients", None),
        ("databases:16 db4:keys=1", "databases:4", "databases", Some(FailsClients)),
        ("databases:16 db3:keys=1", "databases:4", "databases", None),
        ("module:name=bf,ver=1", "", "(bf)", Some(FailsClients)),
        ("module:name=bf,ver=1 redis_version:8.2.0", "", "(bf)", None),
        ("tls-port:1", "tls-port:0", "tls-port", Some(FailsClients)),
        ("tls-port:1 tls-replication:no", "tls-port:2 tls-replication:yes", "tls-replication", Some(FailsClients)),
        ("", "min_slaves_good_slaves:0", "min-replicas-to-write 1", Some(RefusesWrites)),
        ("~* +@all", "~shop:* +@all", "app, so keys", Some(LacksUsers)),
        ("redis_version:6.2.6 ~* &* +@all", "~* resetchannels +@all", "app, so channels", Some(LacksUsers)),
        ("~* -@all +@read +@write", "~* +@all -@dangerous", "app that differ", None),
        ("redis_version:6.2.6 ~* &* +@all", "~* &* +@all -@write", "their releases", None),
    ] {
        let found = differences(primary, replica, 100);
        assert!(matches!(&found[..], [one] if one.harm == harm && one.text.contains(word)), "{replica}: {found:?}");
        assert_eq!(differences(primary, replica, 0), [], "priority 0");
    }
}

#[test]
fn a_replica_with_more_or_with_unknown_settings_does_not_differ() {
    let primary = "maxmemory:1000 maxclients:100 databases:4 tls-port:1 module:name=vectorset";
    for replica in ["maxmemory:9000 maxclients:900 databases:16 tls-port:1 module:name=bf", ""] {
        assert_eq!(differences(primary, replica, 100), []);
    }
}

#[test]
fn only_a_replica_that_a_failover_would_prefer_stands_in_for_a_full_one() {
    struct Regions;
    impl FleetLookup for Regions {
        fn region(&self, address: Address) -> &str {
            if address == ADDRESSES[2] { "west" } else { "east" }
        }
    }
    let mut group = group();
    let mut seen = BTreeMap::new();
    for (address, words) in
        ADDRESSES.into_iter().zip(["role:master", "role:slave maxmemory:1000 used_memory:999", "role:slave"])
    {
        group.members.insert(address, member("a"));
        let text = format!("run_id:a master_link_status:up {words} ").replace(' ', "\r\n");
        let last_info = parse_info(text.as_bytes()).ok().map(Arc::new);
        seen.insert(address, Sighting { last_info, ..Sighting::default() });
    }
    let harm = |fleet: &dyn FleetLookup, group: &Group| compare(fleet, group, &seen, &InstanceSetups::new())[0].harm;
    assert_eq!(harm(&State::default(), &group), None);
    assert_eq!(harm(&Regions, &group), Some(RefusesWrites));
    group.members.insert(ADDRESSES[1], Member { priority: Some(10), ..member("a") });
    assert_eq!(harm(&State::default(), &group), Some(RefusesWrites));
}
