//! The task that probes one instance by executing the decisions of [`InstanceProbe`].

use std::pin::pin;
use std::sync::Arc;

use cfgserver_failover::probing::{Action, Finding, GroupContext, Happening, InstanceProbe, Phase, Request, Slot};
use cfgserver_io::watch;
use cfgserver_model::{Address, Instant};
use cfgserver_redis::Target;
use cfgserver_state::foreign_sentinels::Hello;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::connection::{Connection, News, failure};
use super::{ProbeState, lock};

/// The probe state machine of one instance, with its two connections.
pub(super) struct Instance {
    shared: Arc<ProbeState>,
    context: Arc<watch::Sender<GroupContext>>,
    probe: InstanceProbe,
    connections: [Connection; 2],
}

impl Instance {
    /// Probes the instance until `stop` is cancelled, which is checked whenever the context
    /// changes.
    pub(super) async fn run(
        shared: Arc<ProbeState>,
        context: Arc<watch::Sender<GroupContext>>,
        address: Address,
        stop: CancellationToken,
    ) {
        let clock = shared.clock;
        // Kept from turn to turn, like the sleep: most of them change nothing about it.
        let mut next = pin!(next_context(context.subscribe()));
        let mut instance = Self::new(shared, context, address);
        let mut sleeps_until = instance.turn(Happening::Time);
        let mut sleep = pin!(clock.sleep_until(sleeps_until));
        loop {
            let [a, b] = &mut instance.connections;
            let wake = tokio::select! {
                biased;
                // Answers before the clock: what has arrived counts before silence is judged.
                news = a.news() => instance.take(Slot::A, news),
                news = b.news() => instance.take(Slot::B, news),
                contexts = &mut next => {
                    if stop.is_cancelled() {
                        break;
                    }
                    next.set(next_context(contexts));
                    let context = instance.context.borrow().clone();
                    instance.turn(Happening::Context(context))
                }
                () = &mut sleep => {
                    // Over: the next one is another, whenever it ends.
                    sleeps_until = Instant::default();
                    instance.turn(Happening::Time)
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
        let phase = Phase::of(known.group.id, address);
        let probe = shared.turn(address, &mut Vec::new(), |turn| {
            InstanceProbe::new(address, phase, known, turn)
        });
        Self {
            shared,
            context,
            probe,
            connections: Default::default(),
        }
    }

    fn take(&mut self, slot: Slot, news: News) -> Instant {
        match news {
            News::Connected => self.turn(Happening::Connected(slot)),
            News::Answered(request, answer) => self.turn(Happening::Answered(slot, request, &answer)),
            News::Ended(error) => self.turn(Happening::Ended(slot, failure(error))),
        }
    }

    /// Advances the probe by one step and executes its actions. Returns when the next step is due.
    fn turn(&mut self, happening: Happening<'_>) -> Instant {
        // All probes run on one thread and share the list, so that a PING allocates nothing.
        let mut actions = std::mem::take(&mut *lock(&self.shared.actions));
        let address = self.probe.address();
        let wake = self
            .shared
            .turn(address, &mut actions, |turn| self.probe.handle(happening, turn));
        for action in actions.drain(..) {
            self.carry_out(action);
        }
        *lock(&self.shared.actions) = actions;
        wake
    }

    fn carry_out(&mut self, action: Action) {
        let (shared, address) = (&self.shared, self.probe.address());
        let group = &self.probe.context().group;
        let target = || Target::new(address, &group.config).with_tls(&shared.tls);
        let connections = &mut self.connections;
        match action {
            Action::Connect { slot, limit_ms } => {
                connections[slot as usize].connect(target(), limit_ms, shared.handshakes.clone())
            }
            Action::Close(slot) => connections[slot as usize] = Connection::None,
            Action::Send(slot, request) => {
                let name = (request == Request::Name).then(|| lock(&shared.link_name).1.clone());
                connections[slot as usize].send(request, name.as_deref().unwrap_or_default());
            }
            Action::RenameCommands(slot) => connections[slot as usize].follow_names(&target()),
            Action::Lend(slot) => connections[slot as usize].lend(address, &shared.lender),
            Action::Publish(sighting, change) => shared.board.put_sighting(group.id, address, sighting, change),
            Action::Vote => shared.changes.mark(group.id),
            Action::Suspect(suspicion) => {
                self.context
                    .send_if_modified(|context| context.take_suspicion(suspicion));
            }
            Action::Announce(event) => shared.announce.announce(event),
            Action::NoteSentinel(hello) => self.note_sentinel(hello),
            Action::Log(finding) => self.log(&finding),
        }
    }

    fn note_sentinel(&self, hello: Hello) {
        let (id, from) = (hello.id.clone(), hello.address.ip);
        if self.shared.board.note_hello(hello, self.shared.clock.now()) {
            warn!(
                target: "cfgserver::probe", group = %self.probe.context().group.name, %from, id,
                "a Sentinel that is not ours watches this group and may fail it over: nothing is adopted from it"
            );
        }
    }

    fn log(&self, finding: &Finding) {
        let (group, address) = (&self.probe.context().group.name, self.probe.address());
        match finding {
            Finding::Down(cause) => info!(
                target: "cfgserver::probe", %group, %address, ?cause, last_error = self.probe.last_error(),
                "judged down"
            ),
            Finding::Judged(verdict) => debug!(target: "cfgserver::probe", %group, %address, ?verdict, "judged"),
            Finding::SecondAnswers => {
                debug!(target: "cfgserver::probe", %address, "first connection is silent, second answers");
            }
            Finding::ScriptKilled => info!(
                target: "cfgserver::probe", %group, %address,
                "a script keeps it from answering: SCRIPT KILL"
            ),
            Finding::UnusableInfo(error) => {
                warn!(target: "cfgserver::probe", %group, %address, error, "INFO cannot be used");
            }
            Finding::OwnWant(error) => warn!(
                target: "cfgserver::probe", error,
                "this node cannot open connections, instances are not judged"
            ),
        }
    }
}

async fn next_context(mut contexts: watch::Receiver<GroupContext>) -> watch::Receiver<GroupContext> {
    // Its sender is the task's own: it is there as long as the task.
    _ = contexts.changed().await;
    contexts
}
