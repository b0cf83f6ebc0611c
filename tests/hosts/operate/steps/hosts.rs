//! Work on hosts: reboots, and new releases of Redis.

use std::net::SocketAddr;

use crate::operate::run::Run;
use crate::operate::server::Server;

/// A host is drained, rebooted, and given back.
pub(super) fn drain(run: &mut Run) {
    reboot(run, false);
}

/// The same, and its servers come back with the next release where there is one.
pub(super) fn upgrade(run: &mut Run) {
    reboot(run, true);
}

/// An agent is upgraded: its proxy restarts with it.
pub(super) fn restart_agent(run: &mut Run) {
    let proxy = run.chance.index(run.fleet.proxies.len());
    run.say(format!("the agent of {} is restarted", run.fleet.proxies[proxy].host.name));
    run.fleet.proxies[proxy].agent.stop();
    run.fleet.proxies[proxy].start_agent();
    run.meanwhile();
}

fn reboot(run: &mut Run, upgrades: bool) {
    let host = run.chance.pick(&run.fleet.hosts).clone();
    let ip = host.ip.to_string();
    let mut line = vec!["drain", &ip, "--for", "1h", "--reason", "reboot", "--yes", "--full-copies"];
    // A new release of Redis needs only its restart, which ends the drain.
    if !upgrades {
        line.push("--until-undrain");
    }
    let drained = run.command(&line);
    if drained.code != 0 && run.is_alone() {
        return run.violate(format!("{} cannot be drained: {}", host.name, drained.said()));
    }
    if drained.code == 0 {
        run.say(format!("{} is drained", host.name));
        let servers = run.fleet.on_host(host.ip);
        let addresses: Vec<SocketAddr> = servers.iter().map(|(group, member)| run.take_away(*group, *member)).collect();
        for address in &addresses {
            if let Some(server) = run.fleet.server(*address) {
                server.stop();
            }
        }
        run.fleet.others_on(host.ip).for_each(Server::stop);
        run.meanwhile();
        run.fleet.launch_others(host.ip);
        for address in &addresses {
            let has_tls =
                run.fleet.groups.iter().any(|group| group.access.tls.is_some() && group.place_of(*address).is_some());
            if let Some(server) = run.fleet.server(*address)
                && let Some(release) = server.release.next().filter(|_| upgrades && !has_tls)
                && !server.process.is_running()
            {
                server.release = release;
            }
        }
        run.fleet.start(&addresses);
        run.say(format!("{} is back", host.name));
    }
    run.insist(&["undrain", &ip, "--wait"]);
}
