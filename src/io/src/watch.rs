//! Watch channels: tokio's, or in a simulation a variant that wakes its receivers in the same order in each run.
//!
//! A channel has a lock, which is held while its value is borrowed and while a closure looks at it. Debug builds
//! check the order of that lock like any other ([`cfgserver_model::locks`]).
#![allow(clippy::disallowed_methods, reason = "this module wraps them")]

#[cfg(feature = "sim")]
mod ordered;

use cfgserver_model::locks::{Checked, Held};
#[cfg(feature = "sim")]
use ordered as unchecked;
#[cfg(not(feature = "sim"))]
use tokio::sync::watch as unchecked;
use tokio::sync::watch::error::{RecvError, SendError};

/// A borrowed value. Senders block until it is dropped.
pub type Ref<'a, T> = Checked<tokio::sync::watch::Ref<'a, T>>;

pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

#[derive(Debug, Default)]
pub struct Sender<T>(unchecked::Sender<T>);

impl<T> Sender<T> {
    pub fn new(value: T) -> Self {
        Self(unchecked::Sender::new(value))
    }

    /// Adds a receiver for which the current value counts as seen.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver(self.0.subscribe())
    }

    #[track_caller]
    pub fn borrow(&self) -> Ref<'_, T> {
        Checked::acquire::<Self>(|| self.0.borrow())
    }

    /// Changes the value. Fails without receivers.
    #[track_caller]
    pub fn send(&self, value: T) -> Result<(), SendError<T>> {
        let _held = Held::new::<Self>();
        self.0.send(value)
    }

    #[track_caller]
    pub fn send_replace(&self, value: T) -> T {
        let _held = Held::new::<Self>();
        self.0.send_replace(value)
    }

    #[track_caller]
    pub fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        let _held = Held::new::<Self>();
        self.0.send_modify(modify);
    }

    /// Changes the value in place. `modify` returns whether it has changed something; only then receivers are woken.
    #[track_caller]
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let _held = Held::new::<Self>();
        self.0.send_if_modified(modify)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[derive(Debug)]
pub struct Receiver<T>(unchecked::Receiver<T>);

impl<T> Receiver<T> {
    #[track_caller]
    pub fn borrow(&self) -> Ref<'_, T> {
        Checked::acquire::<Sender<T>>(|| self.0.borrow())
    }

    /// Returns the value, and marks it as seen.
    #[track_caller]
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        Checked::acquire::<Sender<T>>(|| self.0.borrow_and_update())
    }

    /// Whether there is a value that was not seen. Fails without senders.
    pub fn has_changed(&self) -> Result<bool, RecvError> {
        self.0.has_changed()
    }

    pub fn mark_changed(&mut self) {
        self.0.mark_changed();
    }

    pub fn mark_unchanged(&mut self) {
        self.0.mark_unchanged();
    }

    /// Resolves when there is a value that was not seen, and marks it as seen.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        self.0.changed().await
    }

    /// Resolves when the value satisfies `condition`, which runs under the channel's lock.
    pub async fn wait_for(&mut self, mut condition: impl FnMut(&T) -> bool) -> Result<Ref<'_, T>, RecvError> {
        let checked = |value: &T| {
            let _held = Held::new::<Sender<T>>();
            condition(value)
        };
        let value = self.0.wait_for(checked).await?;
        Ok(Checked::acquire::<Sender<T>>(|| value))
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::lock;

    #[tokio::test]
    #[should_panic(expected = "lock order violated")]
    async fn a_condition_must_not_take_a_lock_under_which_the_value_is_sent() {
        struct Applied;
        let (gate, (sender, mut receiver)) = (Mutex::new(Applied), channel(Applied));
        {
            let _gate = lock(&gate);
            sender.send_replace(Applied);
        }
        _ = receiver.wait_for(|_| matches!(*lock(&gate), Applied)).await;
    }
}
