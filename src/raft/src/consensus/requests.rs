//! The routing table for leader-only requests, one row each. A new [`Write`] variant does not
//! compile without its row.
//!
//! Deadlines, retries and forwarding are in `write`, and the handlers are behind `LeaderApi`.

use std::time::Duration;

use LinkPurpose::{Admin, Forward};
use LowDiskPolicy::{Allowed, Refused};
use RequestTimeoutClass::{Long, Normal};
use cfgserver_model::{GroupName, RequestedBy, Revision, settings};
use cfgserver_protocol::{AdminRequest, FailoverOptions, JoinedAction, PlannedRequest, Write};
use cfgserver_state::{BASE_LEVEL, CREDENTIALS_LEVEL, Command, MERGES_LEVEL, UNTIL_UNDRAIN_LEVEL};

use super::leader_api::{LeaderApi, WriteFuture};
use crate::peers::LinkPurpose;

/// How a request is forwarded to the leader, and which handler executes it there.
pub(super) struct RequestRow<'a> {
    pub(super) timeout: RequestTimeoutClass,
    pub(super) connection: LinkPurpose,
    pub(super) on_low_disk: LowDiskPolicy,
    pub(super) handler: Handler<'a>,
}

/// How long a client waits for the leader's reply.
#[derive(Clone, Copy)]
pub(super) enum RequestTimeoutClass {
    /// The configured write timeout.
    Normal,
    /// For requests that wait for a new node to catch up, or query thousands of instances.
    Long,
}

impl RequestTimeoutClass {
    /// Returns the timeout, given the configured write timeout.
    pub(super) fn duration(self, usual: Duration) -> Duration {
        match self {
            Normal => usual,
            Long => Duration::from_secs(90),
        }
    }
}

/// How a request is treated while the leader is low on disk space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LowDiskPolicy {
    /// Rejected, because it grows the log and the client can retry later.
    Refused,
    Allowed,
}

impl LowDiskPolicy {
    fn refused_if(changes: bool) -> Self {
        if changes { Refused } else { Allowed }
    }
}

/// The code path that executes a request on the leader.
pub(super) enum Handler<'a> {
    Command(&'a Command),
    /// Removes the group through the log, unless it was created after revision `seen`.
    RemoveSeen {
        name: &'a GroupName,
        seen: Revision,
    },
    Admin(&'a AdminRequest),
    Service(ServiceCall<'a>),
}

type ServiceCall<'a> = Box<dyn FnOnce(&dyn LeaderApi, RequestedBy) -> WriteFuture + Send + 'a>;

fn service<'a>(call: impl FnOnce(&dyn LeaderApi, RequestedBy) -> WriteFuture + Send + 'a) -> Handler<'a> {
    Handler::Service(Box::new(call))
}

impl<'a> RequestRow<'a> {
    pub(super) fn of(write: &'a Write) -> Self {
        let row = |timeout, connection, on_low_disk, handler| Self { timeout, connection, on_low_disk, handler };
        match write {
            Write::Command(command) => row(Normal, Forward, Refused, Handler::Command(command)),
            Write::RemoveSeen { name, seen } => {
                let handler = Handler::RemoveSeen { name, seen: *seen };
                row(Normal, Forward, Refused, handler)
            }
            Write::Failover { name } => {
                let handler = service(|leader, by| leader.failover(name.clone(), FailoverOptions::default(), by));
                row(Normal, Forward, Allowed, handler)
            }
            Write::FailoverWith { name, coordinated, to, old_data } => {
                let options = FailoverOptions {
                    coordinated: *coordinated,
                    to: *to,
                    allow_old_data: *old_data,
                    ..FailoverOptions::default()
                };
                let handler = service(move |leader, by| leader.failover(name.clone(), options, by));
                row(Normal, Forward, Allowed, handler)
            }
            Write::Reset { pattern } => {
                let handler = service(|leader, by| leader.reset(pattern.clone(), by));
                row(Normal, Forward, Refused, handler)
            }
            Write::Monitor(wanted) => {
                let handler = service(|leader, by| leader.monitor(wanted.clone(), by));
                row(Normal, Forward, Refused, handler)
            }
            Write::Explain { name } => {
                let handler = service(|leader, _| leader.explain(name.clone()));
                row(Normal, Forward, Allowed, handler)
            }
            Write::Start { name, report } => {
                let handler = service(|leader, by| leader.start_instance(name.clone(), report.as_ref().clone(), by));
                row(Normal, Forward, Allowed, handler)
            }
            Write::Password(request) => {
                let handler = service(|leader, by| leader.passwords(request.as_ref().clone(), by));
                row(Long, Admin, LowDiskPolicy::refused_if(!request.dry_run), handler)
            }
            Write::RunReport { name, report } => {
                let handler = service(|leader, _| leader.run_report(name, report));
                row(Normal, Forward, Allowed, handler)
            }
            Write::Proxies(request) => {
                let handler = service(|leader, _| leader.proxies(request.as_ref().clone()));
                row(Normal, Forward, Allowed, handler)
            }
            Write::Keeper(request) => {
                let handler = service(|leader, _| leader.keepers(request.as_ref().clone()));
                row(Normal, Forward, Allowed, handler)
            }
            Write::Fleet(request) => {
                let handler = service(|leader, by| leader.fleet(request.as_ref().clone(), by));
                row(Long, Admin, LowDiskPolicy::refused_if(request.apply), handler)
            }
            Write::Planned(request) => {
                let changes = match request.as_ref() {
                    PlannedRequest::Balance(balance) => !balance.check,
                    PlannedRequest::RegionSwitch(switch) => !switch.check,
                    PlannedRequest::RegionTakeover(takeover) => !takeover.check,
                    // The dry run of a drain answers whether a host can be rebooted, so it is refused with the drain.
                    PlannedRequest::Drain(_) | PlannedRequest::Members(_) => true,
                    PlannedRequest::RedisCluster(request) => !request.check,
                    PlannedRequest::Joined(request) => request.action != JoinedAction::Show,
                    PlannedRequest::CheckMembers(_) | PlannedRequest::Missing(_) | PlannedRequest::Status => false,
                };
                let handler = service(|leader, by| leader.planned(request.as_ref().clone(), by));
                row(Long, Admin, LowDiskPolicy::refused_if(changes), handler)
            }
            Write::RedisSettings(query) => {
                let handler = service(|leader, _| leader.redis_settings(query.clone()));
                row(Long, Admin, Allowed, handler)
            }
            Write::Admin(request) => {
                let limit = match request {
                    AdminRequest::AddNode { .. } | AdminRequest::RemoveNode { .. } => Long,
                    AdminRequest::MoveNode { .. } | AdminRequest::TransferLeader { .. } => Normal,
                };
                row(limit, Admin, Allowed, Handler::Admin(request))
            }
        }
    }
}

/// The feature level from which a leader checks groups and replicas without adding them.
const ADMISSION_LEVEL: u32 = 12;

/// Returns the feature level that the leader must support. An older one cannot decode the request, and the client would get
/// "outcome unknown".
pub(super) fn leader_level(write: &Write) -> u32 {
    match write {
        Write::Command(command) => command.level(),
        Write::Monitor(wanted) => wanted.settings.iter().map(settings::level).fold(BASE_LEVEL, u32::max),
        Write::Password(_) | Write::RunReport { .. } => CREDENTIALS_LEVEL,
        Write::Fleet(request) if request.admission => ADMISSION_LEVEL,
        Write::Planned(request) if matches!(**request, PlannedRequest::CheckMembers(_)) => ADMISSION_LEVEL,
        Write::Fleet(request) if request.drop_foreign_keys || request.max_pause_ms.is_some() => MERGES_LEVEL,
        Write::Fleet(request) if !request.fleet.users.is_empty() => CREDENTIALS_LEVEL,
        Write::Fleet(request) => request.fleet.settings().map(settings::level).fold(BASE_LEVEL, u32::max),
        _ => proposal_level(write),
    }
}

/// Returns the feature level of the command that a request will lead to, where the request alone shows it. A dry run is
/// refused like the real request if a node lacks that level.
pub(super) fn proposal_level(write: &Write) -> u32 {
    match write {
        Write::Planned(request) => match request.as_ref() {
            PlannedRequest::Drain(drain) if drain.until_undrain => UNTIL_UNDRAIN_LEVEL,
            _ => BASE_LEVEL,
        },
        _ => BASE_LEVEL,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::Setting;
    use cfgserver_protocol::{DrainRequest, Fleet, FleetGroup, FleetRequest};

    use super::*;

    fn level_of(fleet: Fleet) -> u32 {
        leader_level(&Write::Fleet(Box::new(FleetRequest { fleet, ..FleetRequest::default() })))
    }

    #[test]
    fn only_a_drain_until_undrain_needs_a_newer_leader() {
        for (until_undrain, level) in [(false, BASE_LEVEL), (true, UNTIL_UNDRAIN_LEVEL)] {
            let request = PlannedRequest::Drain(DrainRequest { until_undrain, ..DrainRequest::default() });
            assert_eq!(leader_level(&Write::Planned(Box::new(request))), level);
        }
    }

    #[test]
    fn a_fleet_file_needs_a_leader_that_knows_its_settings() {
        let setting = Setting::PartitionPause(false);
        let wanted = settings::level(&setting);
        assert!(level_of(Fleet::default()) < wanted);

        let defaults = Fleet { defaults: vec![setting.clone()].into(), ..Fleet::default() };
        assert_eq!(level_of(defaults), wanted);
        let group = FleetGroup::new([], vec![setting].into());
        let own = Fleet { groups: [(GroupName::new("orders").unwrap(), group)].into(), ..Fleet::default() };
        assert_eq!(level_of(own), wanted);
    }
}
