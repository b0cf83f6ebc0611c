//! The home of a pool: a key of the file that moves nothing by itself, and is no news for proxies.

use cfgserver_ctl::fleet_file::{PlanDetail, show_plan, to_toml};
use cfgserver_maintenance::fleet::current_fleet;

use super::good;
use super::plans::{Cluster, FLEET, request};

const REGIONS: &str = "[zones]\na = \"10.1.0.0/16\"\nn = \"10.2.0.0/16\"\ns = \"10.3.0.0/16\"\n\
                       [regions]\nbj = [\"a\"]\nnj = [\"n\"]\nsh = [\"s\"]\n";

fn at_home(region: &str) -> String {
    REGIONS.to_owned() + &FLEET.replace("servers = [", &format!("home = \"{region}\"\nservers = ["))
}

fn refusals(cluster: &Cluster, text: &str) -> String {
    let refused = cluster.plan(&request(text)).0.refused;
    Vec::from_iter(refused.into_iter().flat_map(|refusal| refusal.lines)).join("\n")
}

#[test]
fn a_home_is_planned_and_exported_and_proxies_stay_as_they_are() {
    let mut cluster = Cluster::new();
    cluster.apply(&(REGIONS.to_owned() + FLEET));
    let version = |cluster: &Cluster| cluster.state.pool("sigma").unwrap().version;
    let before = version(&cluster);
    for (region, line) in
        [("sh", "2 groups have no instance in the home region sh"), ("nj", "cfgserver region home --pool sigma")]
    {
        let shown = show_plan(&cluster.apply(&at_home(region)), "fleet.toml", PlanDetail::Full);
        assert!(shown.contains(line), "{shown}");
    }
    assert_eq!(version(&cluster), before);
    assert_eq!(cluster.plan(&request(&at_home("nj"))).0.changes, []);
    let exported = to_toml(&current_fleet(&cluster.state));
    assert_eq!(good(&exported).fleet.pools, good(&at_home("nj")).fleet.pools);
}

#[test]
fn a_home_that_cannot_be_is_refused() {
    let mut cluster = Cluster::new();
    let typo = refusals(&cluster, &at_home("NJ"));
    assert_eq!(typo, "home of pool sigma: there is no region NJ, but bj, nj, sh");
    let without = refusals(&cluster, at_home("nj").strip_prefix(REGIONS).unwrap());
    assert!(without.contains("the fleet has no regions"), "{without}");

    cluster.apply(&at_home("nj"));
    // The pool stays without --prune, and so would its home.
    let orphan = refusals(&cluster, &REGIONS.replace("nj =", "nanjing ="));
    assert!(orphan.contains("there is no region nj"), "{orphan}");
    let second = "[pools.tau]\nhome = \"bj\"\nservers = [{ name = \"s\", group = \"sigma-server001\" }]\n";
    let two = refusals(&cluster, &(at_home("nj") + second));
    assert!(two.contains("another pool that shares its group sigma-server001 has home region bj"), "{two}");
}
