//! What agents of proxies report to this node, and its way to the leader: `node::proxies`.

use cfgserver_leader::conversations::LeaderContext;
use cfgserver_model::{Instant, NodeId};
use cfgserver_state::proxies::{ObservedProxy, ProxyReport, ProxyUpdate};

use super::Node;
use crate::core::Core;
use crate::event::Event;

const SEND_EVERY_MS: u64 = 1_000;
/// How often a node asks what the leader knows, while it is not urgent.
const ASK_EVERY_MS: u64 = 5_000;

impl Node {
    /// An agent reports.
    pub(crate) fn proxy_reports(&mut self, core: &mut Core, report: ProxyReport) {
        self.known_proxies.report(report, Instant(core.now));
        self.begin_to_send(core);
    }

    pub(crate) fn has_saved_proxy(&self, address: &str) -> bool {
        self.saved_proxies.0.iter().any(|proxy| proxy.report.address == address)
    }

    /// It has restarted.
    pub(super) fn remember_proxies(&mut self, core: &mut Core, (proxies, at): (Vec<ObservedProxy>, u64)) {
        if core.settings.has_ring_proxies() {
            self.begin_to_send(core);
        }
        if proxies.is_empty() {
            return;
        }
        core.coverage.mark("agents: remembered");
        self.known_proxies.restore(proxies, core.now - at, Instant(core.now));
        self.begin_to_send(core);
    }

    fn begin_to_send(&mut self, core: &mut Core) {
        if !self.sends_proxies {
            self.sends_proxies = true;
            self.proxies_due(core);
        }
    }

    /// Sends what is known to the leader.
    pub(crate) fn proxies_due(&mut self, core: &mut Core) {
        let (node, life) = (self.id, self.life);
        core.after(SEND_EVERY_MS, Event::ProxiesDue { node, life });
        if let Some(proxies) = self.known_proxies.take_unsaved(Instant(core.now)) {
            self.saved_proxies = (proxies, core.now);
        }
        let Some(leader) = self.view.leader else { return };
        self.known_proxies.note_leader(leader, self.view.term);
        let news = self.known_proxies.take_unsent(Instant(core.now));
        if !core.net.goes(self.id, leader) {
            if news.is_some() {
                self.known_proxies.mark_unsent();
            }
            return;
        }
        let ms = if leader == self.id { 0 } else { core.delay() };
        let (to, from) = (leader, self.id);
        if let Some(proxies) = news {
            core.after(ms, Event::ProxiesSeen { to, from, proxies });
        }
        let is_urgent = self.known_proxies.has_agents() || self.state.reshaped_pools().next().is_some();
        if is_urgent || core.now >= self.proxies_asked_at + ASK_EVERY_MS {
            self.proxies_asked_at = core.now;
            core.after(ms, Event::ProxiesAsked { to, from });
        }
    }

    /// Another node asks what this one knows, if it leads.
    pub(crate) fn proxies_asked(&mut self, core: &mut Core, from: NodeId) {
        let (state, now) = (self.state.clone(), Instant(core.now));
        let Some(leader) = &mut self.leader else { return };
        let term = leader.term;
        let news = leader.context.registry().for_term(term, now).take_update(from, &state, now);
        let news = Box::new(news);
        if core.net.goes(self.id, from) {
            let ms = if from == self.id { 0 } else { core.delay() };
            core.after(ms, Event::ProxiesTold { to: from, news });
        }
    }

    pub(crate) fn proxies_told(&mut self, core: &mut Core, news: ProxyUpdate) {
        self.known_proxies.apply_update(news, Instant(core.now));
    }

    /// Another node sends what it knows. Returns whether this one leads, and takes it.
    pub(crate) fn proxies_seen(&mut self, core: &Core, from: NodeId, proxies: Vec<ObservedProxy>) -> bool {
        let state = self.state.clone();
        let Some(leader) = &mut self.leader else { return false };
        let now = Instant(core.now);
        let mut registry = leader.context.registry();
        registry.for_term(leader.term, now).merge(from, proxies, &state, now);
        true
    }

    /// Nobody has taken what this node has sent.
    pub(crate) fn proxies_unseen(&mut self) {
        self.known_proxies.mark_unsent();
    }
}
