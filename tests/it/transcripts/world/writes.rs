//! What the cluster of a transcript makes of writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_leader::messages::{Write, WriteError, WriteReply};
use cfgserver_leader::planned_work::{FleetObservations, PlannedRequest, check_drain};
use cfgserver_model::{Address, ClockReading, GroupId, Instant, Sighting};
use cfgserver_state::CommandOutcome;
use cfgserver_state::keepers::KeeperRequest;

use super::TranscriptNode;

struct NothingSeen;

impl FleetObservations for NothingSeen {
    fn sightings(&self, _: GroupId) -> BTreeMap<Address, Sighting> {
        BTreeMap::new()
    }
}

impl TranscriptNode {
    pub(super) fn write(&mut self, write: Write) -> Result<WriteReply, WriteError> {
        if let Some(error) = self.next_write.take() {
            return Err(error);
        }
        match write {
            Write::Command(command) => {
                let by = Some(Arc::new(self.session.author()));
                let outcome = self.apply_by(command, by);
                let revision = self.state.revision();
                Ok(WriteReply::Outcome { outcome, revision })
            }
            Write::RemoveSeen { .. } => self.write(write.into_wire_form().0),
            Write::Failover { name } | Write::FailoverWith { name, .. }
                if self.state.group_named(name.as_str()).is_none() =>
            {
                Err(WriteError::NoSuchGroup)
            }
            Write::FailoverWith { old_data: true, to, .. } => {
                Err(WriteError::Refused(format!("asked for {to:?}, also with old data")))
            }
            Write::FailoverWith {
                coordinated,
                to: Some(to),
                ..
            } => Err(WriteError::Refused(format!(
                "asked for {to}, coordinated: {coordinated}"
            ))),
            Write::Failover { .. } | Write::FailoverWith { .. } => Err(WriteError::NoGoodReplica(Vec::new())),
            Write::Reset { .. } => Ok(WriteReply::Outcome {
                outcome: CommandOutcome::Count(0),
                revision: self.state.revision(),
            }),
            Write::Monitor(wanted) => self.monitor_named(wanted),
            Write::Admin(_) => Ok(WriteReply::Accepted),
            Write::Explain { name } => Ok(WriteReply::Told(vec![format!("the leader explains {name}")])),
            Write::Fleet(request) => self.fleet(&request),
            Write::RedisSettings(query) => Ok(WriteReply::Told(vec![format!("the leader answers {query:?}")])),
            Write::Proxies(request) => Ok(self.ask_registry(*request)),
            Write::Keeper(request) => Ok(match *request {
                KeeperRequest::Report(_) => WriteReply::Accepted,
                KeeperRequest::List => WriteReply::Told(vec!["[]".to_owned()]),
            }),
            Write::Planned(request) => self.plan_work(&request),
        }
    }

    /// The leader sees no instances here.
    fn plan_work(&mut self, request: &PlannedRequest) -> Result<WriteReply, WriteError> {
        if let PlannedRequest::Members(request) = request {
            return Err(WriteError::RefusedWithCode(format!("CANNOTJOIN {request:?}")));
        }
        let PlannedRequest::Drain(request) = request else {
            return Err(WriteError::NoLeader);
        };
        let (times, now) = (ClockReading::default(), Instant(1));
        let (plan, _) = check_drain(&self.state, request, &NothingSeen, &BTreeMap::new(), times, now);
        match request.check {
            true => Ok(WriteReply::Told(vec![serde_json::to_string(&plan).unwrap()])),
            false => Err(WriteError::RefusedWithCode(format!(
                "CANNOTDRAIN {}",
                plan.refusal_line()
            ))),
        }
    }
}
