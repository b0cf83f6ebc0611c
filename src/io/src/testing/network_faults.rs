//! Fault injection for the simulated network: one-way partitions, and machines that refuse
//! connections.
//!
//! There is one network per thread. A partition loses no bytes: as with TCP retransmission, they
//! arrive when it heals, even if their connection was closed in the meantime.
//!
//! Latency is simulated by turmoil's links, and power loss by turmoil's partitions, which do drop
//! bytes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::IpAddr;
use std::task::{Context, Poll, Waker};

/// One direction of a network link, as (source, destination). Each direction can be partitioned
/// separately.
pub type LinkDirection = (IpAddr, IpAddr);

#[derive(Default)]
struct NetworkFaults {
    cuts: BTreeSet<LinkDirection>,
    refusing: BTreeSet<IpAddr>,
    silent: BTreeSet<IpAddr>,
    dying: Option<IpAddr>,
    waiting: Vec<Waker>,
}

thread_local! {
    static FAULTS: RefCell<NetworkFaults> = RefCell::default();
}

/// Removes all faults. Called before and after a simulation run.
pub fn clear() {
    change(|faults| {
        faults.cuts.clear();
        faults.refusing.clear();
        faults.silent.clear();
        faults.dying = None;
    });
}

/// Partitions this direction: its bytes are delayed until it heals.
pub fn partition(way: LinkDirection) {
    change(|faults| _ = faults.cuts.insert(way));
}

/// Heals a partition and delivers the delayed bytes.
pub fn heal(way: LinkDirection) {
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

/// Sets the machines that acknowledge nothing, because they have no power.
pub fn set_silent(machines: BTreeSet<IpAddr>) {
    FAULTS.with_borrow_mut(|faults| faults.silent = machines);
}

pub(crate) fn is_silent(machine: IpAddr) -> bool {
    FAULTS.with_borrow(|faults| faults.silent.contains(&machine))
}

/// Marks the machine whose process is being killed, so that its connections are closed in the order
/// in which they were opened. tokio would drop the tasks in an order that differs between runs.
pub fn set_dying(machine: Option<IpAddr>) {
    change(|faults| faults.dying = machine);
}

pub(crate) fn is_dying(machine: IpAddr) -> bool {
    FAULTS.with_borrow(|faults| faults.dying == Some(machine))
}

/// Whether bytes are delivered in this direction.
pub fn is_open(way: LinkDirection) -> bool {
    FAULTS.with_borrow(|faults| !faults.cuts.contains(&way))
}

/// Returns all directions that are currently partitioned.
pub fn partitions() -> Vec<LinkDirection> {
    FAULTS.with_borrow(|faults| faults.cuts.iter().copied().collect())
}

pub fn refuses(machine: IpAddr) -> bool {
    FAULTS.with_borrow(|faults| faults.refusing.contains(&machine))
}

/// Resolves when bytes are delivered in this direction.
pub(crate) async fn open(way: LinkDirection) {
    poll_fn(|context| poll_open(way, context)).await;
}

pub(crate) fn poll_open(way: LinkDirection, context: &mut Context<'_>) -> Poll<()> {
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
