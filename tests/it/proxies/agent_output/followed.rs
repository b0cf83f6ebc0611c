//! Pools of the proxy's file follow the cluster's.

use std::sync::Arc;

use cfgserver_agent::{ApplyOutcome, Config, ProxyOutput, RoutingTable, TrackedTopology};
use cfgserver_io::watch;
use cfgserver_test_support::has_program;

use super::folder::{AgentFolder, at, eventually, moved, open, refused, table};
use super::names::RESTARTED;

const POOL: &str = "\
alpha:
  listen: 127.0.0.1:33101
  hash: fnv1a_64
  servers:
   - 10.0.0.1:6379:1 one   # first
   - 10.0.0.2:6379:1 two
";

pub(super) fn document(version: u64, hash: &str, servers: &[(&str, &str)]) -> TrackedTopology {
    let server = |(name, ip): &(&str, &str)| serde_json::json!({"name": name, "weight": 1, "group": format!("alpha-{name}"), "ip": ip, "port": 6379});
    let servers: Vec<_> = servers.iter().map(server).collect();
    let document = serde_json::json!({
        "cluster": "c", "pool": "alpha", "version": version, "hash": hash, "distribution": "ketama", "servers": servers,
    });
    serde_json::from_value(document).unwrap()
}

/// Where the groups are, with the topology of their pool.
pub(super) fn known(document: TrackedTopology) -> RoutingTable {
    let mut table = table(&[
        ("alpha-one", "10.0.0.1:6379", 1, &[]),
        ("alpha-two", "10.0.0.2:6379", 1, &[]),
        ("alpha-new", "10.0.0.3:6379", 1, &[]),
    ]);
    for (group, route) in &table.routes {
        table.members.insert(group.clone(), [route.primary].into());
    }
    table.pools.insert("alpha".to_owned(), Arc::new(document));
    table
}

pub(super) const TWO: [(&str, &str); 2] = [("one", "10.0.0.1"), ("two", "10.0.0.2")];
pub(super) const THREE: [(&str, &str); 3] = [("one", "10.0.0.1"), ("two", "10.0.0.2"), ("new", "10.0.0.3")];

fn folder() -> AgentFolder {
    let folder = AgentFolder::new();
    folder.write("proxy.yml", POOL);
    folder
}

async fn started(config: &Config, table: &RoutingTable) -> ProxyOutput {
    let mut output = open(config).await;
    output.start(table).await;
    output
}

fn version(output: &ProxyOutput) -> Option<u64> {
    output.report().unwrap().pools.get("alpha").map(|(version, _)| *version)
}

#[tokio::test]
async fn a_planned_change_waits_for_permission_and_a_failover_does_not() {
    let folder = folder();
    let mut output = started(&folder.restarted(""), &known(document(5, "fnv1a_64", &TWO))).await;
    assert_eq!((folder.read("proxy.yml"), folder.count("restarted")), (POOL.to_owned(), 0));
    assert_eq!(version(&output), Some(5));
    let mut planned = known(document(6, "fnv1a_64", &THREE));
    assert_eq!(output.apply(&planned).await, ApplyOutcome::Unchanged);
    assert_eq!((folder.read("proxy.yml"), version(&output)), (POOL.to_owned(), Some(5)));
    assert!(output.status().pools["alpha"].waits);

    planned.routes.get_mut("alpha-one").unwrap().primary = at("10.0.0.9:6379");
    assert_eq!(moved(&output.apply(&planned).await), ["alpha/one 10.0.0.1:6379 10.0.0.9:6379"]);
    let after_failover = POOL.replace("10.0.0.1", "10.0.0.9");
    assert_eq!(folder.read("proxy.yml"), after_failover, "the planned change still waits");

    output.permit_restart(true);
    moved(&output.apply(&planned).await);
    assert_eq!(folder.read("proxy.yml"), after_failover + "   - 10.0.0.3:6379:1 new\n");
    assert_eq!((version(&output), folder.count("restarted")), (Some(6), 2));
    assert!(!output.status().pools["alpha"].waits);
}

#[tokio::test]
async fn a_proxy_that_cannot_start_gets_the_next_change_without_permission() {
    let folder = folder();
    folder.script("proxy", "grep -q new \"$1\" && exit 1\nexec sleep 60");
    let config = folder.proxy("run = [\"./proxy\", \"{file}\"]");
    let mut output = started(&config, &known(document(5, "fnv1a_64", &TWO))).await;
    output.permit_restart(true);
    output.apply(&known(document(6, "fnv1a_64", &THREE))).await;
    assert_ne!(folder.read("proxy.yml"), POOL);
    eventually("it has ended", || output.status().child.unwrap().pid.is_none()).await;
    output.permit_restart(false);
    output.apply(&known(document(7, "fnv1a_64", &TWO))).await;
    assert_eq!(folder.read("proxy.yml"), POOL);
    output.stop().await;
}

/// The table after the primary of the first server has moved.
fn after_switch(servers: &[(&str, &str)]) -> RoutingTable {
    let servers = [&[("one", "10.0.0.9")], &servers[1..]].concat();
    let mut table = known(TrackedTopology { moved: 7, ..document(7, "fnv1a_64", &servers) });
    table.routes.get_mut("alpha-one").unwrap().primary = at("10.0.0.9:6379");
    table
}

#[tokio::test]
async fn a_host_name_does_not_follow_a_new_primary_with_the_ring_from_before_a_split() {
    let folder = folder();
    folder.write("hosts", "127.0.0.1 localhost\n");
    let mut output = started(&folder.config(RESTARTED), &known(document(5, "fnv1a_64", &TWO))).await;
    assert!(!output.update_host_names(&after_switch(&THREE)));
    assert!(!folder.read("hosts").contains("10.0.0.9"));
    output.update_host_names(&after_switch(&TWO));
    assert!(folder.read("hosts").contains("10.0.0.9"), "an ordinary failover");
}

#[tokio::test]
async fn a_host_name_moves_only_when_the_proxy_has_restarted_with_the_ring_of_a_split() {
    if !has_program("nutcracker") {
        return;
    }
    let folder = folder();
    folder.write("hosts", "127.0.0.1 localhost\n");
    let mut output = started(&folder.config(RESTARTED), &known(document(5, "fnv1a_64", &TWO))).await;
    let has_moved = |file| folder.read(file).contains("10.0.0.9");
    let split = after_switch(&THREE);
    folder.script("restart", "false");
    refused(&output.apply(&split).await);
    assert!(has_moved("proxy.yml") && !has_moved("hosts"));
    output.stop().await;

    // The next agent finds the new addresses in the file, and the process still has the old ring.
    let mut output = started(&folder.config(RESTARTED), &split).await;
    assert!(!has_moved("hosts"));
    folder.script("restart", "cp hosts hosts-at-restart");
    output.permit_restart(true);
    moved(&output.apply(&split).await);
    assert!(!has_moved("hosts-at-restart") && has_moved("hosts"));
}

#[tokio::test]
async fn host_names_follow_a_failover_without_the_delivery_loop_but_not_a_split() {
    let folder = folder();
    folder.write("hosts", "127.0.0.1 localhost\n");
    let first = known(document(5, "fnv1a_64", &TWO));
    let output = started(&folder.config(RESTARTED), &first).await;
    let tables = watch::Sender::new(Arc::new(first));
    output.follow_primaries(tables.subscribe());
    let publish = |servers: &[(&str, &str)]| {
        let mut table = after_switch(servers);
        table.routes.get_mut("alpha-one").unwrap().version = 7;
        tables.send_replace(Arc::new(table));
    };
    publish(&THREE);
    // The runtime has one thread, so the task has run by the end of this pause.
    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    assert!(!folder.read("hosts").contains("10.0.0.9"));
    publish(&TWO);
    eventually("the name moves", || folder.read("hosts").contains("10.0.0.9")).await;
}

/// The cluster has split a group without waiting for this proxy, whose first report was still on its way.
#[tokio::test]
async fn a_proxy_does_not_follow_a_new_primary_with_the_ring_from_before_a_split() {
    let folder = folder();
    let mut output = started(&folder.restarted(""), &known(document(5, "fnv1a_64", &TWO))).await;
    moved(&output.apply(&after_switch(&THREE)).await);
    assert_eq!(folder.read("proxy.yml"), POOL.replace("10.0.0.1", "10.0.0.9") + "   - 10.0.0.3:6379:1 new\n");
    assert_eq!((version(&output), folder.count("restarted")), (Some(7), 1));
}

/// A pool with `redis_db` cannot have parts. Before the cutover, the new name still points at the old group.
#[tokio::test]
async fn a_proxy_that_cannot_load_the_new_ring_follows_a_failover_but_not_the_cutover() {
    for (group, address) in [("alpha-one", "10.0.0.9"), ("alpha-new", "255.255.255.255")] {
        let folder = folder();
        folder.write("proxy.yml", &POOL.replace("  servers:", "  redis_db: 1\n  servers:"));
        let mut output = started(&folder.restarted(""), &known(document(5, "fnv1a_64", &TWO))).await;
        let mut table = after_switch(&THREE);
        let mut topology = serde_json::to_value(&*table.pools["alpha"]).unwrap();
        topology["servers"][2]["group"] = group.into();
        topology["servers"][2]["part-of"] = "one".into();
        table.pools.insert("alpha".to_owned(), Arc::new(serde_json::from_value(topology).unwrap()));
        table.routes.get_mut("alpha-two").unwrap().primary = at("10.0.0.8:6379");
        output.apply(&table).await;
        assert!(output.status().pools["alpha"].fault.is_some(), "{:?}", output.status());
        let file = folder.read("proxy.yml");
        assert!(file.contains("10.0.0.8:6379:1 two"), "{file}");
        assert!(file.contains(&format!("{address}:6379:1 one")), "{file}");
    }
}

#[tokio::test]
async fn keys_move_only_if_the_operator_allows_it() {
    let folder = folder();
    let other_hash = known(document(5, "md5", &TWO));
    let mut output = started(&folder.restarted(""), &other_hash).await;
    output.permit_restart(true);
    assert_eq!(output.apply(&other_hash).await, ApplyOutcome::Unchanged);
    let fault = output.status().pools["alpha"].fault.clone().unwrap();
    assert!(
        fault.contains(" % of its keys would move to a different Redis instance")
            && fault.contains("allow-key-moves = [\"alpha\"]"),
        "{fault}"
    );
    assert_eq!((folder.read("proxy.yml"), version(&output)), (POOL.to_owned(), None));

    let mut output = open(&folder.restarted("[pools]\nallow-key-moves = [\"alpha\"]")).await;
    output.permit_restart(true);
    moved(&output.start(&other_hash).await);
    assert_eq!(folder.read("proxy.yml"), POOL.replace("fnv1a_64", "md5"));

    // A server of the same name with other data.
    folder.write("proxy.yml", &POOL.replace("10.0.0.2", "10.7.7.7"));
    let config = folder.restarted("");
    std::fs::remove_dir_all(folder.path("state")).unwrap();
    let output = started(&config, &known(document(5, "fnv1a_64", &TWO))).await;
    let fault = output.status().pools["alpha"].fault.clone().unwrap();
    assert!(fault.contains("server two (10.7.7.7:6379) is not in any of the pool's groups"), "{fault}");
}

#[tokio::test]
async fn servers_with_host_names_are_recognised_by_their_addresses() {
    let folder = AgentFolder::new();
    let named = |host: &str| POOL.replace("10.0.0.1", host);
    folder.write("proxy.yml", &named("localhost"));
    let local = [("one", "127.0.0.1"), ("two", "10.0.0.2")];
    let mut table = known(document(5, "fnv1a_64", &local));
    table.members.insert("alpha-one".to_owned(), [at("127.0.0.1:6379")].into());
    let output = started(&folder.restarted(""), &table).await;
    assert_eq!((version(&output), output.status().pools["alpha"].fault.clone()), (Some(5), None));

    folder.write("proxy.yml", &named("no..host"));
    let config = folder.restarted("");
    std::fs::remove_dir_all(folder.path("state")).unwrap();
    let output = started(&config, &table).await;
    let fault = output.status().pools["alpha"].fault.clone().unwrap();
    assert_eq!(fault, "the host name no..host of server one cannot be resolved");
}

#[tokio::test]
async fn no_agent_goes_back_to_an_older_topology() {
    let folder = folder();
    let config = folder.restarted("output = \"out.yml\"\n[pools]\nallow-key-moves = [\"alpha\"]");
    folder.write("out.yml", POOL);
    let mut output = open(&config).await;
    output.permit_restart(true);
    moved(&output.start(&known(document(6, "fnv1a_64", &THREE))).await);
    let shown = folder.read("out.yml");
    assert_eq!(shown, POOL.to_owned() + "   - 10.0.0.3:6379:1 new\n");
    drop(output);
    // The next agent asks a node that is behind, or none.
    for table in [known(document(5, "fnv1a_64", &TWO)), RoutingTable::default()] {
        let mut output = open(&config).await;
        output.permit_restart(true);
        assert_eq!(output.start(&table).await, ApplyOutcome::Unchanged);
        assert_eq!((folder.read("out.yml"), version(&output)), (shown.clone(), Some(6)));
    }
    assert_eq!(folder.read("proxy.yml"), POOL, "the template belongs to the operator");
}

#[tokio::test]
async fn an_agent_that_lost_its_state_leaves_the_ring_of_the_proxy_as_it_is() {
    let folder = folder();
    let three = POOL.to_owned() + "   - 10.0.0.3:6379:1 new\n";
    folder.write("out.yml", &three);
    let config = folder.restarted("output = \"out.yml\"");
    // Nothing is known of the members yet.
    let mut table = known(document(6, "fnv1a_64", &THREE));
    let members = std::mem::take(&mut table.members);
    let mut output = started(&config, &table).await;
    assert_eq!((folder.read("out.yml"), version(&output)), (three.clone(), None));
    assert!(output.needed().members.contains("alpha-new"));
    table.members = members;
    assert_eq!(output.apply(&table).await, ApplyOutcome::Unchanged);
    assert_eq!((folder.read("out.yml"), version(&output)), (three, Some(6)));
}

#[tokio::test]
async fn a_restart_that_a_killed_agent_owes_needs_a_new_permission() {
    let folder = folder();
    let config = folder.restarted("[pools]\nallow-key-moves = [\"alpha\"]");
    let three = known(document(6, "fnv1a_64", &THREE));
    folder.script("restart", "exit 1");
    let mut output = open(&config).await;
    output.permit_restart(true);
    assert!(matches!(output.start(&three).await, ApplyOutcome::Refused { .. }));
    assert_eq!(version(&output), None, "the proxy does not run it yet");
    drop(output);
    folder.script("restart", "echo \"$1\" >> restarted");
    let mut output = started(&config, &RoutingTable::default()).await;
    assert_eq!((folder.count("restarted"), version(&output)), (0, None));
    output.permit_restart(true);
    moved(&output.apply(&three).await);
    assert_eq!((folder.count("restarted"), version(&output)), (1, Some(6)));
}

#[tokio::test]
async fn pools_can_have_other_names_or_follow_none() {
    let folder = folder();
    for (section, followed) in [
        ("", Some("alpha")),
        ("[pools]\nalpha = \"sigma\"", Some("sigma")),
        ("[pools]\nalpha = false", None),
        ("[pools]\nfollow = \"no\"", None),
        ("[pools]\nfollow = false\nalpha = \"sigma\"", Some("sigma")),
    ] {
        let needed = open(&folder.restarted(section)).await.needed();
        assert_eq!(needed.pools.first().map(String::as_str), followed, "{section}");
    }
}

#[tokio::test]
async fn bdrp_reads_from_the_replicas_that_the_cluster_names() {
    let folder = AgentFolder::new();
    let template = "alpha:\n  listen: 127.0.0.1:33101\n  servers:\n   - one\n     10.0.0.1:6379:1\n";
    folder.write("proxy.yml", template);
    let config = folder.config(
        "[proxy]\nkind = \"bdrp\"\ntemplate = \"proxy.yml\"\noutput = \"out.yml\"\nrestart = [\"./restart\", \"{file}\"]",
    );
    let in_region = |version: u64, ip: &str, region: Option<&str>| {
        let mut document = serde_json::to_value(document(5, "fnv1a_64", &TWO[..1])).unwrap();
        document["reads"] =
            serde_json::json!({"version": version, "replicas": {"one": [{"ip": ip, "port": 6379}]}, "region": region});
        known(serde_json::from_value(document).unwrap())
    };
    let with_reads = |version: u64, ip: &str| in_region(version, ip, None);
    let mut output = open(&config).await;
    output.permit_restart(true);
    moved(&output.start(&with_reads(7, "10.0.1.1")).await);
    assert_eq!(folder.read("out.yml"), template.to_owned() + "     10.0.1.1:6379:1\n");
    output.permit_restart(false);
    assert_eq!(output.apply(&with_reads(8, "10.0.1.2")).await, ApplyOutcome::Unchanged);
    output.permit_restart(true);
    moved(&output.apply(&with_reads(8, "10.0.1.2")).await);
    assert_eq!(folder.read("out.yml"), template.to_owned() + "     10.0.1.2:6379:1\n");
    // The operator has corrected the region of the proxy.
    moved(&output.apply(&in_region(8, "10.9.1.1", Some("nj"))).await);
    assert_eq!(folder.read("out.yml"), template.to_owned() + "     10.9.1.1:6379:1\n");
}

#[tokio::test]
async fn the_groups_of_a_netease_proxy_are_those_of_the_pool() {
    let folder = AgentFolder::new();
    let template =
        "alpha:\n  listen: 127.0.0.1:33101\n  groups:\n   - alpha-one\n  sentinels:\n   - 127.0.0.1:26379 s0\n";
    folder.write("proxy.yml", template);
    let config = folder
        .config("[proxy]\nkind = \"netease\"\ntemplate = \"proxy.yml\"\nrestart = [\"./restart\", \"{file}\"]\n[pools]\nallow-key-moves = [\"alpha\"]");
    let by_group = |names: &[&str]| {
        let mut document = serde_json::to_value(document(5, "fnv1a_64", &THREE[..names.len()])).unwrap();
        for (server, name) in document["servers"].as_array_mut().unwrap().iter_mut().zip(names) {
            server["name"] = (*name).into();
            server["group"] = (*name).into();
        }
        known(serde_json::from_value(document).unwrap())
    };
    let mut output = open(&config).await;
    output.permit_restart(true);
    moved(&output.start(&by_group(&["alpha-one", "alpha-two"])).await);
    assert_eq!(folder.read("proxy.yml"), template.replace("   - alpha-one\n", "   - alpha-one\n   - alpha-two\n"));
}

#[tokio::test]
async fn bdrp_gets_a_new_server_together_with_its_replicas() {
    let folder = AgentFolder::new();
    let template =
        "alpha:\n  listen: 127.0.0.1:33101\n  servers:\n   - one\n     10.0.0.1:6379:1\n     10.0.1.1:6379:1\n";
    folder.write("proxy.yml", template);
    let config = folder.config(
        "[proxy]\nkind = \"bdrp\"\ntemplate = \"proxy.yml\"\noutput = \"out.yml\"\nrestart = [\"./restart\", \"{file}\"]",
    );
    let mut output = started(&config, &known(document(5, "fnv1a_64", &TWO[..1]))).await;
    let mut table = known(document(6, "fnv1a_64", &TWO));
    let mut route = table.routes.remove("alpha-two").unwrap();
    output.permit_restart(true);
    assert_eq!(output.apply(&table).await, ApplyOutcome::Unchanged);
    assert!(output.needed().groups.contains("alpha-two"));
    route.replicas.insert(at("10.0.1.2:6379"));
    table.routes.insert("alpha-two".to_owned(), route);
    moved(&output.apply(&table).await);
    assert!(folder.read("out.yml").ends_with("     10.0.1.2:6379:1\n"));
}

#[tokio::test]
async fn the_first_start_of_bdrp_waits_for_the_replicas_of_its_servers() {
    let folder = AgentFolder::new();
    folder.write("proxy.yml", "alpha:\n  listen: 127.0.0.1:33101\n");
    let config = folder.config(
        "[proxy]\nkind = \"bdrp\"\ntemplate = \"proxy.yml\"\noutput = \"out.yml\"\nrestart = [\"./restart\", \"{file}\"]",
    );
    let mut output = open(&config).await;
    let mut table = known(document(5, "fnv1a_64", &TWO));
    let routes = std::mem::take(&mut table.routes);
    assert!(output.needs_more_lookups(&table).await);
    assert!(output.needed().groups.contains("alpha-two"));
    table.routes = routes;
    assert!(!output.needs_more_lookups(&table).await);
}
