//! The requests that only the leader can carry out, one row each. A new kind of [`Write`] does not compile without its row.
//!
//! What does not live here: deadlines, retries and forwarding (`write`), and what a request does (`LeaderApi`).

use std::time::Duration;

use Limit::{Long, Usual};
use NoRoom::{Done, Refused};
use Purpose::{Admin, Forward};
use cfgserver_failover::planner::FailoverOptions;
use cfgserver_leader::messages::{AdminRequest, Write};
use cfgserver_leader::planned_work::PlannedRequest;
use cfgserver_model::{By, GroupName, Revision, settings};
use cfgserver_relay::JoinedAction;
use cfgserver_state::Command;

use super::leader_api::{LeaderApi, Working};
use crate::peers::Purpose;

/// How a request reaches the leader, and what carries it out there.
pub(super) struct RequestRow<'a> {
    /// The level that the leader must have. An older one cannot read the request, and the client would get "outcome unknown".
    pub(super) level: u32,
    pub(super) limit: Limit,
    pub(super) connection: Purpose,
    pub(super) no_room: NoRoom,
    pub(super) handler: Handler<'a>,
}

/// How long a client waits for the reply.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    /// As long as a write may take.
    Usual,
    /// A new node must catch up, or thousands of instances are asked.
    Long,
}

impl Limit {
    pub(super) fn or_usual(self, usual: Duration) -> Duration {
        match self {
            Usual => usual,
            Long => Duration::from_secs(90),
        }
    }
}

/// What happens to a request while the disk of the leader is short of room.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NoRoom {
    /// It makes the log longer, and the client can repeat it later.
    Refused,
    Done,
}

impl NoRoom {
    fn refused_if(changes: bool) -> Self {
        if changes { Refused } else { Done }
    }
}

pub(super) enum Handler<'a> {
    Command(&'a Command),
    /// The log, unless the group was monitored after `seen`.
    RemoveSeen {
        name: &'a GroupName,
        seen: Revision,
    },
    Admin(&'a AdminRequest),
    Service(ServiceCall<'a>),
}

type ServiceCall<'a> = Box<dyn FnOnce(&dyn LeaderApi, By) -> Working + Send + 'a>;

fn service<'a>(call: impl FnOnce(&dyn LeaderApi, By) -> Working + Send + 'a) -> Handler<'a> {
    Handler::Service(Box::new(call))
}

impl<'a> RequestRow<'a> {
    pub(super) fn of(write: &'a Write) -> Self {
        let row = |level, limit, connection, no_room, handler| Self {
            level,
            limit,
            connection,
            no_room,
            handler,
        };
        match write {
            Write::Command(command) => row(command.level(), Usual, Forward, Refused, Handler::Command(command)),
            Write::RemoveSeen { name, seen } => {
                let handler = Handler::RemoveSeen { name, seen: *seen };
                row(1, Usual, Forward, Refused, handler)
            }
            Write::Failover { name } => {
                let handler = service(|leader, by| leader.failover(name.clone(), FailoverOptions::default(), by));
                row(1, Usual, Forward, Done, handler)
            }
            Write::FailoverWith {
                name,
                coordinated,
                to,
                old_data,
            } => {
                let options = FailoverOptions {
                    coordinated: *coordinated,
                    to: *to,
                    twin: None,
                    old_data: *old_data,
                };
                let handler = service(move |leader, by| leader.failover(name.clone(), options, by));
                row(1, Usual, Forward, Done, handler)
            }
            Write::Reset { pattern } => {
                let handler = service(|leader, by| leader.reset(pattern.clone(), by));
                row(1, Usual, Forward, Refused, handler)
            }
            Write::Monitor(wanted) => {
                let level = wanted.settings.iter().map(settings::level).max().unwrap_or(1);
                let handler = service(|leader, by| leader.monitor(wanted.clone(), by));
                row(level, Usual, Forward, Refused, handler)
            }
            Write::Explain { name } => {
                let handler = service(|leader, _| leader.explain(name.clone()));
                row(1, Usual, Forward, Done, handler)
            }
            Write::Proxies(request) => {
                let handler = service(|leader, _| leader.proxies(request.as_ref().clone()));
                row(request.level(), Usual, Forward, Done, handler)
            }
            Write::Keeper(request) => {
                let handler = service(|leader, _| leader.keepers(request.as_ref().clone()));
                row(4, Usual, Forward, Done, handler)
            }
            Write::Fleet(request) => {
                let handler = service(|leader, by| leader.fleet(request.as_ref().clone(), by));
                row(3, Long, Admin, NoRoom::refused_if(request.apply), handler)
            }
            Write::Planned(request) => {
                let (level, changes) = match request.as_ref() {
                    PlannedRequest::Balance(balance) => (4, !balance.check),
                    PlannedRequest::RegionSwitch(switch) => (4, !switch.check),
                    PlannedRequest::RegionTakeover(takeover) => (4, !takeover.check),
                    PlannedRequest::Drain(drain) => (3, !drain.check),
                    PlannedRequest::Members(_) => (3, true),
                    PlannedRequest::RedisCluster(request) => (5, !request.check),
                    PlannedRequest::Joined(request) => (5, request.action != JoinedAction::Show),
                    PlannedRequest::Missing(_) => (5, false),
                    PlannedRequest::Status => (3, false),
                };
                let handler = service(|leader, by| leader.planned(request.as_ref().clone(), by));
                row(level, Long, Admin, NoRoom::refused_if(changes), handler)
            }
            Write::RedisSettings(query) => {
                let handler = service(|leader, _| leader.redis_settings(query.clone()));
                row(3, Long, Admin, Done, handler)
            }
            Write::Admin(request) => {
                let (level, limit) = match request {
                    AdminRequest::AddNode { .. } | AdminRequest::RemoveNode { .. } => (1, Long),
                    AdminRequest::MoveNode { .. } => (3, Usual),
                    AdminRequest::TransferLeader { .. } => (1, Usual),
                };
                row(level, limit, Admin, Done, Handler::Admin(request))
            }
        }
    }
}
