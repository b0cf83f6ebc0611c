//! Two data centres: planned switches, links that are cut, and the loss of one.

use std::net::IpAddr;

use super::applies::plan_and_apply;
use crate::moment::ms;
use crate::operate::design::region_of;
use crate::operate::fleet::DOWN_AFTER_MS;
use crate::operate::run::Run;
use crate::regions::Region;

/// All nodes have noticed that a region is silent.
const GIVEN_UP_MS: u64 = DOWN_AFTER_MS + 3_500;
const REGIONS: [Region; 2] = [Region::East, Region::West];

fn other(region: Region) -> Region {
    if region == Region::East { Region::West } else { Region::East }
}

/// Moves the primaries that can move. Some may have to stay: their copies there run an older release.
fn switch_to(run: &mut Run, region: Region) {
    let line = ["region", "switch", region.name(), "--partly", "--yes", "--reason", "rehearsal"];
    let done = run.command(&line);
    let is_left = done.code == 2;
    if done.code != 0 && !is_left && run.is_alone() {
        run.violate(format!("no switch to the {}: {}", region.name(), done.said()));
    }
}

/// Primaries move to the other region while clients write.
pub(super) fn switch(run: &mut Run) {
    let region = *run.chance.pick(&REGIONS);
    run.say(format!("primaries move to the {}", region.name()));
    switch_to(run, region);
}

/// The same, and back before all have moved.
pub(super) fn switch_back(run: &mut Run) {
    let region = *run.chance.pick(&REGIONS);
    run.say(format!("primaries move to the {}, and back", region.name()));
    let line = ["CFG", "REGION", "SWITCH", region.name(), "PARTLY"];
    let node = run.fleet.nodes[run.chance.index(run.fleet.nodes.len())].address();
    let begun = run.fleet.nodes.iter().find(|one| one.address() == node);
    _ = begun.and_then(|node| crate::operate::operator::ask(node, &line));
    let lasts_ms = run.chance.within(0, 1_500);
    run.pass(lasts_ms);
    switch_to(run, other(region));
}

/// A pool gets a home, or another one, and all pools return to theirs.
pub(super) fn go_home(run: &mut Run) {
    let region = *run.chance.pick(&REGIONS);
    let place = run.chance.index(run.fleet.file.pools.len());
    let Some((name, pool)) = run.fleet.file.pools.iter_mut().nth(place) else {
        return;
    };
    let settings = &mut pool.section.settings;
    settings.insert("home".to_owned(), format!("\"{}\"", region.name()));
    let (name, servers) = (name.clone(), pool.servers.clone());
    run.say(format!("pool {name} is at home in the {}", region.name()));
    plan_and_apply(run, &[]);
    let done = run.command(&["region", "home", "--partly", "--yes", "--reason", "they belong there"]);
    if !run.is_alone() || done.code == 2 {
        return;
    }
    if done.code != 0 {
        return run.violate(format!("pools do not return home: {}", done.said()));
    }
    let may_stay = |group: &str| done.said().contains(group);
    for (_, group) in servers.iter().filter(|(_, group)| !may_stay(group)) {
        let primary = run.fleet.published(group);
        let is_home = |ip| matches!(ip, IpAddr::V4(ip) if region_of(ip) == Some(region));
        if !primary.is_some_and(|primary| is_home(primary.ip())) {
            run.violate(format!("{group} is not at home, but at {primary:?}: {}", done.said()));
        }
    }
}

/// No packet passes between the regions for a while; clients reach both.
pub(super) fn cut_link(run: &mut Run) {
    let region = *run.chance.pick(&REGIONS);
    let lasts_ms = run.chance.within(1_000, 15_000);
    run.say(format!("the {} is cut off for {lasts_ms} ms", region.name()));
    let side = run.fleet.hosts_in(region);
    run.cut_for(&side, lasts_ms);
}

/// A region is lost, and the other one takes over. Then the lost one comes back with all that it wrote alone.
pub(super) fn take_over(run: &mut Run) {
    let lost = *run.chance.pick(&REGIONS);
    let to = other(lost);
    let side = run.fleet.hosts_in(lost);
    run.say(format!("the {} is lost", lost.name()));
    run.books.region_lost_at.get_or_insert_with(ms);
    run.cut(&side);
    run.pass(GIVEN_UP_MS);
    let line = ["region", "takeover", to.name(), "--lost", lost.name(), "--reason", "fire"];
    let done = run.command(&line);
    run.say(format!("takeover by the {}: {}", to.name(), done.said()));
    if done.code != 0 && run.is_alone() {
        run.violate(format!("the {} cannot take over: {}", to.name(), done.said()));
    }
    let lasts_ms = run.chance.within(0, 6_000);
    run.pass(lasts_ms);
    run.fleet.mend(&side);
    run.say(format!("the {} is back", lost.name()));
}
