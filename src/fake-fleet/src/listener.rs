//! Starts a simulated fleet: listens for each instance, serves its connections, and counts them for benchmarks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use cfgserver_io::clock::Clock;
use cfgserver_io::net::{self, Listener, Stream, TlsPolicy};
use cfgserver_io::tasks::Tasks;
use cfgserver_io::tls::Tls;
use cfgserver_io::watch;
use cfgserver_io::{Guard, lock, random};
use cfgserver_model::resp::{Protocol, ProtocolError, Reply, Request, RequestDecoder, RequestLimits, encode};
use cfgserver_model::{Address, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tracing::warn;

use crate::answer::{FakeSession, answer};
use crate::layout::FakeFleetLayout;
use crate::state::{FaultAction, FleetState, ProcessState, RoleFilter};
use crate::{control, stream};

/// Initial size of an input buffer. Small, because there can be tens of thousands of connections.
const READ_BYTES: usize = 512;

/// State shared by all tasks of a simulated fleet.
#[derive(Clone)]
pub(super) struct ListenerState {
    server: Arc<Mutex<FleetServer>>,
    tls: Tls,
    pub(super) clock: Clock,
    pub(super) tasks: Tasks,
}

impl ListenerState {
    /// Locks the fleet. The lock must not be held across an await.
    pub(super) fn lock(&self) -> Guard<'_, FleetServer> {
        lock(&self.server)
    }
}

/// Accepts connections to one instance until the future is dropped. Closes the listener while the instance is killed.
pub(super) async fn instance(shared: ListenerState, index: usize, address: SocketAddr, listener: Listener) {
    let mut process = shared.lock().processes[index].subscribe();
    let mut listener = Some(listener);
    loop {
        let now = *process.borrow_and_update();
        match now {
            // Only a kill closes the listener: the kernel still accepts connections for a real process that hangs.
            ProcessState::Killed => listener = None,
            ProcessState::Running if listener.is_none() => match net::listen(address) {
                Ok(new) => listener = Some(new.with_tls(&shared.tls, TlsPolicy::Required)),
                Err(fault) => {
                    warn!(target: "cfgserver::fleet", %address, %fault, "cannot listen again, instance stays killed");
                    return;
                }
            },
            ProcessState::Running | ProcessState::Hung => {}
        }
        let accepting = listener.as_ref().filter(|_| now == ProcessState::Running);
        tokio::select! {
            changed = process.changed() => if changed.is_err() { return },
            accepted = accept(accepting) => match accepted {
                Ok((stream, peer)) => {
                    let connection = connection(shared.clone(), index, stream, peer);
                    shared.tasks.spawn_until_stopped("fleet-connection", connection);
                }
                // Out of file descriptors: the connection stays queued in the kernel until one is free.
                Err(fault) => {
                    warn!(target: "cfgserver::fleet", %address, %fault, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
        }
    }
}

async fn accept(listener: Option<&Listener>) -> std::io::Result<(Stream, SocketAddr)> {
    match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    }
}

async fn connection(shared: ListenerState, index: usize, stream: Stream, peer: SocketAddr) {
    let (id, outbox, process) = {
        let mut server = shared.lock();
        let (id, outbox) = server.add_client(index, peer.to_string(), shared.clock.now());
        (id, outbox, server.processes[index].subscribe())
    };
    _ = serve(&shared, FakeSession::new(index, id), stream, outbox, process).await;
    shared.lock().clients[index].remove(&id);
}

/// Replies to requests until one side closes the connection or the process is killed.
async fn serve(
    shared: &ListenerState,
    mut session: FakeSession,
    mut stream: Stream,
    mut outbox: mpsc::Receiver<Bytes>,
    mut process: watch::Receiver<ProcessState>,
) -> anyhow::Result<()> {
    stream.prepare()?;
    let mut decoder = RequestDecoder::new(RequestLimits::CLIENT);
    let mut input = BytesMut::with_capacity(READ_BYTES);
    let mut output = BytesMut::new();
    loop {
        process.wait_for(|process| *process != ProcessState::Hung).await?;
        tokio::select! {
            biased;
            message = outbox.recv() => match message {
                Some(bytes) => output.extend_from_slice(&bytes),
                // The connection was removed by CLIENT KILL, or its instance was killed.
                None => return Ok(stream.reset_on_drop()?),
            },
            changed = process.changed() => {
                changed?;
                continue;
            }
            read = stream.read_buf(&mut input) => {
                if read? == 0 {
                    return Ok(());
                }
                let (mut server, now) = (shared.lock(), shared.clock.now());
                let answer = |request| answer(&mut server, &mut session, request, now);
                answer_all(&mut decoder, &mut input, &mut output, answer)?;
            }
        }
        stream.write_all_buf(&mut output).await?;
    }
}

/// Decodes all complete requests in `input` and appends their replies to `output`. Stops at the
/// first protocol error.
pub(super) fn answer_all(
    decoder: &mut RequestDecoder,
    input: &mut BytesMut,
    output: &mut BytesMut,
    mut answer: impl FnMut(Request) -> Reply,
) -> Result<(), ProtocolError> {
    while let Some(request) = decoder.decode(input)? {
        encode(&answer(request), Protocol::Resp2, output);
    }
    Ok(())
}

/// Published messages that may be queued for one connection. A slower connection is closed, as Redis does.
pub(super) const OUTBOX_MESSAGES: usize = 64;

/// A client connection to a simulated instance. Dropping it closes the connection.
pub(super) struct FakeFleetClient {
    pub(super) name: String,
    pub(super) peer: String,
    pub(super) since: Instant,
    pub(super) channels: BTreeSet<Bytes>,
    /// Whether this client receives the replication stream.
    pub(super) is_replica: bool,
    pub(super) outbox: mpsc::Sender<Bytes>,
}

/// The state of the fleet, and its connections.
pub(super) struct FleetServer {
    pub(super) fleet: FleetState,
    /// The connections of each instance, by client id.
    pub(super) clients: Vec<BTreeMap<u64, FakeFleetClient>>,
    /// For each instance: publishes the state of its process to its listener and connections.
    pub(super) processes: Vec<watch::Sender<ProcessState>>,
    /// Instances that replicate, or try to replicate, from an address outside the fleet, each with
    /// that address.
    pub(super) external_links: BTreeSet<(usize, Address)>,
    pub(super) counters: FakeFleetCounters,
    /// Text that is appended to every INFO reply.
    pub(super) extra_info: String,
    last_client_id: u64,
}

/// Connections and commands since the start or the last reset.
#[derive(Debug, Default)]
pub(super) struct FakeFleetCounters {
    pub(super) connections: u64,
    pub(super) commands: BTreeMap<String, u64>,
}

impl FleetServer {
    pub(super) fn new(fleet: FleetState) -> Self {
        let count = fleet.instances.len();
        Self {
            fleet,
            clients: std::iter::repeat_with(BTreeMap::new).take(count).collect(),
            processes: std::iter::repeat_with(|| watch::Sender::new(ProcessState::Running)).take(count).collect(),
            external_links: BTreeSet::new(),
            counters: FakeFleetCounters::default(),
            extra_info: String::new(),
            last_client_id: 0,
        }
    }

    /// Adds a connection; returns its id, and the messages to send to it.
    pub(super) fn add_client(&mut self, index: usize, peer: String, now: Instant) -> (u64, mpsc::Receiver<Bytes>) {
        let (outbox, messages) = mpsc::channel(OUTBOX_MESSAGES);
        self.counters.connections += 1;
        self.last_client_id += 1;
        let client = FakeFleetClient {
            name: String::new(),
            peer,
            since: now,
            channels: BTreeSet::new(),
            is_replica: false,
            outbox,
        };
        self.clients[index].insert(self.last_client_id, client);
        (self.last_client_id, messages)
    }

    /// Number of open connections.
    pub(super) fn connected(&self) -> usize {
        self.clients.iter().map(BTreeMap::len).sum()
    }

    /// Applies `action` to the selected instances; returns how many it changed.
    pub(super) fn act(
        &mut self,
        action: FaultAction,
        selection: RoleFilter,
        numbers: RangeInclusive<u32>,
        now: Instant,
    ) -> usize {
        let mut changed = self.fleet.select(selection, numbers);
        changed.retain(|index| self.fleet.act(*index, action, now));
        for index in &changed {
            let process = self.fleet.instances[*index].process;
            if process == ProcessState::Killed {
                self.clients[*index].clear();
            }
            self.processes[*index].send_replace(process);
        }
        changed.len()
    }
}

/// Configuration of a simulated fleet.
#[derive(Clone, Debug)]
pub struct FakeFleetConfig {
    pub layout: FakeFleetLayout,
    /// Address of the control port, if any.
    pub control: Option<SocketAddr>,
    /// TLS settings. With a certificate, the instances accept only TLS.
    pub tls: Tls,
}

/// Starts all instances, or none if one cannot start. Returns the tasks that serve them.
pub fn start(config: &FakeFleetConfig, clock: Clock) -> anyhow::Result<Tasks> {
    let seed: Arc<str> = random::hex::<12>()?.into();
    let mut count = 0_u64;
    // An id has 40 hex digits, as in Redis: 24 are random for this run, and 16 are a counter.
    let new_id = Box::new(move || {
        count += 1;
        Arc::from(format!("{seed}{count:016x}"))
    });
    let fleet = FleetState::new(config.layout.clone(), new_id, clock.now());
    let addresses: Vec<SocketAddr> = fleet.instances.iter().map(|one| one.address.into()).collect();
    let tasks = Tasks::default();
    let shared = ListenerState {
        server: Arc::new(Mutex::new(FleetServer::new(fleet))),
        tls: config.tls.clone(),
        clock,
        tasks: tasks.clone(),
    };
    let mut listeners = Vec::with_capacity(addresses.len());
    for address in addresses {
        let listener = listen(address)?.with_tls(&config.tls, TlsPolicy::Required);
        listeners.push((address, listener));
    }
    if let Some(address) = config.control {
        let listener = listen(address)?;
        tasks.spawn_until_stopped("fleet-control", control::listen(shared.clone(), listener));
    }
    tasks.spawn_until_stopped("fleet-streams", stream::run(shared.clone()));
    for (index, (address, listener)) in listeners.into_iter().enumerate() {
        let instance = instance(shared.clone(), index, address, listener);
        tasks.spawn_until_stopped("fleet-instance", instance);
    }
    Ok(tasks)
}

/// Binds a listener. Fails if the address is in use or the process is out of file descriptors.
fn listen(address: SocketAddr) -> anyhow::Result<Listener> {
    net::listen(address).with_context(|| format!("cannot listen on {address}"))
}
