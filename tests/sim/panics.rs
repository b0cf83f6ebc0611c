//! Turns a panic anywhere in a simulation into a failure of its seed, also one that tokio confines to a task.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

thread_local! {
    static IS_SIMULATING: Cell<bool> = const { Cell::new(false) };
    static FIRST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs a simulation on this thread, and returns a panic as an error instead of printing it.
pub(crate) fn catch(simulation: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    install_hook();
    FIRST.set(None);
    IS_SIMULATING.set(true);
    let result = catch_unwind(AssertUnwindSafe(simulation));
    IS_SIMULATING.set(false);
    result.unwrap_or_else(|_| Err(format!("panicked: {}", take().unwrap_or_default())))
}

/// The first panic of this thread's simulation since the last call.
pub(crate) fn take() -> Option<String> {
    FIRST.take()
}

fn install_hook() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let default = take_hook();
        set_hook(Box::new(move |panic| {
            if IS_SIMULATING.get() {
                FIRST.with_borrow_mut(|first| _ = first.get_or_insert_with(|| panic.to_string()));
            } else {
                default(panic);
            }
        }));
    });
}
