//! The task that probes one instance by executing the decisions of [`InstanceProbe`].

use std::pin::pin;
use std::sync::Arc;

use cfgserver_failover::probing::{
    ConnectionSlot, GroupContext, InstanceProbe, ProbeAction, ProbeEvent, ProbeLogEntry, ProbePhase, ProbeRequest,
};
use cfgserver_io::watch;
use cfgserver_model::{Address, DurationMs, Instant, Sighting, Timestamp};
use cfgserver_redis::InstanceTarget;
use cfgserver_state::foreign_sentinels::SentinelHello;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::certificate::CertificateWatch;
use super::connection::{Connection, ProbeConnectionEvent, failure};
use super::standby::Standby;
use super::{ProbeState, lock};

/// The probe state machine of one instance, with its two connections.
pub(super) struct InstanceProbeTask {
    shared: Arc<ProbeState>,
    context: Arc<watch::Sender<GroupContext>>,
    probe: InstanceProbe,
    connections: [Connection; 2],
    certificate: CertificateWatch,
    standby: Standby,
    /// Whether the instance is a primary with TLS. Reading that from the group would cost every turn a cache miss.
    wants_standby: bool,
}

fn wants_standby(context: &GroupContext, address: Address) -> bool {
    context.group.config.tls && address == context.group.primary
}

impl InstanceProbeTask {
    /// Probes the instance from `start_at` until `stop` is cancelled, which is then checked whenever
    /// the context changes.
    pub(super) async fn run(
        shared: Arc<ProbeState>,
        context: Arc<watch::Sender<GroupContext>>,
        address: Address,
        start_at: Instant,
        stop: CancellationToken,
    ) {
        let clock = shared.clock;
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = clock.sleep_until(start_at) => {}
        }
        // Reuse this future and the sleep across iterations: most turns change neither.
        let mut next = pin!(next_context(context.subscribe()));
        let mut instance = Self::new(shared, context, address);
        let mut sleeps_until = instance.turn(ProbeEvent::Time);
        let mut sleep = pin!(clock.sleep_until(sleeps_until));
        loop {
            let [a, b] = &mut instance.connections;
            let wake = tokio::select! {
                biased;
                // Poll replies before the timer, so that a reply that has already arrived is not judged as silence.
                news = a.next_event() => instance.take(ConnectionSlot::A, news),
                news = b.next_event() => instance.take(ConnectionSlot::B, news),
                end = instance.certificate.next_result() => {
                    instance.record_certificate(end);
                    sleeps_until
                }
                () = instance.standby.ended() => sleeps_until,
                contexts = &mut next => {
                    if stop.is_cancelled() {
                        break;
                    }
                    next.set(next_context(contexts));
                    let context = instance.context.borrow().clone();
                    instance.wants_standby = wants_standby(&context, address);
                    instance.turn(ProbeEvent::Context(context))
                }
                () = &mut sleep => {
                    // Force a new sleep even for the same deadline: this one has completed.
                    sleeps_until = Instant::default();
                    instance.turn(ProbeEvent::Time)
                }
            };
            if wake != sleeps_until {
                sleeps_until = wake;
                sleep.set(clock.sleep_until(wake));
            }
        }
        let group = instance.probe.context().group.id;
        instance.shared.board.drop_sighting(group, address);
    }

    fn new(shared: Arc<ProbeState>, context: Arc<watch::Sender<GroupContext>>, address: Address) -> Self {
        let known = context.borrow().clone();
        let wants_standby = wants_standby(&known, address);
        let phase = ProbePhase::of(known.group.id, address);
        let probe = shared.turn(address, &mut Vec::new(), |turn| InstanceProbe::new(address, phase, known, turn));
        Self {
            shared,
            context,
            probe,
            connections: Default::default(),
            certificate: CertificateWatch::default(),
            standby: Standby::default(),
            wants_standby,
        }
    }

    fn take(&mut self, slot: ConnectionSlot, news: ProbeConnectionEvent) -> Instant {
        match news {
            ProbeConnectionEvent::Connected => {
                self.record_certificate(self.connections[slot as usize].certificate_end());
                self.turn(ProbeEvent::Connected(slot))
            }
            ProbeConnectionEvent::Answered(request, answer) => self.turn(ProbeEvent::Answered(slot, request, &answer)),
            ProbeConnectionEvent::Ended(error) => self.turn(ProbeEvent::Ended(slot, failure(error))),
        }
    }

    fn record_certificate(&mut self, end: Option<Timestamp>) {
        let (shared, config) = (&self.shared, &self.probe.context().group.config);
        let target = InstanceTarget::new(self.probe.address(), config).with_tls(&shared.tls);
        self.certificate.record(end, target, shared.handshakes.clone(), shared.clock.wall());
    }

    /// Advances the probe by one step and executes its actions. Returns when the next step is due.
    fn turn(&mut self, happening: ProbeEvent<'_>) -> Instant {
        // All probes run on one thread and share the action list, so that a PING allocates nothing.
        let mut actions = std::mem::take(&mut *lock(&self.shared.actions));
        let address = self.probe.address();
        let mut wake = self.shared.turn(address, &mut actions, |turn| self.probe.handle(happening, turn));
        let mut results = Vec::new();
        for action in actions.drain(..) {
            results.extend(self.carry_out(action));
        }
        *lock(&self.shared.actions) = actions;
        self.keep_standby();
        for result in results {
            wake = self.turn(result);
        }
        wake
    }

    /// Keeps the standby connection to a primary with TLS, and to a former one until that answers.
    fn keep_standby(&mut self) {
        if self.wants_standby == self.standby.is_open() || self.probe.detector().unanswered_since().is_some() {
            return;
        }
        if self.wants_standby {
            let shared = &self.shared;
            let target =
                InstanceTarget::new(self.probe.address(), &self.probe.context().group.config).with_tls(&shared.tls);
            self.standby.open(target, lock(&shared.link_name).1.clone(), shared.handshakes.clone());
        } else {
            self.standby = Standby::default();
        }
    }

    /// Executes an action. Returns its result, if the probe needs one and it is known at once.
    fn carry_out(&mut self, action: ProbeAction) -> Option<ProbeEvent<'static>> {
        let (shared, address) = (&self.shared, self.probe.address());
        let group = &self.probe.context().group;
        let target = || InstanceTarget::new(address, &group.config).with_tls(&shared.tls);
        let connections = &mut self.connections;
        match action {
            ProbeAction::Connect { slot, timeout_ms: limit_ms } => {
                connections[slot as usize].connect(target(), limit_ms, shared.handshakes.clone())
            }
            ProbeAction::Close(slot) => connections[slot as usize] = Connection::None,
            ProbeAction::Send(slot, request) => {
                if request == ProbeRequest::CloseClients {
                    self.standby.post();
                }
                let name = (request == ProbeRequest::Name).then(|| lock(&shared.link_name).1.clone());
                connections[slot as usize].send(request, name.as_deref().unwrap_or_default());
            }
            ProbeAction::CheckAcknowledged(slot) => {
                let age_ms = DurationMs::try_from(connections[slot as usize].since_acknowledged()?.as_millis()).ok()?;
                return Some(ProbeEvent::Acknowledged(slot, shared.clock.now().minus(age_ms)));
            }
            ProbeAction::RenameCommands(slot) => connections[slot as usize].update_renamed_commands(&target()),
            ProbeAction::Lend(slot) => connections[slot as usize].lend(address, &shared.lender),
            ProbeAction::Publish(sighting, change) => {
                let sighting = Sighting { certificate_end: self.certificate.end, ..sighting };
                shared.board.put_sighting(group.id, address, sighting, change);
            }
            ProbeAction::Vote => shared.changes.mark(group.id),
            ProbeAction::Suspect(suspicion) => {
                self.context.send_if_modified(|context| context.apply_suspicion(suspicion));
            }
            ProbeAction::Announce(event) => shared.announce.announce(event),
            ProbeAction::NoteSentinel(hello) => self.note_sentinel(hello),
            ProbeAction::SentinelsLeft => shared.board.note_sentinels_left(self.probe.context().group.id),
            ProbeAction::Log(finding) => self.log(&finding),
        }
        None
    }

    fn note_sentinel(&self, hello: SentinelHello) {
        let (id, from) = (hello.id.clone(), hello.address.ip);
        if self.shared.board.note_hello(hello, self.shared.clock.now()) {
            warn!(
                target: "cfgserver::probe", group = %self.probe.context().group.name, %from, id,
                "a foreign Sentinel monitors this group and may fail it over: its configuration is ignored"
            );
        }
    }

    fn log(&self, finding: &ProbeLogEntry) {
        let (group, address) = (&self.probe.context().group.name, self.probe.address());
        match finding {
            ProbeLogEntry::Down(cause) => info!(
                target: "cfgserver::probe", %group, %address, cause = cause.to_string(), last_error = self.probe.last_error(),
                "instance considered down"
            ),
            ProbeLogEntry::Judged(verdict) => debug!(target: "cfgserver::probe", %group, %address, ?verdict, "judged"),
            ProbeLogEntry::SecondAnswers => {
                debug!(target: "cfgserver::probe", %address, "first connection is not responding, second one is");
            }
            ProbeLogEntry::ScriptKilled => info!(
                target: "cfgserver::probe", %group, %address,
                "instance is blocked by a script, sending SCRIPT KILL"
            ),
            ProbeLogEntry::PauseRefused(error) => {
                warn!(target: "cfgserver::probe", %group, %address, error, "cannot pause the writes of a primary that may have been replaced");
            }
            ProbeLogEntry::UnusableInfo(error) => {
                warn!(target: "cfgserver::probe", %group, %address, error, "unusable INFO reply");
            }
            ProbeLogEntry::LocalError(error) => warn!(
                target: "cfgserver::probe", error,
                "this node cannot open connections, instance health is not evaluated"
            ),
        }
    }
}

async fn next_context(mut contexts: watch::Receiver<GroupContext>) -> watch::Receiver<GroupContext> {
    // The channel cannot close: the probe task owns a reference to the sender.
    _ = contexts.changed().await;
    contexts
}
