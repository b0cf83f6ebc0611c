//! openraft's async runtime: tokio, with longer RPC timeouts.
//!
//! openraft times out an RPC after the heartbeat interval or the minimum election timeout. With a
//! slow link or disk, the reply arrives later and would be dropped. This runtime extends those
//! timeouts, so that only the ones in `network` apply.

use std::time::Duration;

use cfgserver_model::defects::{self, Mutation};
use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime;
use openraft::{OptionalSend, TokioInstant};

#[cfg(feature = "sim")]
use super::simulated::{SimulatedHostWatch as Watched, chance, on_current_host};

/// Lower bound for openraft's RPC timeouts. Longer than every timeout in `network`, which ends each
/// RPC first.
const RPC_TIMEOUT_FLOOR: Duration = Duration::from_secs(30);

#[cfg(feature = "sim")]
type Chance = super::simulated::SimulatedHostRng;
#[cfg(not(feature = "sim"))]
type Chance = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
#[cfg(not(feature = "sim"))]
type Watched = <TokioRuntime as AsyncRuntime>::Watch;

#[cfg(not(feature = "sim"))]
fn on_current_host<T>(task: T) -> T {
    task
}

#[cfg(not(feature = "sim"))]
fn chance() -> Chance {
    TokioRuntime::thread_rng()
}

/// openraft's source of tasks, time and randomness.
#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = Chance;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = Watched;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(on_current_host(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    /// Extends the timeout. openraft uses this function only for RPCs to other nodes.
    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        let least = if defects::is_on(Mutation::SlowAnswersDropped) {
            Duration::ZERO
        } else {
            RPC_TIMEOUT_FLOOR
        };
        TokioRuntime::timeout(duration.max(least), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        chance()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
