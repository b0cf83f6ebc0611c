//! Access to the clock, sockets, tasks, threads, random numbers, secret files, standard output and the log.
//!
//! No other crate reads time, opens a socket, spawns a task or draws a random number. So a simulation only has to
//! replace these modules. It must not know about Redis, Raft or fleets.
#![allow(clippy::disallowed_types, reason = "this crate wraps them")]

use std::sync::{Mutex, MutexGuard, PoisonError};

pub mod clock;
pub mod net;
pub mod output;
pub mod random;
pub mod runtime;
pub mod secret;
pub mod service_manager;
pub mod tasks;
pub mod telemetry;
pub mod testing;
pub mod tls;
pub mod watch;

/// Prints a line to standard error. A reader that had enough (`2>&1 | head`) is no fault.
#[macro_export]
macro_rules! complain {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stderr(), $($text)*);
    }};
}

/// Locks `mutex`, poisoned or not: for data that no code leaves half changed when it panics.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
