//! A group loses all its instances, and only one replica comes back, with an old snapshot: the wait for the others runs out, or an
//! operator ends it.

use std::net::SocketAddr;
use std::time::Duration;

use cfgserver_test_support::checkers::writes::Write;

use crate::moment::{last, ms, within};
use crate::operate::design::{ACCEPT_LOSS, ACCEPT_LOSS_MS, has_writer, region_of};
use crate::operate::fleet::DOWN_AFTER_MS;
use crate::operate::run::{REPLICATED_MS, Run};

/// How long clients write after the snapshot. A failover waits as long as the snapshot is known to lack, and the primary's offset is
/// sampled only every 10 s.
const WRITES_MS: u64 = ACCEPT_LOSS_MS + 11_000;
/// Longer than the nodes need to agree on an outage, and to promote a replica. Far shorter than the default wait.
const FAILOVER_MS: u64 = 20_000;
/// Longer than the nodes need to agree on an outage, and to see the replica that is back.
const NOTICED_MS: u64 = DOWN_AFTER_MS + 3_500;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Short,
    Default,
}

struct Outage {
    group: usize,
    name: String,
    members: Vec<SocketAddr>,
    survivor: SocketAddr,
    saved_at: u64,
    /// Just before the first instance was killed.
    began_at: u64,
}

/// Clients get no primary while the wait lasts, and the replica when it is over.
pub(super) fn wait_runs_out(run: &mut Run) {
    let Some(outage) = Outage::begin(run, Wait::Short) else {
        return;
    };
    run.meanwhile();
    let first = outage.first_write(run, ACCEPT_LOSS_MS + FAILOVER_MS);
    if let Some(write) = first.filter(|write| write.at < outage.began_at + ACCEPT_LOSS_MS)
        && run.is_alone()
    {
        let (name, waited_ms) = (&outage.name, write.at - outage.began_at);
        run.violate(format!("{name} gave up its newest data after {waited_ms} ms, not {ACCEPT_LOSS_MS}"));
    }
    outage.end(run, first);
}

/// An operator does not wait, and promotes the replica in whatever region it is.
pub(super) fn forced_failover(run: &mut Run) {
    let Some(outage) = Outage::begin(run, Wait::Default) else {
        return;
    };
    last(NOTICED_MS);
    let (name, to) = (&outage.name, run.fleet.groups[outage.group].access.written(outage.survivor));
    let done = run.command(&["failover", name, "--allow-old-data", "--to", &to, "--yes"]);
    if run.is_alone() && (done.code != 0 || !done.said().contains("may be lost")) {
        run.violate(format!("{to} is not promoted with a warning: {}", done.said()));
    }
    let first = outage.first_write(run, FAILOVER_MS);
    outage.end(run, first);
}

/// Pairs of a group with this wait and a replica that may survive, and would not be promoted at once.
fn candidates(run: &Run, wait: Wait) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    for (place, group) in run.fleet.groups.iter().enumerate() {
        let written = run.fleet.file.groups.get(&group.name);
        let is_short = written.is_some_and(|written| written.section.settings.contains_key(ACCEPT_LOSS));
        // An append-only file would have all writes.
        let fits = is_short == (wait == Wait::Short) && has_writer(group) && group.options.is_empty();
        let Some(primary) = fits.then(|| run.fleet.primary(place)).flatten() else {
            continue;
        };
        let is_at_home =
            |member: usize| region_of(group.members[member].ip()) == region_of(group.members[primary].ip());
        let replicas = (0..group.members.len()).filter(|member| *member != primary);
        // With another copy in the primary's region, an automatic failover stays there.
        let stays_at_home = replicas.clone().any(is_at_home);
        // A replica that follows a keeper gets the missing writes from there.
        let catches_up = |member: usize| {
            let source = group.members[member].source();
            run.fleet.keepers.iter().any(|keeper| Some(keeper.address()) == source)
        };
        let replicas = replicas.filter(|member| match wait {
            Wait::Short => is_at_home(*member),
            Wait::Default => stays_at_home || !catches_up(*member),
        });
        // The older release of a half upgraded group could not copy a newer one.
        let is_uniform = group.members.iter().all(|member| member.release == group.members[primary].release);
        found.extend(replicas.filter(|_| is_uniform).map(|member| (place, member)));
    }
    found
}

impl Outage {
    fn begin(run: &mut Run, wait: Wait) -> Option<Self> {
        let candidates = candidates(run, wait);
        if candidates.is_empty() {
            run.say("no group has a suitable replica".to_owned());
            return None;
        }
        let (group, member) = *run.chance.pick(&candidates);
        let one = &run.fleet.groups[group];
        let (name, survivor) = (one.name.clone(), one.members[member].address);
        let saved_at = ms();
        one.members[member].call(&["SAVE"]);
        last(WRITES_MS);
        let members = (0..one.members.len()).map(|member| run.take_away(group, member));
        let members = members.collect();
        let began_at = ms();
        let servers = &mut run.fleet.groups[group].members;
        servers.iter_mut().for_each(|server| server.process.kill());
        run.fleet.start(&[survivor]);
        // `cfgserver run` first gives the primary time to come back.
        within(Duration::from_millis(FAILOVER_MS), || run.fleet.server(survivor)?.replies().then_some(()));
        run.say(format!(
            "all instances of {name} are killed, and {survivor} comes back with a snapshot from {WRITES_MS} ms before"
        ));
        Some(Self { group, name, members, survivor, saved_at, began_at })
    }

    /// Waits for the first write that the survivor acknowledges.
    fn first_write(&self, run: &Run, limit_ms: u64) -> Option<Write> {
        let book = run.clients.books[self.group].as_ref()?;
        let is_served = |write: &&Write| write.to == self.survivor && write.outcome.is_done();
        within(Duration::from_millis(limit_ms), || book.read().since(self.began_at).iter().find(is_served).copied())
    }

    /// Starts the other instances. Only the writes between the snapshot and the outage may be lost.
    fn end(self, run: &mut Run, first: Option<Write>) {
        let Self { name, survivor, .. } = &self;
        match first {
            Some(write) => {
                run.say(format!("{survivor} takes writes {} ms after the outage began", write.at - self.began_at))
            }
            None if run.is_alone() => {
                let explained = run.fleet.command(&["status", name]).said();
                run.violate(format!("clients of {name} cannot write to {survivor}: {explained}"));
            }
            None => {}
        }
        if run.is_alone() {
            run.books.forgiven.remove(&self.group);
            let lost = self.saved_at.saturating_sub(REPLICATED_MS)..=self.began_at + REPLICATED_MS;
            run.books.given_up.insert(self.group, lost);
        }
        run.fleet.start(&self.members);
    }
}
