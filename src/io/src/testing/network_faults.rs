//! Faults of the simulated network: directions that are cut, and machines that refuse connections.
//!
//! There is one network per thread. A cut loses no bytes: they are held back, as TCP would send them again, and arrive
//! when the cut ends, even if their connection was closed meanwhile.
//! What does not live here: latency (turmoil's links), and machines that lose power (turmoil's partitions, which lose
//! bytes).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::IpAddr;
use std::task::{Context, Poll, Waker};

/// A direction that can be cut: from the first machine to the second.
pub type Way = (IpAddr, IpAddr);

#[derive(Default)]
struct NetworkFaults {
    cuts: BTreeSet<Way>,
    refusing: BTreeSet<IpAddr>,
    dying: Option<IpAddr>,
    waiting: Vec<Waker>,
}

thread_local! {
    static FAULTS: RefCell<NetworkFaults> = RefCell::default();
}

/// Removes all faults: before and after a run.
pub fn clear() {
    change(|faults| {
        faults.cuts.clear();
        faults.refusing.clear();
        faults.dying = None;
    });
}

/// Holds back all bytes in this direction.
pub fn cut(way: Way) {
    change(|faults| _ = faults.cuts.insert(way));
}

/// Ends a cut. The bytes that were held back are delivered.
pub fn mend(way: Way) {
    change(|faults| _ = faults.cuts.remove(&way));
}

/// Sets whether a machine refuses connections, as a kernel does when no process listens.
pub fn refuse(machine: IpAddr, refuses: bool) {
    change(|faults| {
        if refuses {
            faults.refusing.insert(machine);
        } else {
            faults.refusing.remove(&machine);
        }
    });
}

/// Sets the machine whose process is being ended. Its connections are closed in the order in which they were opened:
/// tokio drops the tasks in an order that differs between runs.
pub fn dies(machine: Option<IpAddr>) {
    change(|faults| faults.dying = machine);
}

pub(crate) fn is_dying(machine: IpAddr) -> bool {
    FAULTS.with_borrow(|faults| faults.dying == Some(machine))
}

/// Whether bytes are delivered in this direction.
pub fn is_open(way: Way) -> bool {
    FAULTS.with_borrow(|faults| !faults.cuts.contains(&way))
}

/// All directions that are cut.
pub fn cuts() -> Vec<Way> {
    FAULTS.with_borrow(|faults| faults.cuts.iter().copied().collect())
}

pub fn refuses(machine: IpAddr) -> bool {
    FAULTS.with_borrow(|faults| faults.refusing.contains(&machine))
}

/// Resolves when bytes are delivered in this direction.
pub(crate) async fn open(way: Way) {
    poll_fn(|context| poll_open(way, context)).await;
}

pub(crate) fn poll_open(way: Way, context: &mut Context<'_>) -> Poll<()> {
    if is_open(way) {
        return Poll::Ready(());
    }
    FAULTS.with_borrow_mut(|faults| faults.waiting.push(context.waker().clone()));
    Poll::Pending
}

fn change(what: impl FnOnce(&mut NetworkFaults)) {
    let waiting = FAULTS.with_borrow_mut(|faults| {
        what(faults);
        std::mem::take(&mut faults.waiting)
    });
    waiting.into_iter().for_each(Waker::wake);
}
