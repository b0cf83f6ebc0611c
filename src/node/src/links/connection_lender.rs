//! Lends the probe's connections to orders. An instance that has reached `maxclients` accepts no
//! new connections and could otherwise not be failed over, but the probe is already connected.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cfgserver_io::{Guard, lock};
use cfgserver_model::Address;
use cfgserver_redis::Link;
use tokio::sync::{Notify, OwnedMutexGuard, oneshot};

/// Exclusive access to a connection. Dropping it returns the connection to its owner.
pub type LinkGuard = OwnedMutexGuard<Link>;

/// Wraps a connection that has no other user in a guard.
pub async fn exclusive_link(link: Link) -> LinkGuard {
    Arc::new(tokio::sync::Mutex::new(link)).lock_owned().await
}

/// Passes connections from the probe to orders that need one.
#[derive(Default)]
pub struct ConnectionLender {
    wanted: Mutex<BTreeMap<Address, oneshot::Sender<LinkGuard>>>,
    asked: Notify,
}

impl ConnectionLender {
    /// Borrows the probe's connection to an instance. Returns `None` if none was lent within
    /// `limit`.
    pub async fn borrow(&self, address: Address, limit: Duration) -> Option<LinkGuard> {
        let (lender, lent) = oneshot::channel();
        self.wanted().insert(address, lender);
        self.asked.notify_one();
        tokio::time::timeout(limit, lent).await.ok()?.ok()
    }

    /// Waits until an order needs a connection, and returns the addresses of all instances for
    /// which one is needed.
    pub async fn wait_for_borrowers(&self) -> Vec<Address> {
        self.asked.notified().await;
        self.wanted().keys().copied().collect()
    }

    /// Whether an order waits for a connection to this instance.
    pub fn has_borrower(&self, address: Address) -> bool {
        let mut wanted = self.wanted();
        if wanted.get(&address).is_some_and(oneshot::Sender::is_closed) {
            wanted.remove(&address);
        }
        wanted.contains_key(&address)
    }

    /// Lends a connection to the order waiting for this instance. If that order has stopped
    /// waiting, the guard is dropped, which returns the connection.
    pub fn lend(&self, address: Address, link: LinkGuard) {
        let borrower = self.wanted().remove(&address);
        if let Some(borrower) = borrower {
            _ = borrower.send(link);
        }
    }

    fn wanted(&self) -> Guard<'_, BTreeMap<Address, oneshot::Sender<LinkGuard>>> {
        lock(&self.wanted)
    }
}
