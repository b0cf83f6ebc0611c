//! The clients of a pool, from the fleet file to the list that BDRP reads.

use cfgserver_test_support::{Cluster, Group, Lab, SOON, wait_until};

use super::Agent;

#[test]
fn the_clients_of_the_fleet_file_reach_bdrp_without_a_restart() {
    let Some(lab) = Lab::open() else { return };
    let mut cluster = Cluster::start(&lab, 1);
    let group = Group::start(&lab, "shop-s0", 1);
    cluster.monitor(&group, 1_000);
    cluster.wait_healthy(&group);
    let node = &cluster.nodes[0];
    let apply = |clients: &str| {
        let servers = "servers = [{ name = \"s0\", group = \"shop-s0\" }]";
        node.apply_fleet(&format!("[pools.shop]\n{clients}\n{servers}\n"));
    };
    apply("clients = { \"10.1.0.0/31\" = \"rw\", \"10.9.0.7\" = \"r\" }");
    let shown = format!("{}", node.call(&["CFG", "POOL", "shop"]));
    assert!(shown.contains("10.1.0.0/31") && shown.contains("10.9.0.7"), "{shown}");
    let rest = "[proxy]\nkind = \"bdrp\"\ntemplate = \"b.yml\"\noutput = \"live.yml\"\nclients-file = \"clients\"\n\
                run = [\"sleep\", \"1000\"]\n[pace]\nsettle-ms = 100\nrefresh-ms = 500\n";
    let mut agent = Agent::new(&lab, &[node.port], rest);
    let port = node.primary_of("shop-s0");
    let template = format!("shop:\n  listen: 127.0.0.1:1\n  servers:\n   - s0\n     127.0.0.1:{port}:1\n");
    std::fs::write(agent.file("b.yml"), template).unwrap();
    let checked = String::from_utf8(agent.run(&["check"]).stdout).unwrap();
    for remark in ["/clients will list 3 clients\n", "# run is missing \"-w\", "] {
        assert!(checked.contains(remark), "{checked}");
    }

    agent.start();
    let lists = |wanted: &[&str]| {
        let text = std::fs::read_to_string(agent.file("clients")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        lines == wanted
    };
    wait_until("the clients are listed", SOON, || lists(&["10.1.0.0 rw", "10.1.0.1 rw", "10.9.0.7 r"]));
    // On a slow machine the proxy starts before its pool is compared, and is restarted for it.
    wait_until("the proxy runs the pool of the cluster", SOON, || {
        agent.status().0["delivering"]["outlet"]["pools"]["shop"]["runs"].is_u64()
    });
    let child = |agent: &Agent| agent.wait_up_to_date()["delivering"]["outlet"]["child"]["pid"].clone();
    let before = child(&agent);
    apply("clients = { \"10.9.0.7\" = \"rw\" }");
    wait_until("the other clients are listed", SOON, || lists(&["10.9.0.7 rw"]));
    assert_eq!(child(&agent), before, "BDRP reads the list again by itself");
    apply("");
    wait_until("the status says that the list is as before", SOON, || {
        let status = String::from_utf8(agent.run(&["status"]).stdout).unwrap();
        status.contains("/clients is left unchanged: pool shop has no clients in the fleet file")
    });
    assert!(lists(&["10.9.0.7 rw"]));
}
