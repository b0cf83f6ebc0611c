//! The only copy of some data is in the append-only file of an instance that is down.

use std::time::Duration;

use cfgserver_test_support::client::Value;

use crate::moment::{last, within};
use crate::operate::design::has_writer;
use crate::operate::remedies;
use crate::operate::run::Run;

/// How long clients write to the last instance.
const ALONE_MS: u64 = 3_000;
/// Several times as long as the gap, and as the nodes need to agree on an outage.
const LATE_MS: u64 = 20_000;
/// A person needs at least this long to notice a mistake.
const NOTICED_MS: u64 = 12_000;
const FAILOVER: Duration = Duration::from_secs(20);
/// No client of the run uses this database.
const DATABASE: &str = "9";
const KEYS: i64 = 20_000;
const FILL: &str = "for key = 1, ARGV[1] do redis.call('SET', 'archive:' .. key, key) end";

/// Returns a group with append-only files and the default wait, and its primary.
fn draw(run: &mut Run) -> Option<(usize, usize)> {
    let fits = |place: &usize| {
        let group = &run.fleet.groups[*place];
        !group.options.is_empty() && has_writer(group) && !run.fleet.protects_writes(*place)
    };
    let groups = Vec::from_iter((0..run.fleet.groups.len()).filter(fits));
    let group = *run.chance.pick(&groups);
    Some((group, run.fleet.primary(group)?))
}

/// The instances are stopped one after the other, and the last one starts late. No write may be lost.
pub(super) fn stopped_in_turn(run: &mut Run) {
    let Some((group, primary)) = draw(run) else {
        return;
    };
    let mut replicas = Vec::new();
    for member in (0..run.fleet.groups[group].members.len()).filter(|member| *member != primary) {
        replicas.push(run.take_away(group, member));
        run.fleet.groups[group].members[member].stop();
    }
    last(ALONE_MS);
    let last_one = run.take_away(group, primary);
    run.fleet.groups[group].members[primary].stop();
    run.fleet.start(&replicas);
    let name = run.fleet.groups[group].name.clone();
    run.say(format!("all instances of {name} are stopped in turn, and {last_one} starts {LATE_MS} ms late"));
    run.pass(LATE_MS);
    if run.is_alone() {
        run.books.forgiven.remove(&group);
        if run.fleet.published(&name) != Some(last_one) {
            run.violate(format!("{last_one} was replaced, although only its disk has the last writes"));
        }
    }
    run.fleet.start(&[last_one]);
}

/// A database is flushed by mistake, and the operator cuts that command from the primary's file. The keys stay until they are given up.
pub(super) fn repaired_file(run: &mut Run) {
    let Some((group, primary)) = draw(run) else {
        return;
    };
    let server = &run.fleet.groups[group].members[primary];
    server.call_in(DATABASE, &["EVAL", FILL, "0", &KEYS.to_string()]);
    server.call_in(DATABASE, &["FLUSHDB"]);
    last(NOTICED_MS);
    let address = run.take_away(group, primary);
    let server = &mut run.fleet.groups[group].members[primary];
    server.stop();
    server.cut_from_log("*1\r\n$7\r\nFLUSHDB\r\n");
    run.say(format!("{address} is stopped, and a FLUSHDB is cut from its file"));
    let name = run.fleet.groups[group].name.clone();
    within(FAILOVER, || run.fleet.published(&name).filter(|now| *now != address));
    run.fleet.start(&[address]);
    run.pass(NOTICED_MS);
    let keys = run.fleet.server(address).and_then(|server| server.call_in(DATABASE, &["DBSIZE"]));
    if run.is_alone() && keys != Some(Value::Integer(KEYS)) {
        run.violate(format!("{address} has restarted with the only copy of {KEYS} keys, and now has {keys:?}"));
    }
    if !remedies::attach_as_advised(&mut run.fleet, &name, address) && run.is_alone() {
        run.violate(format!("the status of {name} does not say how to give up the keys of {address}"));
    }
    // Another step may have delayed the hold.
    run.books.repaired.insert(group);
}
