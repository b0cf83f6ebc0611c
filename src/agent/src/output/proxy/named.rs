//! Host-name mode: a new primary only changes the hosts file, so the proxy needs no restart.
//!
//! ```text
//! plan --> host entries --> hosts file --> close connections to former primaries --> update comments in the proxy's config
//! ```
//!
//! If host names cannot be used, the config falls back to IP addresses and every switch restarts
//! the proxy. The fallback lasts until the agent is restarted, because each change of mode costs a
//! proxy restart.

mod targets;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cfgserver_io::{Guard, lock};
use cfgserver_model::Address;
pub(in crate::output) use targets::{NamedServers, follow_primaries};
use tracing::warn;

use super::ManagedProxy;
use crate::config::{HOSTS_FILE, ProxyConfig, RestartMethod, digest};
use crate::output::command::{CommandInvocation, CommandRunner};
use crate::output::former::RestartReason;
use crate::output::names::{HostsBlock, cache_fault, lookup_fault};
use crate::output::plan::{OutputPlan, RunningRing, full_name};
use crate::output::status::OutputStatus;
use crate::proxy_file::{ProxyServer, ServerNames, Template, strip_address_comments};
use crate::{ProxyKind, RoutingTable};

const LOOKUP_ORDER: &str = "/etc/nsswitch.conf";
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// The first twemproxy release that resolves a server's name for every connection.
const MIN_PROXY_VERSION: [u64; 3] = [0, 4, 1];

const UNSEEN: &str =
    "cannot inspect the proxy's connections: the agent must run on the same host, as the proxy's user or as root";

const REOPENED: &str =
    "the proxy keeps connecting to an old primary: it uses a different hosts file, or the address is cached";

/// Returns an error message if the proxy's `--version` output shows a release too old for host
/// names. An unknown release is accepted; its open connections will show whether it switches.
fn release_fault(shown: &str) -> Option<String> {
    let release = shown.split("nutcracker-").nth(1)?.split_whitespace().next()?;
    let mut numbers = release.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
    let numbers: [u64; 3] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
    (numbers < MIN_PROXY_VERSION)
        .then(|| format!("the proxy is version {release}, but host names require 0.4.1 or later"))
}

/// Returns the proxy's `--version` output.
async fn shown_release(proxy: &ProxyConfig, commands: &CommandRunner) -> Option<String> {
    let (RestartMethod::Restart(words) | RestartMethod::Run(words)) = &proxy.process;
    let programs = [proxy.check.first(), words.first()];
    let program = programs.into_iter().flatten().find(|program| program.ends_with("nutcracker"))?;
    let job = CommandInvocation {
        args: &[program.clone(), "--version".to_owned()],
        timeout: VERSION_TIMEOUT,
        ..CommandInvocation::default()
    };
    commands.run(job).await.ok()
}

/// Returns why host-name mode cannot work on this host, if it cannot.
pub(crate) async fn names_fault(proxy: &ProxyConfig, commands: &CommandRunner) -> Option<String> {
    let shown = shown_release(proxy, commands).await.unwrap_or_default();
    lookup_fault(Path::new(LOOKUP_ORDER)).or_else(|| release_fault(&shown))
}

impl ManagedProxy {
    fn named(&self) -> Option<Guard<'_, NamedServers>> {
        self.named.as_deref().map(lock)
    }

    /// Checks that the proxy supports host names, before the first config is written. Also recovers
    /// the names' previous addresses from the current config, since an earlier agent may have
    /// exited before closing connections to former primaries.
    pub(super) async fn check_names(&mut self) {
        let present = self.present().ok().flatten();
        if self.named.is_none() {
            return;
        }
        let fault = names_fault(&self.proxy, &self.commands).await;
        let Some(mut named) = self.named() else { return };
        if let Some(present) = &present {
            named.recover(present, |pool| self.pools.running_ring(pool));
            // If an earlier agent has not finished a restart, the process has another file than this one.
            let is_unknown = self.running.as_ref().is_some_and(|running| running.restart_pending);
            let ejecting = present.pools().filter(|pool| is_unknown || present.ejects(pool));
            named.may_eject.extend(ejecting.map(str::to_owned));
        }
        if let Some(fault) = fault {
            named.fall_back(fault);
        }
    }

    /// Records the pools that eject in the proxy's file, with which the proxy may have been started.
    pub(super) fn note_ejection(&self, present: Option<&Template>) {
        if let (Some(present), Some(mut named)) = (present, self.named()) {
            let ejecting = present.pools().filter(|pool| present.ejects(pool));
            named.may_eject.extend(ejecting.map(str::to_owned));
        }
    }

    /// Records that the proxy's process has read the agent's file, in which no tracked pool ejects.
    pub(super) fn note_own_process(&self) {
        if let Some(mut named) = self.named() {
            named.may_have_strays |= !std::mem::take(&mut named.may_eject).is_empty();
        }
    }

    /// Removes the agent's block from the hosts file once the proxy no longer uses host names.
    pub(super) fn remove_unused_names(&self) {
        let may_have_names = self.running.as_ref().is_none_or(|running| running.restart_pending);
        if self.named.is_some() || may_have_names {
            return;
        }
        if let Err(error) = HostsBlock::new(Path::new(HOSTS_FILE), &self.proxy.output).remove() {
            warn!(target: "cfgserver::agent", file = HOSTS_FILE, %error, "cannot remove the server host names");
        }
    }

    /// Records that the proxy was restarted with its current config.
    pub(super) fn note_restart(&mut self) {
        if let Some(mut named) = self.named() {
            named.restarted();
        }
    }

    /// Updates the host names from the last valid template, so that the proxy keeps switching while
    /// an edit is unusable.
    pub(super) fn assign_last_names(&mut self, table: &RoutingTable) {
        if let Ok(plan) = self.plan(None, table) {
            self.assign_names(&plan, table);
        }
    }

    pub(super) fn assign_names(&mut self, plan: &OutputPlan, table: &RoutingTable) {
        if self.named.is_none() {
            return;
        }
        // Without a process, no ring is running.
        let is_stopped = self.is_to_be_started();
        let ring = |pool: &str| {
            if is_stopped { RunningRing::Fixed } else { self.pools.running_ring(pool) }
        };
        if let (Ok(planned), Some(mut named)) = (Template::parse(&plan.text, ProxyKind::Nutcracker), self.named()) {
            named.give(&self.groups, &planned, table, ring);
        }
    }

    /// Immediately updates the servers' host names, also those of read pools. Returns whether nothing
    /// else requires a proxy restart.
    pub(crate) fn update_host_names(&mut self, table: &RoutingTable) -> bool {
        if !self.uses_names() {
            return false;
        }
        let Ok(present) = self.present() else { return false };
        self.note_ejection(present.as_ref());
        let Ok(plan) = self.plan(present.as_ref(), table) else {
            return false;
        };
        self.assign_names(&plan, table);
        let has_rings = self.source.pools().all(|pool| self.pools.running_ring(pool).fits(table));
        has_rings && self.changes_no_more_than_comments(&self.digest(&plan.text))
    }

    /// Whether a new config with this digest differs from the running one only in the address
    /// comments of host-name mode.
    pub(super) fn changes_no_more_than_comments(&self, digest: &str) -> bool {
        let running = self.running.as_ref().filter(|running| !running.restart_pending);
        self.named.is_some() && running.is_some_and(|running| running.digest.as_deref() == Some(digest))
    }

    /// Returns the address that a server's host name stands for, if the running proxy uses that name.
    pub(super) fn named_address(&self, server: &ProxyServer) -> Option<Address> {
        let named = self.named()?;
        let address = *named.places.get(named.servers.get(&(server.pool.clone(), server.ring_name()))?)?;
        let running = self.running_addresses.get(&full_name(server));
        running.is_some_and(|running| running.port == address.port).then_some(address)
    }

    pub(super) fn uses_names(&self) -> bool {
        self.named().is_some_and(|named| named.fault.is_none())
    }

    /// Whether connections to a former primary need a restart, which [`Self::poll_names`] then schedules.
    pub(crate) fn must_leave_former_primary(&self) -> bool {
        self.named().is_some_and(|named| named.former.must_restart())
    }

    /// Returns the addresses to which host names lead the proxy, or have led it until a moment ago.
    pub(super) fn addresses_of_names(&self) -> BTreeSet<Address> {
        self.named().map(|named| named.addresses()).unwrap_or_default()
    }

    pub(super) fn server_names(&self) -> ServerNames {
        self.named().map(|named| named.servers.clone()).unwrap_or_default()
    }

    /// Returns the digest of `text` as the proxy would read it: with host names and without address
    /// comments.
    pub(super) fn digest_of_names(&self, text: &str) -> String {
        match self.template.with_names(text, &self.server_names()) {
            Ok(named) if *named != *text => digest(&strip_address_comments(&named)),
            _ => digest(text),
        }
    }

    /// Whether the host names in the current config differ from the desired ones.
    pub(super) fn has_other_names(&self, present: &Template, text: &str) -> bool {
        let names = self.server_names();
        if names.is_empty() {
            return !present.names().is_empty();
        }
        let wanted = self.template.to_bytes(text, &names);
        let wanted = wanted.and_then(|bytes| Template::read(&bytes, self.proxy.kind));
        wanted.is_ok_and(|wanted| wanted.names() != present.names())
    }

    /// Returns whether the table must be applied again: another program changed the hosts file, or
    /// names or connections are stuck on a former primary so that only a restart helps.
    pub(super) async fn poll_names(&mut self) -> bool {
        let Some(due) = self.named().map(|mut named| named.names_to_verify()) else {
            return false;
        };
        let fault = cache_fault(due.clone()).await;
        let Some(mut named) = self.named() else { return false };
        if let Some(fault) = named.verified(&due, fault) {
            named.fall_back(fault);
            return true;
        }
        let mut why = named.former.take_must_restart();
        if why == Some(RestartReason::Reopened) && named.hosts.has_changed() {
            // The edited hosts file may be what points to the former primary: repair it before restarting the proxy.
            (why, named.may_have_strays) = (None, true);
        }
        match why {
            Some(RestartReason::Unseen) => named.fault = Some(UNSEEN.to_owned()),
            Some(RestartReason::Reopened) => named.fault = Some(REOPENED.to_owned()),
            Some(RestartReason::Open) | None => {}
        }
        let has_changed = named.fault.is_none() && named.hosts.has_changed();
        drop(named);
        if why.is_some() {
            self.set_running(None, true);
        }
        why.is_some() || has_changed
    }

    /// Whether every tracked server has a host name, so that the proxy can switch without a
    /// restart.
    pub(super) fn are_all_named(&self) -> bool {
        let named = self.named().map_or(0, |named| named.servers.len());
        named > 0 && named == self.groups.groups.len()
    }

    /// Adds to `status` how many servers switch by host name, and why the others do not.
    pub(super) fn add_names_status(&self, status: &mut OutputStatus) {
        let Some(named) = self.named() else { return };
        status.named = named.servers.len();
        status.other_ports.clone_from(&named.other_ports);
        status.names_fault.clone_from(&named.fault);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_need_twemproxy_0_4_1() {
        assert_eq!(release_fault("This is nutcracker-0.5.0 | async event backend: epoll"), None);
        assert_eq!(release_fault("This is nutcracker-0.4.1"), None);
        assert!(release_fault("This is nutcracker-0.4.0").is_some_and(|fault| fault.contains("version 0.4.0")));
        assert!(release_fault("This is nutcracker-0.3.0-rc1").is_some());
        assert_eq!(release_fault(""), None, "it does not say");
    }
}
