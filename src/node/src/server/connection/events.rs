//! Delivers the hub's events to one connection, correctly ordered with the reply to its pending
//! write.

use std::sync::Arc;

use cfgserver_api::view::View;
use cfgserver_model::Revision;
use cfgserver_state::State;
use cfgserver_state::sentinel::RenderedEvent;
use tracing::warn;

use super::{ClientConnectionPhase, Connection, WriteStage};
use crate::events::{EventFilter, Subscription};
use crate::proxies::ConnectedProxy;
use crate::server::classify::{subscribes, subscribes_beyond_switches};

impl Connection {
    /// Subscribes to the hub when a waiting request subscribes. Call it before loading the state that this request is
    /// answered from: otherwise an event between the two would be missed.
    pub(super) fn update_subscription(&mut self) {
        let wants = self.session.subscribed() || self.requests.iter().any(subscribes);
        match (&self.subscription, wants) {
            (None, true) => self.subscription = Some(self.shared.hub.subscribe()),
            (Some(_), false) => self.subscription = None,
            _ => {}
        }
        if let Some(subscription) = &mut self.subscription {
            let will_want_more = self.requests.iter().any(subscribes_beyond_switches);
            subscription.set_filter(if self.session.receives_only_switches() && !will_want_more {
                EventFilter::Switches
            } else {
                EventFilter::All
            });
        }
    }

    pub(super) fn deliver(&mut self, view: &View<'_>) {
        let Some(mut subscription) = self.subscription.take() else {
            return;
        };
        if subscription.overflowed() {
            warn!(target: "cfgserver::server", id = self.registration.id(), "subscriber closed: event queue full");
            self.phase = ClientConnectionPhase::Closed;
            return;
        }
        if let Some(before) = self.revision_before_reply() {
            self.deliver_up_to(before.min(view.state.revision()), &mut subscription, view);
            if self.has_room() {
                let held = self.reply_to_write();
                held.iter().for_each(|event| self.send_event(event, view));
            }
        }
        if self.revision_before_reply().is_none() {
            self.deliver_up_to(view.state.revision(), &mut subscription, view);
        }
        self.subscription = Some(subscription);
    }

    fn deliver_up_to(&mut self, revision: Revision, subscription: &mut Subscription, view: &View<'_>) {
        while self.has_room()
            && self.write.as_ref().is_none_or(|write| write.held_event.is_none())
            && let Some(event) = subscription.try_next(revision)
        {
            match &mut self.write {
                Some(write) if write.holds(&event) => write.held_event = Some(event),
                _ => self.send_event(&event, view),
            }
        }
    }

    fn send_event(&mut self, event: &RenderedEvent, view: &View<'_>) {
        if let Some(reply) = self.session.deliver(event, view) {
            self.put(&reply);
        }
    }

    /// Registers a Sentinel-aware proxy when it subscribes, and warns if it would confuse two of
    /// its group names.
    pub(super) fn recognise_proxy(&mut self, state: &State) {
        if let Some((short, long)) = self.session.take_prefix_collision() {
            self.shared.prefix_warnings.warn(self.session.peer(), &short, &long);
        }
        if let Some(report) = self.session.take_legacy_proxy_report(state) {
            // The former entry goes first: it has the same number.
            self.proxy = None;
            self.proxy = Some(ConnectedProxy::register(
                &self.shared.board,
                self.registration.id(),
                report,
            ));
        }
    }

    /// Returns the revision up to which events must precede the reply to a completed write, or
    /// `None` if no reply is due.
    pub(super) fn revision_before_reply(&self) -> Option<Revision> {
        match self.write.as_ref()?.stage {
            WriteStage::Running(_) => None,
            WriteStage::Done((_, revision)) => Some(revision),
        }
    }

    /// Replies to a completed write. Returns the event that was held until then.
    pub(super) fn reply_to_write(&mut self) -> Option<Arc<RenderedEvent>> {
        let write = self.write.take()?;
        if let WriteStage::Done((reply, _)) = write.stage {
            self.put(&reply);
        }
        write.held_event
    }
}
