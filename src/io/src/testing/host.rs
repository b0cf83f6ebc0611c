//! The simulated machines of a simulation, which all run on one thread.
//!
//! A task belongs to the machine of the task that spawned it. A machine has an address, a wall
//! clock that can be skewed, and a seeded random number generator. Its process can be suspended, as
//! with SIGSTOP: time passes and bytes arrive, but none of its tasks runs.
//!
//! Sockets are in `net`.

use std::cell::RefCell;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use crate::{Guard, lock};

/// Wall clock of all machines when a simulation begins, in milliseconds.
pub const EPOCH_MS: u64 = 1_700_000_000_000;

thread_local! {
    static CURRENT: RefCell<Option<Host>> = const { RefCell::new(None) };
}

/// A simulated machine. Clones refer to the same machine.
#[derive(Clone, Debug)]
pub struct Host(Arc<Machine>);

#[derive(Debug)]
struct Machine {
    name: String,
    address: IpAddr,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// State of the random number generator.
    random: u64,
    /// Skew of the wall clock.
    wall_offset_ms: i64,
    stopped: bool,
    /// Tasks that were polled while the process was stopped.
    waiting: Vec<Waker>,
}

impl Host {
    /// Creates a machine whose random numbers are derived from `seed`.
    pub fn new(name: impl Into<String>, address: IpAddr, seed: u64) -> Self {
        Self(Arc::new(Machine {
            name: name.into(),
            address,
            state: Mutex::new(State { random: seed, wall_offset_ms: 0, stopped: false, waiting: Vec::new() }),
        }))
    }

    /// Returns the machine on which the current task runs.
    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub fn name(&self) -> &str {
        &self.0.name
    }

    pub fn address(&self) -> IpAddr {
        self.0.address
    }

    /// Runs `task` and all tasks that it spawns on this machine.
    pub fn run<F: Future>(&self, task: F) -> HostFuture<F> {
        HostFuture { host: Some(self.clone()), task: Box::pin(task) }
    }

    /// Suspends the process, like SIGSTOP: none of its tasks runs.
    pub fn stop(&self) {
        self.state().stopped = true;
    }

    /// Resumes a suspended process, like SIGCONT.
    pub fn resume(&self) {
        let waiting = {
            let mut state = self.state();
            state.stopped = false;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    pub fn is_stopped(&self) -> bool {
        self.state().stopped
    }

    pub fn set_wall_offset(&self, ms: i64) {
        self.state().wall_offset_ms = ms;
    }

    /// The wall clock in milliseconds.
    pub fn wall_ms(&self) -> u64 {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64;
        (EPOCH_MS + elapsed).saturating_add_signed(self.state().wall_offset_ms)
    }

    /// Returns the next random number (SplitMix64).
    pub fn next_random(&self) -> u64 {
        let mut state = self.state();
        state.random = state.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = state.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn state(&self) -> Guard<'_, State> {
        lock(&self.0.state)
    }
}

/// Binds `task` to the machine of the calling task.
pub fn on_current_host<F: Future>(task: F) -> HostFuture<F> {
    HostFuture { host: Host::current(), task: Box::pin(task) }
}

/// A future bound to a simulated machine. It makes no progress while that machine's process is
/// suspended.
pub struct HostFuture<F> {
    host: Option<Host>,
    task: Pin<Box<F>>,
}

impl<F: Future> Future for HostFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if let Some(host) = &self.host {
            let mut state = host.state();
            if state.stopped {
                state.waiting.push(context.waker().clone());
                return Poll::Pending;
            }
        }
        let _on = CurrentHostGuard(CURRENT.replace(self.host.clone()));
        self.task.as_mut().poll(context)
    }
}

/// Restores the previous current machine when it is dropped, also after a panic.
struct CurrentHostGuard(Option<Host>);

impl Drop for CurrentHostGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}
