//! Tests of the planned file, on literal files.

use super::plan::ReadSpread;
use std::collections::BTreeMap;

use super::plan::{OutputPlan, ServerGroups, plan};
use crate::config::ReadFallback;
use crate::proxy_file::{ProxyKind, Template};
use crate::{PoolMapping, Route, RoutingTable};

const TEXT: &str = "\
a:
  servers:
   - 10.0.0.1:1:1 x
   - 10.0.0.2:1:1 y
b:
  servers:
   - 10.0.0.3:1:1 x
";

fn table(routes: &[(&str, &str)]) -> RoutingTable {
    let route = |(group, primary): &(&str, &str)| {
        let route =
            Route { primary: primary.parse().unwrap(), version: 7, replicas: ["10.1.1.1:1".parse().unwrap()].into() };
        ((*group).to_owned(), route)
    };
    RoutingTable { cluster: None, routes: routes.iter().map(route).collect(), ..RoutingTable::default() }
}

fn names(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(server, group): &(&str, &str)| ((*server).to_owned(), (*group).to_owned());
    pairs.iter().map(owned).collect()
}

fn groups(found: &ServerGroups) -> Vec<&str> {
    found.groups.values().map(String::as_str).collect()
}

fn make(text: &str, kind: ProxyKind, present: Option<&str>, table: &RoutingTable) -> OutputPlan {
    let template = Template::parse(text, kind).unwrap();
    let present = present.map(|text| Template::parse(text, kind).unwrap());
    let groups = ServerGroups::by_name(&template, kind, &BTreeMap::new());
    plan(&template, kind, &groups, present.as_ref(), table, &ReadSpread::default()).unwrap()
}

#[test]
fn a_server_follows_the_group_of_its_name_or_of_the_mapping() {
    let template = Template::parse(TEXT, ProxyKind::Nutcracker).unwrap();
    let by_name = |pairs| ServerGroups::by_name(&template, ProxyKind::Nutcracker, &names(pairs));
    assert_eq!(groups(&by_name(&[])), ["x", "y", "x"]);
    assert_eq!(by_name(&[]).shared, [0, 2].into());
    assert_eq!(groups(&by_name(&[("x", "g")])), ["g", "y", "g"]);
    let both = by_name(&[("b/x", "h"), ("x", "g")]);
    assert_eq!(groups(&both), ["g", "y", "h"]);
    assert!(both.untracked.is_empty());
    assert_eq!(both.shared, [0].into(), "a name without the pool is ambiguous");
    let invalid = by_name(&[("y", "no good")]);
    assert_eq!(groups(&invalid), ["x", "x"]);
    assert_eq!(invalid.untracked[0].server, "a/y");
}

#[test]
fn a_pool_for_reads_keeps_its_addresses() {
    let template = Template::parse(TEXT, ProxyKind::Nutcracker).unwrap();
    let by_name = ServerGroups::by_name(&template, ProxyKind::Nutcracker, &BTreeMap::new());
    let by_name = by_name.without(&["b".to_owned()].into(), &template);
    let plan =
        plan(&template, ProxyKind::Nutcracker, &by_name, None, &table(&[("x", "10.9.9.9:1")]), &ReadSpread::default())
            .unwrap();
    assert_eq!(plan.text, TEXT.replace("10.0.0.1:1", "10.9.9.9:1"));
}

#[test]
fn a_pool_that_reads_gets_a_replica_and_never_the_primary_by_itself() {
    let template = Template::parse(TEXT, ProxyKind::Nutcracker).unwrap();
    let placed = |without_replica, present: &str, replicas: &[&str]| {
        let mut table = table(&[("x", "10.9.9.9:1")]);
        let replicas = replicas.iter().map(|address| address.parse().unwrap());
        table.routes.get_mut("x").unwrap().replicas = replicas.collect();
        let pools = PoolMapping { reads: [("b".to_owned(), without_replica)].into(), ..PoolMapping::default() };
        let groups = ServerGroups::by_name(&template, ProxyKind::Nutcracker, &BTreeMap::new());
        let groups = groups.with_reads(&pools, &template);
        let present = Template::parse(&TEXT.replace("10.0.0.3:1", present), ProxyKind::Nutcracker).unwrap();
        let plan =
            plan(&template, ProxyKind::Nutcracker, &groups, Some(&present), &table, &ReadSpread::default()).unwrap();
        assert!(plan.text.contains("10.9.9.9:1:1 x"), "the other pool has the primary");
        let read = Template::parse(&plan.text, ProxyKind::Nutcracker).unwrap();
        read.servers()[2].address.clone()
    };
    let two = ["10.1.1.1:1", "10.1.1.2:1"];
    assert_eq!(placed(ReadFallback::Unreachable, "10.0.0.3:1", &two), "10.1.1.1:1");
    assert_eq!(placed(ReadFallback::Unreachable, "10.1.1.2:1", &two), "10.1.1.2:1", "it stays");
    assert_eq!(placed(ReadFallback::Unreachable, "10.1.1.2:1", &[]), "255.255.255.255:1");
    assert_eq!(placed(ReadFallback::Primary, "10.1.1.2:1", &["10.9.9.9:1"]), "10.9.9.9:1");
}

#[test]
fn reads_spread_over_the_replicas_of_the_own_region() {
    let template = Template::parse(TEXT, ProxyKind::Nutcracker).unwrap();
    let pools = PoolMapping { reads: [("b".to_owned(), ReadFallback::Unreachable)].into(), ..PoolMapping::default() };
    let groups = ServerGroups::by_name(&template, ProxyKind::Nutcracker, &BTreeMap::new());
    let groups = groups.with_reads(&pools, &template);
    let chosen = |replicas: &[&str]| -> std::collections::BTreeSet<String> {
        let mut table = table(&[("x", "10.9.9.9:1")]);
        table.routes.get_mut("x").unwrap().replicas = replicas.iter().map(|text| text.parse().unwrap()).collect();
        table.remote.insert("x".to_owned(), ["10.2.1.1:1".parse().unwrap()].into());
        let of_proxy = |proxy: u32| {
            let spread = ReadSpread { proxy_id: proxy.to_string(), uses_names: true };
            let plan = plan(&template, ProxyKind::Nutcracker, &groups, None, &table, &spread).unwrap();
            Template::parse(&plan.text, ProxyKind::Nutcracker).unwrap().servers()[2].address.clone()
        };
        (0..40).map(of_proxy).collect()
    };
    let near = ["10.1.1.1:1".to_owned(), "10.1.1.2:1".to_owned()];
    assert_eq!(chosen(&["10.1.1.1:1", "10.1.1.2:1", "10.2.1.1:1"]), near.into());
    assert_eq!(chosen(&["10.2.1.1:1"]), ["10.2.1.1:1".to_owned()].into());
}

#[test]
fn all_servers_of_a_group_get_its_new_address() {
    let template = Template::parse(TEXT, ProxyKind::Nutcracker).unwrap();
    let groups = ServerGroups::by_name(&template, ProxyKind::Nutcracker, &names(&[("a/x", "x"), ("b/x", "x")]));
    assert!(groups.shared.is_empty(), "the mapping has the group of each");
    let plan =
        plan(&template, ProxyKind::Nutcracker, &groups, None, &table(&[("x", "10.9.9.9:1")]), &ReadSpread::default())
            .unwrap();
    let moves: Vec<_> = plan.moves.iter().map(|moved| moved.server.as_deref().unwrap()).collect();
    assert_eq!(moves, ["a/x", "b/x"]);
    assert_eq!(plan.moves[1].from.as_deref(), Some("10.0.0.3:1"));
    assert_eq!(plan.text.matches("10.9.9.9:1:1 x").count(), 2);
}

#[test]
fn an_edited_template_does_not_move_a_server_back() {
    // The template still has the first address, the proxy's file has the address after a failover.
    let present = TEXT.replace("10.0.0.2:1", "10.0.0.8:1");
    let edited = TEXT.replace("a:\n", "a:\n  timeout: 1\n");
    let plan = make(&edited, ProxyKind::Nutcracker, Some(&present), &RoutingTable::default());
    assert_eq!(plan.text, edited.replace("10.0.0.2:1", "10.0.0.8:1"));
    assert!(plan.moves.is_empty());
}

#[test]
fn an_address_that_does_not_fit_does_not_block_other_servers() {
    let text = "s:\n  servers:\n   - one\n     10.0.0.1:1:1000000000\n   - two\n     10.0.0.2:1:1\n";
    let table = table(&[("s-one", "100.100.100.100:10000"), ("s-two", "100.100.100.100:10001")]);
    let plan = make(text, ProxyKind::Bdrp, None, &table);
    assert_eq!(plan.stuck.len(), 1);
    assert!(plan.stuck[0].reason.contains("longer than the 31 bytes"), "{:?}", plan.stuck);
    let moved = text.replace("10.0.0.2:1:1", "100.100.100.100:10001:1\n     10.1.1.1:1:1");
    assert_eq!(plan.text, moved);
}
