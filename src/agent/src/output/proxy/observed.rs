//! Notices that twemproxy runs another config than the agent has given it, as after configuration management has put its own file back
//! and restarted the proxy. The proxy does not tell its config, so the evidence is indirect:
//!
//! | observation | meaning |
//! |---|---|
//! | A new process appears while the file is not the agent's | It may have read that file. |
//! | The process stays connected to an instance that none of its servers stands for | It has an old address. |

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_client::pending_file::{self, Signature};
use cfgserver_model::{Address, DurationMs, Instant};
use tracing::warn;

use super::ManagedProxy;
use crate::output::found::addresses;
use crate::output::plan::full_name;
use crate::output::sockets::SocketOwner;
use crate::{ProxyKind, RoutingTable};

/// How long after the file was repaired a new process may still have read the other one.
const STARTING_MS: DurationMs = 5_000;
/// How long a connection must lead to a wrong instance. A shorter one may be about to close.
const STRAY_MS: DurationMs = 1_500;
/// Bounds the addresses that are remembered beyond the members of the groups.
const FORMER_ADDRESSES_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Observed {
    /// The proxy's file when it last had the planned content.
    own_file: Option<Signature>,
    /// The file at the last look.
    seen_file: Option<Signature>,
    /// The process that was running while the file was the agent's.
    trusted_process: Option<Vec<u64>>,
    /// When another program's file was last replaced.
    repaired_at: Option<Instant>,
    /// The instances that an old config may name, each with its `pool/server`.
    candidates: BTreeMap<Address, String>,
    /// Since when the proxy has been connected to each wrong instance.
    wrong_since: BTreeMap<Address, Instant>,
    /// Where the proxy sends the requests of these servers, against its config.
    pub(super) strays: BTreeMap<String, Address>,
    /// The wrong instances for which the proxy was restarted. If that has not helped, neither will another restart.
    restarted_for: BTreeSet<Address>,
}

impl Observed {
    pub(super) fn note_own_file(&mut self, file: Signature) {
        self.own_file = Some(file);
    }

    pub(super) fn is_changed(&self, file: Signature) -> bool {
        self.own_file.is_some_and(|own| own != file)
    }

    pub(super) fn note_foreign_file(&mut self, now: Instant) {
        self.repaired_at = Some(now);
    }

    pub(super) fn note_restart(&mut self) {
        (self.trusted_process, self.repaired_at) = (None, None);
        self.wrong_since.clear();
        self.strays.clear();
    }

    /// Takes the process that was running just before the file had this signature. Returns whether it may have read a foreign file.
    fn see_process(&mut self, process: Option<Vec<u64>>, file: Signature, now: Instant) -> bool {
        let Some(repaired_at) = self.repaired_at else {
            if process.is_some() && self.own_file == Some(file) {
                self.trusted_process = process;
            }
            return false;
        };
        let is_new = process.is_some() && process != self.trusted_process;
        if is_new || now.since(repaired_at) >= STARTING_MS {
            self.repaired_at = None;
        }
        is_new
    }

    /// Takes the wrong instances that the proxy is connected to. Returns whether a restart may help.
    fn see_connections(&mut self, wrong: &BTreeSet<Address>, now: Instant) -> bool {
        let since = |address: &Address| (*address, self.wrong_since.get(address).copied().unwrap_or(now));
        self.wrong_since = wrong.iter().map(since).collect();
        let lasting = self.wrong_since.iter().filter(|(_, since)| now.since(**since) >= STRAY_MS);
        let strays = lasting.filter_map(|(address, _)| Some((self.candidates.get(address)?.clone(), *address)));
        self.strays = strays.collect();
        let known = self.restarted_for.len();
        self.restarted_for.extend(self.strays.values());
        self.restarted_for.len() > known
    }
}

impl ManagedProxy {
    /// Remembers the addresses that an old config may have.
    pub(super) fn note_candidates(&mut self, table: &RoutingTable) {
        let candidates = &mut self.observed.candidates;
        if candidates.len() > FORMER_ADDRESSES_MAX {
            candidates.clear();
        }
        let tracked = self.groups.groups.iter().filter(|(index, _)| !self.groups.undecided.contains(index));
        // Servers that take writes come last, and so win an address: their requests fail.
        let (reading, writing): (Vec<_>, Vec<_>) =
            tracked.partition(|(index, _)| self.groups.reads.contains_key(index));
        for (index, group) in reading.into_iter().chain(writing) {
            let server = &self.template.servers()[*index];
            let name = full_name(server);
            let members = table.members.get(group).into_iter().flatten().chain(self.running_addresses.get(&name));
            candidates.extend(members.copied().chain(server.primary()).map(|address| (address, name.clone())));
        }
    }

    /// Looks at the proxy's file, process and connections. Returns whether the table must be applied again.
    pub(super) async fn observe(&mut self) -> bool {
        let listen =
            self.template.listen().filter(|_| self.running.is_some() && self.proxy.kind == ProxyKind::Nutcracker);
        let Some(listen) = listen.map(str::to_owned) else {
            return false;
        };
        let expected = self.expected_addresses();
        let suspects = self.observed.candidates.keys().filter(|address| !expected.contains(address));
        let (process, suspects) = (self.process.clone(), suspects.copied().collect());
        let looking = tokio::task::spawn_blocking(move || {
            let owner = process.find_blocking(&listen)?;
            // The connections of a user may be those of another proxy.
            let connected = matches!(*owner, SocketOwner::Processes(_)).then(|| owner.connections(&suspects));
            Some((owner.identity(&listen), connected.unwrap_or_default()))
        });
        let (process, connected) = looking.await.ok().flatten().unzip();
        let (file, now) = (pending_file::signature(&self.proxy.output), self.clock.now());
        // A name may have moved meanwhile.
        let expected = self.expected_addresses();
        let wrong = connected.unwrap_or_default().into_keys().filter(|address| !expected.contains(address));

        // An edit in place is read as a template, in which a host name and its address are the same.
        let reads_edits = self.is_in_place() && !self.uses_names();
        let observed = &mut self.observed;
        let strays = observed.strays.clone();
        if process.is_some() && observed.trusted_process.is_some() && process != observed.trusted_process {
            observed.restarted_for.clear();
        }
        let has_other_file = observed.see_process(process, file, now);
        let has_old_address = observed.see_connections(&wrong.collect(), now);
        let is_new_file = observed.seen_file.replace(file) != Some(file) && observed.is_changed(file);
        let has_news = is_new_file && !reads_edits || strays != observed.strays;
        if self.running.as_ref().is_some_and(|running| running.restart_pending) {
            // A restart is due already. If it keeps failing, the wrong connections must still be reported.
            return has_news;
        }
        if has_other_file {
            warn!(target: "cfgserver::agent", "the proxy was started while another program had changed its file, restarting it");
        } else if has_old_address {
            let servers = format!("{:?}", observed.strays);
            warn!(target: "cfgserver::agent", servers, "the proxy is connected to instances that its file does not name, restarting it");
        } else {
            if observed.repaired_at.is_none() && observed.own_file == Some(file) {
                self.note_own_process();
            }
            return has_news;
        }
        self.set_running(None, true);
        true
    }

    /// Returns the instances to which the running proxy should be connected.
    fn expected_addresses(&self) -> BTreeSet<Address> {
        let mut expected = self.addresses_of_names();
        expected.extend(self.running_addresses.values());
        // A server that is written with an operator's host name has no running address.
        let by_host_name = self.template.servers().iter();
        let by_host_name = by_host_name.filter(|server| !self.running_addresses.contains_key(&full_name(server)));
        expected.extend(by_host_name.flat_map(|server| addresses(server, &self.members.hosts)));
        expected
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::ADDRESSES;

    use super::*;

    #[test]
    fn only_a_process_that_appears_around_a_foreign_edit_is_restarted() {
        let file = pending_file::signature("/".as_ref());
        let restarts = |later: [(Option<u64>, DurationMs); 2]| {
            let mut observed = Observed::default();
            observed.note_own_file(file);
            assert!(!observed.see_process(Some(vec![1]), file, Instant(0)));
            observed.note_foreign_file(Instant(0));
            later.map(|(process, at)| observed.see_process(process.map(|id| vec![id]), file, Instant(at)))
        };
        assert_eq!(restarts([(Some(1), 1_000), (Some(1), 2_000)]), [false, false]);
        assert_eq!(restarts([(Some(2), 1_000), (Some(2), 2_000)]), [true, false]);
        assert_eq!(restarts([(None, 1_000), (Some(2), 2_000)]), [false, true]);
        assert_eq!(restarts([(Some(1), STARTING_MS), (Some(2), 2 * STARTING_MS)]), [false, false]);
    }

    #[test]
    fn a_lasting_wrong_connection_causes_one_restart_and_is_reported_after_it() {
        let mut observed = Observed::default();
        observed.candidates.insert(ADDRESSES[0], "shop/s1".to_owned());
        let wrong = BTreeSet::from([ADDRESSES[0]]);
        assert!(!observed.see_connections(&wrong, Instant(0)) && observed.strays.is_empty());
        assert!(observed.see_connections(&wrong, Instant(STRAY_MS)));
        observed.note_restart();
        assert!(!observed.see_connections(&wrong, Instant(2 * STRAY_MS)));
        assert!(!observed.see_connections(&wrong, Instant(3 * STRAY_MS)));
        assert_eq!(observed.strays["shop/s1"], ADDRESSES[0]);
    }
}
