//! Preflight checks of a drain: collects all blockers at once, and estimates the impact.
//!
//! Instance settings are read, and the result is printed, elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_failover::planner::{PromotionRisk, promotion_risk};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::text::format_duration;
use cfgserver_model::{
    Address, ClockReading, DurationMs, Group, GroupId, Instant, RequiredCommand, SetupFault, Sighting, Timestamp,
    Verdict,
};
use cfgserver_protocol::DrainRequest;
use cfgserver_redis_cluster::ClusterInput;
use cfgserver_state::proxies::{NodeAbsence, Subscriber};
use cfgserver_state::{NewDrain, State};

use super::instances::GroupView;
use super::settings::{InstanceSettings, info_field};
use super::shards::ShardCheck;
use super::{DrainBlocker, DrainBlockerKind, DrainPlan, FleetObservations, MOVES_AT_ONCE, group_wait_reason, majority};

/// Assumed duration of a reboot. A backlog that covers less runs out before the host is back.
const REBOOT_MS: DurationMs = 5 * 60_000;
/// Minimum interval between two offset readings for estimating the write rate.
const RATE_MS_MIN: DurationMs = 500;

/// Accumulates the plan and the blockers while all groups are checked.
struct DrainCheck<'a> {
    state: &'a State,
    request: &'a DrainRequest,
    settings: &'a BTreeMap<Address, InstanceSettings>,
    times: ClockReading,
    now: Instant,
    plan: DrainPlan,
    copies: BTreeMap<GroupId, BTreeSet<Address>>,
    /// Blockers by kind, each as subject and reason.
    found: BTreeMap<DrainBlockerKind, Vec<(String, String)>>,
}

/// Runs the preflight checks of a drain. Returns the plan with all blockers, and the record that
/// starts the drain.
pub fn check_drain(
    state: &State,
    request: &DrainRequest,
    seen: &dyn FleetObservations,
    settings: &BTreeMap<Address, InstanceSettings>,
    times: ClockReading,
    now: Instant,
) -> (DrainPlan, NewDrain) {
    let mut check = DrainCheck {
        state,
        request,
        settings,
        times,
        now,
        plan: DrainPlan {
            hosts: request.hosts.iter().map(ToString::to_string).collect(),
            moves_at_once: MOVES_AT_ONCE as u64,
            ..DrainPlan::default()
        },
        copies: BTreeMap::new(),
        found: BTreeMap::new(),
    };
    check.cluster(seen);
    let groups: BTreeSet<GroupId> = request.hosts.iter().flat_map(|host| state.groups_on(*host)).collect();
    for group in groups.iter().filter_map(|id| state.group(*id)) {
        check.group(group, &seen.sightings(group.id), seen.foreign_sentinel(group.id));
        check.permissions(group, seen);
        check.routing(group, seen);
        check.rejoining(group, seen);
    }
    check.redis_clusters(seen);
    check.plan.proxies = seen.proxies(&groups).len() as u64;
    check.plan.restarts = seen.restarting_proxies(&groups);
    let moving = |id: &GroupId| {
        let group = state.group(*id);
        group.is_some_and(|group| request.hosts.contains(&group.primary.ip))
    };
    for (proxy, silence) in seen.silent_proxies(&groups.into_iter().filter(moving).collect()) {
        if !request.ignored_proxies.contains(&proxy) {
            check.note(DrainBlockerKind::SilentProxy, proxy, silence.to_string());
        }
    }
    let DrainCheck { mut plan, copies, found, .. } = check;
    plan.refused = found
        .into_iter()
        .filter(|(kind, _)| !kind.is_accepted(request))
        .map(|(kind, rows)| DrainBlocker { kind, rows })
        .collect();
    plan.on_hold = state.header().planned_work.blocker(times.wall).map(str::to_owned);
    if !request.check {
        plan.refuse_if_on_hold();
    }
    let is_bare =
        |host: &&IpAddr| state.groups_on(**host).is_empty() && state.redis_clusters_on(**host).next().is_none();
    plan.hosts_without_instances = request.hosts.iter().filter(is_bare).map(ToString::to_string).collect();
    let new = NewDrain {
        hosts: request.hosts.clone(),
        until: Timestamp(times.wall.0.saturating_add(request.for_ms)),
        reason: request.reason.as_str().into(),
        partly: request.partly,
        write_loss: request.write_loss,
        until_undrain: request.until_undrain,
        ignored_proxies: request.ignored_proxies.clone(),
        copies,
    };
    (plan, new)
}

impl DrainCheck<'_> {
    fn is_away(&self, host: IpAddr) -> bool {
        let is_drained = self.state.is_drained(host) && !defects::is_on(Mutation::LastCopyDrained);
        self.request.hosts.contains(&host) || is_drained
    }

    /// Whether a member is on a host that is being drained or already drained.
    fn takes_away(&self, group: &Group, member: Address) -> bool {
        group.is_on_host(member, |host| self.is_away(host))
    }

    fn note(&mut self, kind: DrainBlockerKind, what: impl ToString, why: impl ToString) {
        self.found.entry(kind).or_default().push((what.to_string(), why.to_string()));
    }

    /// Returns the other IP addresses of the instances at `host`. It may be chance under which of them an instance is a member.
    fn other_addresses(&self, host: IpAddr) -> BTreeSet<IpAddr> {
        let groups = self.state.groups_on(host).into_iter().filter_map(|id| self.state.group(id));
        let aliases = groups.flat_map(|group| &group.other_addresses);
        let pairs = aliases.flat_map(|(alias, member)| [(alias.ip, member.ip), (member.ip, alias.ip)]);
        pairs.filter(|(one, _)| *one == host).map(|(_, other)| other).collect()
    }

    /// Whether a host has a member that the drain would not cover.
    fn leaves_instances_on(&self, host: IpAddr) -> bool {
        let mut groups = self.state.groups_on(host).into_iter().filter_map(|id| self.state.group(id));
        groups.any(|group| group.members.keys().any(|member| member.ip == host && !self.takes_away(group, *member)))
    }

    /// Runs the checks that concern the whole cluster instead of one group.
    fn cluster(&mut self, seen: &dyn FleetObservations) {
        if !seen.has_majority() {
            let why = "the nodes have no leader, because too few of them are reachable. See: cfgserver status";
            self.note(DrainBlockerKind::PlannedWork, "", why);
        }
        let subscribers = seen.subscribers();
        for host in &self.request.hosts {
            let nodes = majority::nodes_on(self.state, seen, *host);
            for (node, proxies) in subscribers.iter().filter(|(node, _)| nodes.contains(node)) {
                let needs = Subscriber::describe_all(proxies, *node, NodeAbsence::Reboot);
                self.plan.warnings.extend(needs);
            }
            if let Some(why) = majority::blocker(self.state, seen, *host, |other| self.is_away(other)) {
                self.note(DrainBlockerKind::Majority, host, why);
            }
            let mut spares = self.state.redis_clusters().flat_map(|cluster| cluster.spares());
            let has_shards =
                self.state.redis_clusters_on(*host).next().is_some() || spares.any(|spare| spare.ip == *host);
            if self.state.groups_on(*host).is_empty() && nodes.is_empty() && !has_shards {
                self.note(DrainBlockerKind::UnknownHost, host, "no instance and no node runs there");
            }
            for other in self.other_addresses(*host) {
                if self.leaves_instances_on(other) {
                    self.note(DrainBlockerKind::SecondAddress, host, format!("is a second address of {other}"));
                }
            }
        }
    }

    fn redis_clusters(&mut self, seen: &dyn FleetObservations) {
        let (state, hosts, times) = (self.state, &self.request.hosts, self.times);
        for cluster in state.redis_clusters_on_any(hosts) {
            let Some(picture) = seen.redis_cluster(&cluster.name) else {
                self.note(DrainBlockerKind::NoReplica, &cluster.name, "its state is not known yet");
                continue;
            };
            let check = ShardCheck {
                input: ClusterInput { state, cluster, snapshot: &picture, times },
                hosts,
                settings: self.settings,
                plan: &mut self.plan,
                found: Vec::new(),
            };
            for (kind, what, why) in check.run() {
                self.note(kind, what, why);
            }
        }
    }

    fn group(&mut self, group: &Group, seen: &BTreeMap<Address, Sighting>, foreign: Option<Address>) {
        let look = GroupView::new(self.state, group, seen, self.times, self.now);
        let successors = look.successors();
        let primary = group.primary;
        let up = |address: &Address| seen.get(address).is_some_and(|sighting| sighting.verdict == Verdict::Up);
        let members = group.members.keys().copied();
        let away: BTreeSet<Address> = members.filter(|member| self.takes_away(group, *member)).collect();
        let stays = |address: &Address| !away.contains(address);
        let mut copies: BTreeSet<Address> = look.healthy_replicas().into_iter().filter(stays).collect();
        let moves = away.contains(&primary);
        if !moves && up(&primary) {
            copies.insert(primary);
        }
        let here =
            group.members.keys().filter(|address| group.is_on_host(**address, |ip| self.request.hosts.contains(&ip)));
        let here: Vec<Address> = here.copied().collect();
        self.plan.instances += here.len() as u64;
        self.plan.primaries += u64::from(here.contains(&primary));
        self.plan.one_copy += u64::from(copies.len() == 1);
        // `next` is the group's primary while the host is away.
        let next = if moves { successors.best_of(stays) } else { Some(primary) };
        if copies.is_empty() || next.is_none() {
            let elsewhere = successors.ineligible.iter().filter(|(address, _)| stays(address));
            let against: Vec<String> = elsewhere.map(|(address, why)| format!("{address} {why}")).collect();
            let why = match against.as_slice() {
                _ if !moves => "its primary is not known to be up".to_owned(),
                [] => "has no replica elsewhere".to_owned(),
                against => against.join("; "),
            };
            self.note(DrainBlockerKind::NoReplica, &group.name, why);
        } else if moves {
            self.plan.moves += 1;
            if let Some(why) = group_wait_reason(group, foreign, self.times.wall) {
                self.note(DrainBlockerKind::LeftAlone, &group.name, why);
            }
            let info = seen.get(&primary).and_then(|sighting| sighting.last_info.as_ref());
            if let Some(info) = info.filter(|info| !info.release.supports_write_pause()) {
                let why = format!("{primary} runs {}, which cannot pause writes", info.release);
                self.note(DrainBlockerKind::OldRedis, &group.name, why);
            }
        }
        let next = next.filter(|next| copies.contains(next)).or_else(|| copies.first().copied());
        let mut needs_backlog = false;
        for address in here {
            if !up(&address) {
                needs_backlog = true;
            } else if let Some(why) = self.unavoidable_resync(group, address) {
                self.plan.full_resyncs.push((address.to_string(), format!("{why} ({})", group.name)));
            } else {
                needs_backlog = true;
                self.restart(group, address, seen);
            }
            if up(&address)
                && let Some(info) = &seen[&address].last_info
            {
                self.plan.data_bytes += info.memory.used;
            }
        }
        if let Some(next) = next {
            self.next_primary(group, (next, copies.len() as u64), seen);
            let too_short = self.backlog(group, (next, copies.len() as u64), seen);
            if needs_backlog && let Some(why) = too_short {
                self.note(DrainBlockerKind::FullCopies, &group.name, why);
            }
        }
        self.copies.insert(group.id, copies);
    }

    /// Checks that the nodes may send what a switchover needs.
    fn permissions(&mut self, group: &Group, seen: &dyn FleetObservations) {
        if !self.takes_away(group, group.primary) {
            return;
        }
        let refused = seen.refused(group);
        let blocker = if self.request.write_loss {
            RequiredCommand::promotion_blocker(group, &refused)
        } else {
            RequiredCommand::switchover_blocker(group, &refused)
        };
        if let Some(why) = blocker {
            self.note(DrainBlockerKind::LeftAlone, &group.name, why);
        }
    }

    /// Warns of the instances on the hosts that could not replicate afterwards.
    fn rejoining(&mut self, group: &Group, seen: &dyn FleetObservations) {
        let setups = seen.setups(group);
        for address in group.members.keys() {
            let is_here = group.is_on_host(*address, |ip| self.request.hosts.contains(&ip));
            if is_here && let Some(fault) = SetupFault::of_login(group, *address, &setups) {
                let (name, fault) = (&group.name, fault.describe(&group.name));
                self.plan.warnings.push(format!("{address} would not rejoin {name}. It {fault}"));
            }
        }
    }

    /// Checks that every proxy would follow the group's primary, and that read pools keep a replica.
    fn routing(&mut self, group: &Group, seen: &dyn FleetObservations) {
        let request = self.request;
        let is_awaited = |proxy: &String| !request.ignored_proxies.contains(proxy);
        if self.takes_away(group, group.primary) {
            let pinned = seen.pinned_proxies(group.primary).into_iter();
            for (proxy, server) in pinned.filter(|(proxy, _)| is_awaited(proxy)) {
                let why = format!("its server {server} does not track a group and would keep using {}", group.primary);
                self.note(DrainBlockerKind::UntrackedServer, proxy, why);
            }
        }
        // The remaining copies include the primary, so a single copy means that no replica is left.
        if self.copies.get(&group.id).is_some_and(|copies| copies.len() == 1) {
            let mut readers = group.replicas().flat_map(|(replica, _)| seen.readers(*replica));
            if let Some((proxy, _)) = readers.find(|(proxy, has_fallback)| !has_fallback && is_awaited(proxy)) {
                let why = format!("proxy {proxy} reads from its replicas, and none would be left");
                self.note(DrainBlockerKind::NoReadReplica, &group.name, why);
            }
        }
    }

    /// Checks that the next primary will accept writes while the host is away.
    fn next_primary(&mut self, group: &Group, (next, copies): (Address, u64), seen: &BTreeMap<Address, Sighting>) {
        let Some(settings) = self.settings.get(&next) else {
            return self.unread_settings(group, (next, copies), seen);
        };
        let others = InstanceSettings::of_other_successors(group, next, self.settings);
        for (kind, why) in settings.promotion_blockers(
            settings.fixed_minimum(group),
            self.settings.get(&group.primary),
            &others,
            copies,
        ) {
            self.note(kind, &group.name, format!("{next} {why}"));
        }
        let info = |address: &Address| seen.get(address)?.last_info.as_deref();
        let found = info(&next).and_then(|its| promotion_risk(its, info(&group.primary)));
        if let Some(why) = found.filter(|found| *found == PromotionRisk::SnapshotFailed && settings.saves) {
            self.note(DrainBlockerKind::FailedSnapshot, &group.name, format!("{next} {why}"));
        }
    }

    /// Adds the backlog of the next primary to the plan. Returns why it would not cover the time that the host is away.
    fn backlog(
        &mut self,
        group: &Group,
        (next, copies): (Address, u64),
        seen: &BTreeMap<Address, Sighting>,
    ) -> Option<String> {
        let lasts_ms = self.backlog_ms(group, self.settings.get(&next)?, copies, seen)?;
        self.plan.backlog_ms = Some(self.plan.backlog_ms.map_or(lasts_ms, |least| least.min(lasts_ms)));
        (lasts_ms < REBOOT_MS).then(|| format!("the backlog of {next} covers only {}", format_duration(lasts_ms)))
    }

    /// Checks a next primary whose settings cannot be read. INFO shows whether
    /// `min-replicas-to-write` is set, but not its value.
    fn unread_settings(&mut self, group: &Group, (next, copies): (Address, u64), seen: &BTreeMap<Address, Sighting>) {
        let info = seen.get(&next).map(Sighting::info_text).unwrap_or_default();
        let Some(good) = info_field(&info, "min_slaves_good_slaves").filter(|_| !group.manages_minimum()) else {
            return;
        };
        // A primary that stays and keeps at least its current number of good replicas still accepts writes.
        let is_kept = next == group.primary && good.parse::<u64>().is_ok_and(|good| good < copies);
        if !is_kept {
            let why = format!("cannot read min-replicas-to-write of {next}");
            self.note(DrainBlockerKind::UnreadSettings, &group.name, why);
        }
    }

    /// Estimates how long the backlog lasts at the group's write rate; `None` if that is unknown.
    fn backlog_ms(
        &self,
        group: &Group,
        settings: &InstanceSettings,
        copies: u64,
        seen: &BTreeMap<Address, Sighting>,
    ) -> Option<DurationMs> {
        // Redis frees the backlog after `repl-backlog-ttl` if no replica is left.
        let freed_ms = match settings.backlog_ttl_s {
            0 => None,
            seconds => (copies == 1).then_some(seconds.saturating_mul(1_000)),
        };
        let sighting = seen.get(&group.primary)?;
        let (before, at) = (sighting.last_info.as_ref()?.primary_offset, sighting.last_info_at?);
        let (offset, read_at) = self.settings.get(&group.primary)?.offset?;
        let ms = read_at.since(at);
        let written = offset.checked_sub(before).filter(|written| *written > 0 && ms >= RATE_MS_MIN);
        let full_ms = written.map(|written| settings.backlog_bytes.saturating_mul(ms) / written);
        full_ms.into_iter().chain(freed_ms).min()
    }

    /// Returns why an instance needs a full resync after every restart. That is the price of how it is meant to run, so it blocks nothing.
    fn unavoidable_resync(&self, group: &Group, address: Address) -> Option<&'static str> {
        let settings = self.settings.get(&address)?;
        if settings.appends {
            Some("uses an append-only file, which does not preserve the replication offset")
        } else if !settings.saves {
            Some("saves no snapshots, which would preserve the replication offset")
        } else if !group.config.rewrites_config && !group.is_supervised {
            Some("restarts in the role that its file gives it, because config-rewrite is off")
        } else {
            None
        }
    }

    /// Adds a blocker if an instance with snapshots may still need a full resync after a restart.
    fn restart(&mut self, group: &Group, address: Address, seen: &BTreeMap<Address, Sighting>) {
        let lacks_file = |sighting: &Sighting| info_field(&sighting.info_text(), "config_file") == Some("");
        let why = if !self.settings.contains_key(&address) {
            "its settings cannot be read"
        } else if !group.is_supervised && seen.get(&address).is_some_and(lacks_file) {
            "has no configuration file, so it forgets its primary on restart"
        } else {
            return;
        };
        self.note(DrainBlockerKind::FullCopies, address, format!("{why} ({})", group.name));
    }
}
