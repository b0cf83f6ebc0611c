//! The requests per second from which on a pool needs attention: a key of the file like others, but no news for proxies.

use cfgserver_ctl::fleet_file::{PlanDetail, show_plan, to_toml};
use cfgserver_maintenance::fleet::current_fleet;
use cfgserver_protocol::FleetRequest;
use cfgserver_state::ObjectKind;

use super::good;
use super::plans::{Cluster, FLEET, request};

const LINE: &str = "requests-per-second = 50000\n";

#[test]
fn another_number_of_requests_is_planned_exported_and_remembered_and_proxies_stay_as_they_are() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let version = |cluster: &Cluster| cluster.state.pool("sigma").unwrap().version;
    let before = version(&cluster);
    let limited = FLEET.replace("servers = [", &format!("{LINE}servers = ["));
    let shown = show_plan(&cluster.apply(&limited), "fleet.toml", PlanDetail::Full);
    assert!(shown.contains("requests-per-second") && shown.contains("50000"), "{shown}");
    assert_eq!(version(&cluster), before);
    assert_eq!(cluster.plan(&request(&limited)).0.changes, []);

    let exported = to_toml(&current_fleet(&cluster.state));
    assert!(exported.contains(LINE), "{exported}");
    assert_eq!(good(&exported).fleet.pools, good(&limited).fleet.pools);
    let history = cluster.state.history();
    assert!(history.latest(ObjectKind::Pool, "sigma", "requests-per-second").is_some());

    cluster.apply_request(&FleetRequest { revision: Some(cluster.state.revision()), ..request(FLEET) });
    assert!(!to_toml(&current_fleet(&cluster.state)).contains("requests-per-second"));
    assert_eq!(version(&cluster), before);
}
