//! The proxies that one node knows.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::{Age, Instant};

use crate::proxies::{FORGOTTEN_MS, ProxyNews, ProxyReport, REST_MS_MAX, SILENT_MS, SeenProxy};

/// Proxies that one node remembers, of either kind. Full: further ones are not listed, and work as before.
const PROXIES_MAX: usize = 10_000;
/// What is known is sent again so often although nothing has changed: the leader may have missed it.
const SEND_EVERY_MS: Age = 5_000;
/// While nothing else changes, the moments of the last reports are saved so often.
const SAVE_EVERY_MS: Age = 60_000;

#[derive(Debug, Default)]
pub struct KnownProxies {
    /// By address, with the moment of the last report.
    reported: BTreeMap<String, (ProxyReport, Instant)>,
    /// Reports that count from a later moment.
    resting: Vec<(ProxyReport, Instant)>,
    /// By the number of the connection.
    connected: BTreeMap<u64, ProxyReport>,
    /// Those of all nodes whose agents are silent, as the leader sent them, and when. The next leader gets them from here.
    silent: (Vec<SeenProxy>, Instant),
    /// There is something that the leader has not been sent.
    has_news: bool,
    sent_at: Option<Instant>,
    /// There is something new to remember.
    is_unsaved: bool,
    saved_at: Instant,
}

impl KnownProxies {
    pub fn report(&mut self, report: ProxyReport, now: Instant) {
        if self.reported.len() >= PROXIES_MAX && !self.reported.contains_key(&report.address) {
            return;
        }
        self.resting.retain(|(known, _)| known.address != report.address);
        let before = self.reported.get(&report.address);
        let is_new = before.is_none_or(|(known, _)| !known.is_same(&report));
        self.has_news |= is_new;
        self.is_unsaved |= is_new;
        self.reported.insert(report.address.clone(), (report, now));
    }

    /// A report of a proxy that may not restart again for so long. Until then only its state is new: with the new versions, the cluster
    /// would take the next step of planned work, and clients would wait for the end of the rest.
    pub fn report_resting(&mut self, report: ProxyReport, rest_ms: Age, now: Instant) {
        let Some((before, _)) = self.reported.get(&report.address).filter(|_| rest_ms > 0) else {
            return self.report(report, now);
        };
        let meanwhile = ProxyReport {
            state: report.state,
            ..before.clone()
        };
        self.report(meanwhile, now);
        self.resting.push((report, now.plus(rest_ms.min(REST_MS_MAX))));
    }

    /// An old proxy is connected.
    pub fn connect(&mut self, connection: u64, report: ProxyReport) {
        if self.connected.len() < PROXIES_MAX || self.connected.contains_key(&connection) {
            self.connected.insert(connection, report);
            self.has_news = true;
        }
    }

    pub fn disconnect(&mut self, connection: u64) {
        self.has_news |= self.connected.remove(&connection).is_some();
    }

    pub fn seen(&self, now: Instant) -> Vec<SeenProxy> {
        let connected = self.connected.values().map(|report| SeenProxy {
            report: report.clone(),
            age_ms: 0,
            by: None,
        });
        self.reported(now).chain(connected).collect()
    }

    /// The proxies whose agents have reported to this node.
    fn reported(&self, now: Instant) -> impl Iterator<Item = SeenProxy> {
        self.reported.values().map(move |(report, at)| SeenProxy {
            report: report.clone(),
            age_ms: now.since(*at),
            by: None,
        })
    }

    /// The proxies of all nodes whose agents have lately been silent.
    fn handed_over(&self, now: Instant) -> impl Iterator<Item = SeenProxy> {
        let (proxies, at) = &self.silent;
        let age_ms = now.since(*at);
        proxies.iter().map(move |proxy| SeenProxy {
            age_ms: proxy.age_ms.saturating_add(age_ms),
            ..proxy.clone()
        })
    }

    /// How many proxies the whole cluster has whose agents are silent.
    pub fn silent(&self, now: Instant) -> usize {
        self.handed_over(now).filter(|proxy| proxy.age_ms >= SILENT_MS).count()
    }

    /// Takes over what the leader knows. Reports that it has not been sent yet stay.
    pub fn learn(&mut self, news: ProxyNews, now: Instant) {
        let ProxyNews { silent, superseded } = news;
        let (sent_at, before) = (self.sent_at.unwrap_or_default(), self.reported.len());
        self.reported
            .retain(|address, (_, at)| *at >= sent_at || !superseded.contains(address));
        let reports = silent.iter().map(|proxy| &proxy.report);
        let is_same = reports.eq(self.silent.0.iter().map(|proxy| &proxy.report));
        self.is_unsaved |= self.reported.len() < before || !is_same;
        self.silent = (silent, now);
    }

    /// What this node is to know again when it has restarted, if that has changed. Connected proxies connect again.
    pub fn take_unsaved(&mut self, now: Instant) -> Option<Vec<SeenProxy>> {
        let is_due = self.has_agents() && now.since(self.saved_at) >= SAVE_EVERY_MS;
        (self.is_unsaved || is_due).then(|| {
            (self.is_unsaved, self.saved_at) = (false, now);
            self.reported(now).chain(self.handed_over(now)).collect()
        })
    }

    /// What was taken could not be saved.
    pub fn save_again(&mut self) {
        self.is_unsaved = true;
    }

    /// What this node knew before it was restarted, that long ago. What it has been told since is newer.
    pub fn remember(&mut self, proxies: Vec<SeenProxy>, age_ms: Age, now: Instant) {
        for mut proxy in proxies {
            proxy.age_ms = proxy.age_ms.saturating_add(age_ms);
            if proxy.age_ms >= FORGOTTEN_MS {
                continue;
            }
            if proxy.by.is_some() {
                self.silent.0.push(proxy);
            } else {
                let heard_at = now.minus(proxy.age_ms);
                let address = proxy.report.address.clone();
                self.reported.entry(address).or_insert((proxy.report, heard_at));
            }
        }
        (self.silent.1, self.has_news) = (now, true);
    }

    /// Whether agents report to this node. They may change to another one, which only the leader sees.
    pub fn has_agents(&self) -> bool {
        !self.reported.is_empty()
    }

    /// What the leader is to be sent now, if anything.
    pub fn take_news(&mut self, now: Instant) -> Option<Vec<SeenProxy>> {
        let before = self.reported.len();
        self.reported.retain(|_, (_, at)| now.since(*at) < FORGOTTEN_MS);
        self.has_news |= self.reported.len() < before;
        for (report, _) in self.resting.extract_if(.., |(_, until)| now >= *until) {
            if let Some((known, _)) = self.reported.get_mut(&report.address) {
                (*known, self.has_news, self.is_unsaved) = (report, true, true);
            }
        }
        let is_empty = self.reported.is_empty() && self.connected.is_empty() && self.silent.0.is_empty();
        let is_due = self.sent_at.is_none_or(|at| now.since(at) >= SEND_EVERY_MS);
        if !self.has_news && (is_empty || !is_due) {
            return None;
        }
        (self.has_news, self.sent_at) = (false, Some(now));
        let own = self.seen(now);
        let own_addresses: BTreeSet<&String> = self.reported.keys().collect();
        let others = self
            .handed_over(now)
            .filter(|proxy| !own_addresses.contains(&proxy.report.address));
        Some(own.into_iter().chain(others).collect())
    }

    /// What was taken did not get to the leader, or another node leads now.
    pub fn send_again(&mut self) {
        self.has_news |= self.sent_at.is_some();
    }
}
