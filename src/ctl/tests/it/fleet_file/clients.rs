//! The clients of a pool: in the file, in a plan, and in an exported file.

use cfgserver_ctl::fleet_file::{PlanDetail, parse, show_plan, to_toml, update};
use cfgserver_model::pools::PoolName;
use cfgserver_state::proxies::{AllowlistSupport, ring_id};
use cfgserver_state::{HistoryEvent, ObjectKind};

use super::plans::{Cluster, FLEET, request};
use super::{good, lines, read, source};

const CLIENTS: &str = "clients = { \"10.1.0.0/24\" = \"rw\", \"10.9.0.7\" = \"r\" }";

/// The file with this line in the pool.
fn with(clients: &str) -> String {
    FLEET.replace("[pools.sigma]", &format!("[pools.sigma]\n{clients}"))
}

#[test]
fn every_fault_of_clients_has_its_line() {
    for (line, clients, fault) in [
        (3, "\"10.1.0.1/24\" = \"rw\"", "'10.1.0.1/24' is not the first address of its network, 10.1.0.0/24"),
        (3, "\"10.1.0.1-9\" = \"rw\"", "'10.1.0.1-9' is neither an address nor a range"),
        (3, "\"fd00::/8\" = \"rw\"", "'fd00::/8' is IPv6"),
        (3, "\"10.1.0.7\" = \"x\"", "10.1.0.7: expected \"r\", \"w\" or \"rw\""),
        (3, "\"10.1.0.7\" = true", "10.1.0.7: expected \"r\", \"w\" or \"rw\""),
        (3, "10.1.0.7 = \"r\"", "an address needs quotes"),
        (3, "\"10.9.0.7/32\" = \"r\"", "10.9.0.7 is listed twice"),
        (2, "\"10.9.0.0/24\" = \"rw\"", "10.9.0.7 is part of 10.9.0.0/24, which has different permissions"),
        (3, "\"10.1.0.0/16\" = \"r\"", "the largest range that fits is a /19, with 8192"),
        (4, "\"127.0.0.1\" = \"r\"\n\"192.168.0.1\" = \"r\"", "10.9.0.7, 127.0.0.1 and 192.168.0.1 are too far apart"),
    ] {
        let text = format!("[pools.sigma.clients]\n\"10.9.0.7\" = \"r\"\n{clients}\n{FLEET}");
        let faults = lines(&read(&text).unwrap_err());
        let place = format!("fleet.toml:{line}: clients: ");
        assert!(faults.starts_with(&place) && faults.contains(fault), "{clients}: {faults}");
        assert_eq!(faults.lines().count(), 1, "{faults}");
    }
    for nobody in ["clients = {}", "clients = [\"10.1.0.7\"]", "clients = \"rw\""] {
        let faults = lines(&read(&with(nobody)).unwrap_err());
        assert!(faults.starts_with("fleet.toml:3: clients: expected { \"10.1.0.0/24\" = \"rw\" }"), "{faults}");
    }
}

#[test]
fn other_clients_are_a_change_of_the_pool_and_not_of_its_ring() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    let ring = |cluster: &Cluster| ring_id(&cluster.state.pool("sigma").unwrap().config);
    let before = ring(&cluster);
    let plan = cluster.apply(&with(CLIENTS));
    let shown = show_plan(&plan, "fleet.toml", PlanDetail::Short);
    for part in [
        "~ pool sigma: 2 values\n    clients 10.1.0.0/24 rw (new)\n    clients 10.9.0.7 r (new)\n",
        "keys       none are remapped",
        "The clients option has no effect on proxies other than BDRP.",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
    let (again, _) = cluster.plan(&request(&with(CLIENTS)));
    assert_eq!((again.changes.len(), again.mind.len()), (0, 0), "{again:?}");
    let fewer = cluster.apply(&with("clients = { \"10.9.0.7\" = \"rw\" }"));
    let shown = show_plan(&fewer, "fleet.toml", PlanDetail::Short);
    let changes = "    clients 10.1.0.0/24 rw (removed)\n    clients 10.9.0.7 r -> rw\n";
    assert!(shown.contains(changes), "{shown}");
    assert_eq!(ring(&cluster), before);

    let (_, last) = cluster.state.history().latest(ObjectKind::Pool, "sigma", "clients 10.9.0.7").unwrap();
    assert!(matches!(&last.what, HistoryEvent::Changed(changed) if changed.values.len() == 2), "{last:?}");
    let (none, _) = cluster.plan(&request(FLEET));
    let shown = show_plan(&none, "fleet.toml", PlanDetail::Short);
    assert!(shown.contains("~ pool sigma: clients 10.9.0.7 rw (removed)"), "{shown}");
    assert_eq!(none.mind, ["BDRP keeps its last client allowlist for sigma until it is started without -w."]);
}

#[test]
fn a_plan_names_proxies_that_cannot_refuse_clients() {
    let mut cluster = Cluster::new();
    cluster.apply(FLEET);
    cluster.client_lists = AllowlistSupport {
        unenforced: ["10.0.0.5:22121", "10.0.0.6:22121", "10.0.0.7:22121"].map(str::to_owned).into(),
        shared: [(PoolName::new("tau").unwrap(), "10.0.0.8:22121".to_owned())].into(),
    };
    cluster.apply(&with(CLIENTS));
    // They stay open.
    let (plan, _) = cluster.plan(&request(&with(CLIENTS)));
    let expected = [
        "The clients option has no effect on 10.0.0.5:22121, 10.0.0.6:22121, 1 more: only BDRP enforces it.",
        "BDRP at 10.0.0.8:22121 shares one client allowlist between pools sigma and tau, but their lists differ: it keeps the old one.",
    ];
    assert_eq!(plan.mind, expected);
}

#[test]
fn an_exported_file_has_the_clients_and_an_updated_one_keeps_their_comments() {
    let sigma = PoolName::new("sigma").unwrap();
    let exported = to_toml(&good(&with(CLIENTS)).fleet);
    let section = "\n[pools.sigma.clients]\n\"10.1.0.0/24\" = \"rw\"\n\"10.9.0.7\" = \"r\"\n";
    assert!(exported.contains(section), "{exported}");
    assert_eq!(good(&exported).fleet.pools[&sigma], good(&with(CLIENTS)).fleet.pools[&sigma]);

    let updated = |file: &str, present: &str| {
        let files = [source("fleet.toml", file)];
        let changed = update(&files, &parse(&files).unwrap(), &good(present).fleet).unwrap();
        String::from_utf8(changed[0].content.clone()).unwrap()
    };
    let sections = format!(
        "{FLEET}\n[pools.sigma.clients] # who may\n\"10.1.0.0/24\" = 'rw' # shop\n\"10.9.0.7/32\" = \"r\" # report\n"
    );
    let other = with("clients = { \"10.1.0.0/24\" = \"rw\", \"10.9.0.7\" = \"rw\", \"10.9.0.8\" = \"r\" }");
    let expected = sections.replace("\"r\" # report\n", "\"rw\" # report\n\"10.9.0.8\" = \"r\"\n");
    assert_eq!(updated(&sections, &other), expected);
    assert_eq!(updated(&with(CLIENTS), FLEET), FLEET, "without clients the option is gone");
    let added = updated(FLEET, &with(CLIENTS));
    assert!(added.contains(section), "{added}");
}
