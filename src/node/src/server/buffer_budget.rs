//! One bound on the memory that all clients without a password hold together: unfinished and waiting requests, unsent
//! replies, and subscriptions.
//!
//! Each connection has a small allowance outside the bound. Lookups fit into it, so they work even when the budget is
//! used up, and take no lock. From half of the bound on, connections produce no more output than they can send. A
//! connection that would exceed the bound is closed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cfgserver_io::lock;

/// Bytes that a connection may hold without being charged.
pub(super) const ALLOWANCE: usize = 4 << 10;

pub(super) struct BufferBudget {
    bytes_max: usize,
    used: Mutex<Used>,
    is_tight: AtomicBool,
}

#[derive(Default)]
struct Used {
    bytes: usize,
    /// Size and number of holders of each shared buffer. It counts once, however many clients are receiving it.
    shared: BTreeMap<BufferId, (usize, usize)>,
}

/// The address of a buffer's end, which stays the same while its start is being sent.
type BufferId = usize;

/// The budget has no room for a connection's buffers.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OverBudget;

impl BufferBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, used: Mutex::default(), is_tight: AtomicBool::new(false) }
    }

    /// Whether more than half of the budget is used.
    pub(super) fn is_tight(&self) -> bool {
        self.is_tight.load(Ordering::Relaxed)
    }
}

/// One connection's part of the budget, which is returned when this is dropped.
pub(super) struct BudgetShare {
    budget: Arc<BufferBudget>,
    own: usize,
    shared: Vec<BufferId>,
}

impl BudgetShare {
    pub(super) fn new(budget: Arc<BufferBudget>) -> Self {
        Self { budget, own: 0, shared: Vec::new() }
    }

    /// Records that the connection now holds `own` bytes of its own, and these buffers that others may hold too.
    /// Fails if that is more than before and exceeds the bound.
    pub(super) fn set<'a>(&mut self, own: usize, shared: impl Iterator<Item = &'a Bytes>) -> Result<(), OverBudget> {
        let (own, mut shared) = (own.saturating_sub(ALLOWANCE), shared.peekable());
        if own == self.own && self.shared.is_empty() && shared.peek().is_none() {
            return Ok(());
        }
        let mut used = lock(&self.budget.used);
        let before = used.bytes;
        used.bytes = used.bytes + own - std::mem::replace(&mut self.own, own);
        let held = shared.map(|buffer| used.hold(buffer)).collect();
        for id in std::mem::replace(&mut self.shared, held) {
            used.release(id);
        }
        let bytes_max = self.budget.bytes_max;
        self.budget.is_tight.store(used.bytes > bytes_max / 2, Ordering::Relaxed);
        if used.bytes > before.max(bytes_max) {
            return Err(OverBudget);
        }
        Ok(())
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        _ = self.set(0, std::iter::empty());
    }
}

impl Used {
    fn hold(&mut self, buffer: &Bytes) -> BufferId {
        let id = buffer.as_ptr_range().end.addr();
        let (size, holders) = self.shared.entry(id).or_default();
        self.bytes += buffer.len().saturating_sub(*size);
        (*size, *holders) = (buffer.len().max(*size), *holders + 1);
        id
    }

    fn release(&mut self, id: BufferId) {
        let Some((size, holders)) = self.shared.get_mut(&id) else {
            return;
        };
        *holders -= 1;
        if *holders == 0 {
            self.bytes -= *size;
            self.shared.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{empty, once};

    use super::*;

    #[test]
    fn only_growth_beyond_the_allowance_and_the_bound_is_refused() {
        let budget = Arc::new(BufferBudget::new(1_000));
        let [mut first, mut second] = [(); 2].map(|()| BudgetShare::new(budget.clone()));
        assert_eq!(first.set(ALLOWANCE + 1_000, empty()), Ok(()));
        assert!(budget.is_tight());
        assert_eq!(second.set(ALLOWANCE, empty()), Ok(()));
        assert_eq!(second.set(ALLOWANCE + 100, empty()), Err(OverBudget));
        assert_eq!(first.set(ALLOWANCE + 999, empty()), Ok(()));
        drop(first);
        assert!(!budget.is_tight());
        assert_eq!(second.set(ALLOWANCE + 1_000, empty()), Ok(()));
    }

    #[test]
    fn a_shared_reply_counts_once_until_its_last_client_has_it() {
        let budget = Arc::new(BufferBudget::new(1_000));
        let (list, newer) = (Bytes::from(vec![0; 800]), Bytes::from(vec![0; 800]));
        let [mut first, mut second, mut third] = [(); 3].map(|()| BudgetShare::new(budget.clone()));
        assert_eq!(first.set(0, once(&list.slice(700..))), Ok(()));
        assert_eq!(second.set(0, once(&list)), Ok(()));
        drop(second);
        assert_eq!(third.set(0, once(&newer)), Err(OverBudget));
        drop((first, third));
        assert_eq!(lock(&budget.used).bytes, 0);
    }
}
