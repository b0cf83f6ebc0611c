//! Closes the proxy's connections to former primaries after a host name has moved.
//!
//! An open connection keeps its peer even when the name resolves to a new address. A former primary
//! rejects writes, and a hung one does not answer at all, so these connections must be closed:
//!
//! | situation | action |
//! |---|---|
//! | The instance responds | CLIENT KILL, using the proxy's password. |
//! | It rejects CLIENT KILL | Restart the proxy, as a last resort. |
//! | It does not respond | The pool's `timeout` closes one. For more, or without a `timeout`, restart the proxy. |
//! | It has already closed them | The next request closes them: the close was lost in a partition. |
//! | They keep being reopened | Restart the proxy, and switch by restarts from then on. |
//! | They are not visible | Likewise. |
//!
//! Only the proxy's connections are closed: those of the process that listens for its clients. If
//! the agent may not inspect other users' processes, all connections of the proxy's user are closed
//! instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::clock::Clock;
use cfgserver_io::lock;
use cfgserver_io::tasks::Tasks;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, DurationMs, HostPort, Instant};
use cfgserver_redis::{Link, LinkError, auth_request, request};
use futures_util::future::join_all;
use tokio::sync::Notify;
use tracing::{info, warn};

use super::follow_method::FollowMethod;
use super::liveness;
use super::process::ProxyProcess;
use super::sockets::SocketOwner;

/// How long to keep scanning for connections to a former primary, since one may be opened while the
/// name changes.
const WATCH_WINDOW_MS: DurationMs = 2_000;
/// Killing connections counts as ineffective if some still exist after this long.
const FUTILE_MS: DurationMs = 2_000;
/// Interval between scans, by time since the last change. Short at first, while clients are
/// waiting.
const SCAN_INTERVALS: [(DurationMs, Duration); 4] = [
    (100, Duration::from_millis(10)),
    (500, Duration::from_millis(50)),
    (10_000, Duration::from_millis(250)),
    (DurationMs::MAX, Duration::from_secs(5)),
];
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// A replaced primary, with the settings that the proxy used to connect to it.
#[derive(Clone, Debug)]
pub(super) struct FormerPrimary {
    pub(super) address: Address,
    /// The pool's `redis_auth`; empty if unset.
    pub(super) password: String,
    pub(super) method: FollowMethod,
    pub(super) connections: StaleConnections,
}

/// Which of the proxy's connections to a former primary are closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StaleConnections {
    All,
    /// Other host names still resolve to the address, so only those that exist once the proxy has seen the change.
    Existing,
    /// The same, while the agent waits for the proxy.
    Awaited,
    Listed(BTreeSet<SocketAddr>),
}

impl StaleConnections {
    fn contains(&self, connection: &SocketAddr) -> bool {
        match self {
            Self::All => true,
            Self::Existing | Self::Awaited => false,
            Self::Listed(listed) => listed.contains(connection),
        }
    }
}

/// For each former primary that responds, the time of the first CLIENT KILL.
type FirstKillTimes = BTreeMap<Address, Instant>;

/// Why the proxy must be restarted to leave a former primary. Variants are ordered by severity,
/// most severe last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RestartReason {
    /// Connections to a former primary stay open.
    Open,
    /// The proxy keeps opening new connections: the name still resolves to the former address, and
    /// would after a restart too.
    Reopened,
    /// No process is visible on the proxy's listen address, so its connections cannot be found
    /// either.
    Unseen,
}

/// Handle to the task that closes the proxy's connections to former primaries.
pub(super) struct FormerConnections(Arc<FormerPrimaryState>);

#[derive(Default)]
struct FormerPrimaryState {
    /// The former primaries, each with the time at which it was replaced.
    formers: Mutex<BTreeMap<Address, (FormerPrimary, Instant)>>,
    /// The proxy's listen address, as written in its config.
    listen: Mutex<String>,
    has_new: Notify,
    /// May be locked under `formers`, so that no reason is set for a former primary that was forgotten.
    must_restart: Mutex<Option<RestartReason>>,
}

impl FormerConnections {
    /// Starts the task. `changed` is notified when the proxy must be restarted.
    pub(super) fn new(tasks: &Tasks, process: ProxyProcess, clock: Clock, changed: Arc<Notify>) -> Self {
        let shared = Arc::<FormerPrimaryState>::default();
        tasks.spawn_until_stopped("former connections", shared.clone().run(process, clock, changed));
        Self(shared)
    }

    /// Returns the former primaries whose connections are being closed, or are left to the proxy's `timeout`.
    pub(super) fn addresses(&self) -> BTreeSet<Address> {
        lock(&self.0.formers).keys().copied().collect()
    }

    pub(super) fn must_restart(&self) -> bool {
        lock(&self.0.must_restart).is_some()
    }

    /// Returns and clears the reason for a proxy restart, if one arose since the last call.
    pub(super) fn take_must_restart(&self) -> Option<RestartReason> {
        lock(&self.0.must_restart).take()
    }

    /// Resets the state after a proxy restart: the old connections are gone, and a listener missing
    /// during the restart is not an error.
    pub(super) fn forget(&self) {
        lock(&self.0.formers).clear();
        lock(&self.0.must_restart).take_if(|stay| *stay != RestartReason::Reopened);
        self.0.has_new.notify_one();
    }

    /// Spares future connections to `present`, the addresses that names are about to resolve to: a primary may be moving back. Those
    /// that are open now are still closed, because the name may be that of a read pool.
    pub(super) fn spare(&self, present: &BTreeSet<Address>, process: &ProxyProcess) {
        let is_returning =
            |former: &FormerPrimary| former.connections == StaleConnections::All && present.contains(&former.address);
        self.0.list(is_returning, |to| process.connections(&self.0.listen(), to));
    }

    /// Schedules closing the connections to `new` of the proxy that listens on `listen`.
    pub(super) fn close(&self, new: Vec<FormerPrimary>, listen: &str, now: Instant) {
        listen.clone_into(&mut lock(&self.0.listen));
        let mut formers = lock(&self.0.formers);
        // Do not wake the task: a scan for only the known former primaries would delay the scan for the next ones.
        if new.is_empty() && !formers.is_empty() {
            return;
        }
        formers.extend(new.into_iter().map(|former| (former.address, (former, now))));
        // Notify from another thread: a task woken from here would wait until this one has written the proxy's file.
        let shared = self.0.clone();
        tokio::task::spawn_blocking(move || shared.has_new.notify_one());
    }
}

impl FormerPrimaryState {
    async fn run(self: Arc<Self>, process: ProxyProcess, clock: Clock, changed: Arc<Notify>) {
        let find = || process.find(self.listen());
        let mut was_seen = false;
        let mut answering = FirstKillTimes::new();
        loop {
            self.has_new.notified().await;
            // Find the proxy's process ahead of a switch.
            was_seen |= find().await.is_some();
            while let Some(last) = self.last_change() {
                let proxy = find().await;
                was_seen |= proxy.is_some();
                match &proxy {
                    Some(proxy) => {
                        self.list_existing(proxy).await;
                        self.look(proxy, &mut answering, clock.now()).await;
                    }
                    None => self.miss(was_seen, clock.now()),
                }
                if lock(&self.must_restart).is_some() {
                    changed.notify_one();
                }
                let age = clock.now().since(last);
                let pause = SCAN_INTERVALS.iter().find(|(until, _)| age < *until);
                let pause = pause.map_or(CALL_TIMEOUT, |(_, pause)| *pause);
                let _ = tokio::time::timeout(pause, self.has_new.notified()).await;
            }
        }
    }

    fn listen(&self) -> String {
        lock(&self.listen).clone()
    }

    /// Limits the selected former primaries to the connections that `open` finds.
    fn list(
        &self,
        is_selected: impl Fn(&FormerPrimary) -> bool,
        open: impl FnOnce(&BTreeSet<Address>) -> BTreeMap<Address, BTreeSet<SocketAddr>>,
    ) {
        let mut formers = lock(&self.formers);
        let selected = formers.values_mut().map(|(former, _)| former);
        let selected = Vec::from_iter(selected.filter(|former| is_selected(former)));
        let mut open = open(&selected.iter().map(|former| former.address).collect());
        for former in selected {
            former.connections = StaleConnections::Listed(open.remove(&former.address).unwrap_or_default());
        }
    }

    /// Lists the existing connections once the proxy has answered a request. It may have looked a name up just before the change, and
    /// connect after it. It has one thread, so that is over when it answers.
    async fn list_existing(&self, proxy: &SocketOwner) {
        let mut is_due = false;
        for (former, _) in lock(&self.formers).values_mut() {
            if former.connections == StaleConnections::Existing {
                (former.connections, is_due) = (StaleConnections::Awaited, true);
            }
        }
        if is_due {
            liveness::answers(&self.listen(), CALL_TIMEOUT).await;
            let is_awaited = |former: &FormerPrimary| former.connections == StaleConnections::Awaited;
            self.list(is_awaited, |to| proxy.connections(to));
        }
    }

    /// Returns when the most recent former primary was replaced; `None` if there is none.
    fn last_change(&self) -> Option<Instant> {
        lock(&self.formers).values().map(|(_, since)| *since).max()
    }

    /// Handles a scan that found no process on the proxy's listen address. If the proxy was visible
    /// there before, it is simply not running.
    fn miss(&self, was_seen: bool, now: Instant) {
        let mut formers = lock(&self.formers);
        let before = formers.len();
        formers.retain(|_, (_, since)| now.since(*since) < WATCH_WINDOW_MS);
        if formers.len() < before && !was_seen {
            warn!(target: "cfgserver::agent", "cannot inspect the proxy's connections, restarting it");
            *lock(&self.must_restart) = Some(RestartReason::Unseen);
        }
    }

    /// Kills the open connections, and eventually forgets addresses that have none.
    async fn look(&self, proxy: &SocketOwner, answering: &mut FirstKillTimes, now: Instant) {
        let formers: Vec<(FormerPrimary, Instant)> = lock(&self.formers).values().cloned().collect();
        let mut open = proxy.connections(&formers.iter().map(|(former, _)| former.address).collect());
        for (former, _) in &formers {
            if let Some(open) = open.get_mut(&former.address) {
                open.retain(|connection| former.connections.contains(connection));
            }
        }
        open.retain(|_, connections| !connections.is_empty());
        let kills = formers.iter().filter_map(|(former, _)| {
            let open = open.get(&former.address)?;
            Some(async { (former.address, kill(former, open).await) })
        });
        let killed: BTreeMap<Address, KillOutcome> = join_all(kills).await.into_iter().collect();
        self.conclude(formers, &open, &killed, answering, now);
    }

    /// Acts on the outcome of a scan, which began with `formers`.
    fn conclude(
        &self,
        mut formers: Vec<(FormerPrimary, Instant)>,
        open: &BTreeMap<Address, BTreeSet<SocketAddr>>,
        killed: &BTreeMap<Address, KillOutcome>,
        answering: &mut FirstKillTimes,
        now: Instant,
    ) {
        let mut known = lock(&self.formers);
        // Skip an instance that was replaced again during the scan: it has connections that the scan did not see.
        formers.retain(|(former, since)| known.get(&former.address).is_some_and(|(_, last)| last == since));
        answering.retain(|address, first| {
            let is_same_change = known.get(address).is_some_and(|(_, since)| since <= first);
            is_same_change && !matches!(killed.get(address), Some(KillOutcome::Unreachable | KillOutcome::Ended))
        });
        for (former, since) in formers {
            let (address, age) = (former.address, now.since(since));
            let why = match killed.get(&address) {
                None => {
                    // Keep watching after an empty scan: the proxy reconnects only when it has a request to send.
                    let may_reopen =
                        answering.get(&address).is_some_and(|first| now.since(*first) < FUTILE_MS + WATCH_WINDOW_MS);
                    if age >= WATCH_WINDOW_MS && !may_reopen {
                        known.remove(&address);
                    }
                    continue;
                }
                Some(KillOutcome::Some(connections)) => {
                    if *connections > 0 {
                        info!(target: "cfgserver::agent", %address, connections, "connections to a former primary closed");
                    }
                    // Count from the first reply: a primary that hung may reply late and still close the connections.
                    let is_futile = now.since(*answering.entry(address).or_insert(now)) >= FUTILE_MS;
                    is_futile.then(|| match connections {
                        0 => (RestartReason::Open, "the old primary does not recognize the connections".to_owned()),
                        _ => (RestartReason::Reopened, "the connections keep being reopened".to_owned()),
                    })
                }
                Some(KillOutcome::Refused(why)) => Some((RestartReason::Open, why.clone())),
                Some(KillOutcome::Ended) => None,
                // If the pool has a `timeout`, the proxy closes an idle connection when its next request times out.
                Some(KillOutcome::Unreachable) => {
                    let left = open.get(&address).map_or(0, BTreeSet::len);
                    let why = || format!("the old primary is not responding, and {left} connections to it remain");
                    former.method.restarts_for_hung(left).then(|| (RestartReason::Open, why()))
                }
            };
            if let Some((stay, why)) = why.filter(|_| known.remove(&address).is_some()) {
                warn!(target: "cfgserver::agent", %address, why, "the proxy is still connected to an old primary, restarting it");
                let mut must_restart = lock(&self.must_restart);
                *must_restart = (*must_restart).max(Some(stay));
            }
        }
    }
}

/// The result of sending CLIENT KILL to a former primary.
enum KillOutcome {
    Some(usize),
    /// The instance has exited, or has none of the connections and no NAT gateway hides their addresses.
    Ended,
    Refused(String),
    Unreachable,
}

/// Sends CLIENT KILL to the former primary for each connection in `open`.
async fn kill(former: &FormerPrimary, open: &BTreeSet<SocketAddr>) -> KillOutcome {
    let place = HostPort { host: former.address.ip.to_string(), port: former.address.port };
    let login = auth_request("", former.password.as_bytes());
    let requests: Vec<_> = open
        .iter()
        .map(|own| request(["CLIENT", "KILL", &own.to_string()]))
        .chain([request(["CLIENT", "INFO"])])
        .collect();
    let answers = match Link::dial(&place, None, login, CALL_TIMEOUT).await {
        Ok(mut link) => link.call(&requests, CALL_TIMEOUT).await,
        Err(error) => Err(error),
    };
    match answers {
        Ok(mut answers) => {
            let is_direct = answers.pop().is_some_and(|info| is_seen_directly(&info, open));
            // "No such client" is not a refusal: that connection has already closed.
            let refusal = answers.iter().find_map(|answer| match answer {
                Reply::Error(why) if !why.contains("No such client") => Some(why.to_string()),
                _ => None,
            });
            let closed = answers.iter().filter(|answer| !matches!(answer, Reply::Error(_))).count();
            match refusal {
                Some(why) => KillOutcome::Refused(why),
                None if closed == 0 && is_direct => KillOutcome::Ended,
                None => KillOutcome::Some(closed),
            }
        }
        Err(error @ (LinkError::Auth(_) | LinkError::Certificate(_))) => KillOutcome::Refused(error.to_string()),
        Err(LinkError::Refused) => KillOutcome::Ended,
        // The leader disconnects all clients of a former primary, this one included. The next scan shows what is left.
        Err(LinkError::Closed) => KillOutcome::Some(0),
        Err(_) => KillOutcome::Unreachable,
    }
}

/// Whether the instance sees this host under the connections' local address (no NAT), according to
/// its `CLIENT INFO` reply.
fn is_seen_directly(info: &Reply, open: &BTreeSet<SocketAddr>) -> bool {
    let Reply::Bulk(info) = info else { return false };
    let info = String::from_utf8_lossy(info);
    let seen = info.split(' ').find_map(|field| field.strip_prefix("addr=")?.parse::<SocketAddr>().ok());
    seen.is_some_and(|seen| open.iter().all(|own| own.ip() == seen.ip().to_canonical()))
}

#[cfg(test)]
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the tests play a proxy with one blocking thread"
)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Returns a state with one former primary, for a proxy in this process. Then the listeners of proxy and instance.
    fn one_former(connections: StaleConnections) -> (Arc<FormerPrimaryState>, TcpListener, TcpListener) {
        let [proxy, instance] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let at = instance.local_addr().unwrap();
        let former = FormerPrimary {
            address: Address::new(at.ip(), at.port()).unwrap(),
            password: String::new(),
            method: FollowMethod::Restart,
            connections,
        };
        let state = Arc::<FormerPrimaryState>::default();
        *lock(&state.listen) = proxy.local_addr().unwrap().to_string();
        lock(&state.formers).insert(former.address, (former, Instant(0)));
        (state, proxy, instance)
    }

    fn is_stale(state: &FormerPrimaryState, connection: &TcpStream) -> bool {
        let local = connection.local_addr().unwrap();
        let formers = lock(&state.formers);
        formers.values().any(|(former, _)| former.connections.contains(&local))
    }

    #[tokio::test]
    async fn a_connection_from_a_lookup_just_before_the_change_is_closed_on_a_shared_address() {
        let (state, proxy, instance) = one_former(StaleConnections::Existing);
        let (owner, at) = (SocketOwner::of(&state.listen()).unwrap(), instance.local_addr().unwrap());
        let connecting = std::thread::spawn(move || {
            let (mut client, _) = proxy.accept().unwrap();
            client.read_exact(&mut [0]).unwrap();
            let late = TcpStream::connect(at).unwrap();
            client.write_all(b"+PONG\r\n").unwrap();
            (late, client)
        });
        state.list_existing(&owner).await;
        let (late, _) = connecting.join().unwrap();
        assert!(is_stale(&state, &late));
        assert!(!is_stale(&state, &TcpStream::connect(at).unwrap()), "the read pool's");
    }

    #[tokio::test]
    async fn a_read_pool_that_moves_to_a_former_primary_does_not_save_the_connection_of_the_writes() {
        let (state, _proxy, instance) = one_former(StaleConnections::All);
        let at = instance.local_addr().unwrap();
        let writes = TcpStream::connect(at).unwrap();
        let present = BTreeSet::from([Address::new(at.ip(), at.port()).unwrap()]);
        FormerConnections(state.clone()).spare(&present, &ProxyProcess::new(Clock::start()));
        assert!(is_stale(&state, &writes));
        assert!(!is_stale(&state, &TcpStream::connect(at).unwrap()));
    }

    #[test]
    fn an_instance_that_is_left_again_during_a_scan_is_not_forgotten() {
        let former = FormerPrimary {
            address: Address { ip: [10, 1, 0, 5].into(), port: 6_401 },
            password: String::new(),
            method: FollowMethod::Restart,
            connections: StaleConnections::All,
        };
        let (state, now) = (FormerPrimaryState::default(), Instant(WATCH_WINDOW_MS));
        for (since, is_kept) in [(now, true), (Instant(0), false)] {
            lock(&state.formers).insert(former.address, (former.clone(), since));
            let scanned = vec![(former.clone(), Instant(0))];
            state.conclude(scanned, &BTreeMap::new(), &BTreeMap::new(), &mut BTreeMap::new(), now);
            assert_eq!(state.last_change().is_some(), is_kept);
        }
    }

    #[tokio::test]
    async fn an_instance_that_disconnects_the_agent_does_not_count_as_hung() {
        let listener = cfgserver_io::net::listen(([127, 0, 0, 1], 0).into()).unwrap();
        let at = listener.local_addr().unwrap();
        let former = FormerPrimary {
            address: Address::new(at.ip(), at.port()).unwrap(),
            password: String::new(),
            method: FollowMethod::Restart,
            connections: StaleConnections::All,
        };
        let open = BTreeSet::from([SocketAddr::new(at.ip(), 40_000)]);
        let disconnect = async { drop(listener.accept().await) };
        let (outcome, ()) = tokio::join!(kill(&former, &open), disconnect);
        assert!(matches!(outcome, KillOutcome::Some(0)));
    }

    #[test]
    fn an_unknown_connection_has_ended_unless_a_gateway_may_hide_it() {
        let open = BTreeSet::from([SocketAddr::from(([10, 1, 0, 5], 40_000))]);
        let info = |address: &str| Reply::Bulk(format!("id=7 addr={address} laddr=10.1.0.5:6379 fd=8").into());
        assert!(is_seen_directly(&info("10.1.0.5:40001"), &open));
        assert!(!is_seen_directly(&info("10.9.0.1:40001"), &open));
        assert!(!is_seen_directly(&Reply::Error("ERR unknown subcommand".into()), &open));
    }
}
