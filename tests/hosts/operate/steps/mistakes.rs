//! Mistakes in the configuration of Redis that only the next failover would reveal: the status names them before that.

use std::time::Duration;

use crate::moment::within;
use crate::operate::clients::look;
use crate::operate::run::Run;

const REPORTED: Duration = Duration::from_secs(60);

/// A primary has no `masterauth`, until the status says so.
pub(super) fn forget_masterauth(run: &mut Run) {
    let groups = run.fleet.groups.iter();
    let secret = groups.filter_map(|group| Some((group.name.clone(), group.access.password()?)));
    let (name, password) = run.chance.pick(&Vec::from_iter(secret)).clone();
    let Some(primary) = run.fleet.published(&name) else {
        return;
    };
    let set = |run: &mut Run, password: &str| {
        let server = run.fleet.server(primary)?;
        server.call(&["CONFIG", "SET", "masterauth", password])
    };
    run.say(format!("{primary}, the primary of {name}, has no masterauth"));
    set(run, "");
    let named = within(REPORTED, || {
        let mut glances = run.fleet.nodes.iter().filter_map(|node| look(node.address()));
        glances.find(|glance| glance.instances("cannot-rejoin").contains(&primary))
    });
    // Another step may have taken the primary, its replicas or the nodes away.
    if named.is_none() && run.is_alone() {
        run.violate(format!("the status does not say that {primary} has no masterauth"));
    }
    set(run, &password);
}
