//! Runs futures by the virtual clock, one after the other and always in the same order.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{self, Poll, Wake, Waker};

use futures_util::future::BoxFuture;

use super::node::Context;
use super::world::{Event, World};

/// What a run must not exceed: a task that spins.
const EVENTS_MAX: u64 = 3_000_000;

/// The world, as tasks share it.
#[derive(Clone)]
pub(super) struct Sim(Arc<Mutex<World>>);

pub(super) struct Task {
    /// The node of cfgserver with which it dies.
    node: Option<Arc<Context>>,
    future: BoxFuture<'static, ()>,
    woken: Arc<Woken>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Task {
    /// Polls the future if it was woken. Returns whether it goes on.
    fn run(&mut self) -> bool {
        if !self.woken.0.swap(false, Ordering::Relaxed) {
            return true;
        }
        let waker = Waker::from(self.woken.clone());
        let is_alive = self.node.as_ref().is_none_or(|node| node.is_alive());
        is_alive && self.future.as_mut().poll(&mut task::Context::from_waker(&waker)).is_pending()
    }
}

impl Sim {
    pub(super) fn new(world: World) -> Self {
        Self(Arc::new(Mutex::new(world)))
    }

    pub(super) fn with<T>(&self, act: impl FnOnce(&mut World) -> T) -> T {
        // The story of a run that panicked is still wanted.
        act(&mut self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
    }

    pub(super) fn now(&self) -> u64 {
        self.with(|world| world.now)
    }

    pub(super) fn within(&self, low: u64, high: u64) -> u64 {
        self.with(|world| world.chance.within(low, high))
    }

    pub(super) fn permille(&self, share: u64) -> bool {
        self.with(|world| world.chance.permille(share))
    }

    pub(super) fn spawn(&self, node: Option<Arc<Context>>, future: impl Future<Output = ()> + Send + 'static) {
        let task = Task { node, future: Box::pin(future), woken: Arc::new(Woken(AtomicBool::new(true))) };
        self.with(|world| world.spawned.push(task));
    }

    pub(super) fn sleep(&self, ms: u64) -> impl Future<Output = ()> + Send + use<> {
        let (sim, end, mut is_set) = (self.clone(), self.now() + ms, false);
        poll_fn(move |task| {
            sim.with(|world| {
                if world.now >= end {
                    return Poll::Ready(());
                }
                if !std::mem::replace(&mut is_set, true) {
                    world.push(end, Event::Wake(task.waker().clone()));
                }
                Poll::Pending
            })
        })
    }

    /// Sleeps for a time between two bounds.
    pub(super) async fn linger(&self, low_ms: u64, high_ms: u64) {
        self.sleep(self.within(low_ms, high_ms)).await;
    }

    /// Sleeps, but not beyond a new state or leader for which `is_over` holds.
    pub(super) async fn sleep_unless(&self, ms: u64, is_over: impl Fn(&World) -> bool) {
        let mut sleep = Box::pin(self.sleep(ms));
        poll_fn(|task| {
            if self.with(|world| is_over(world)) {
                return Poll::Ready(());
            }
            self.with(|world| world.watchers.push(task.waker().clone()));
            sleep.as_mut().poll(task)
        })
        .await;
    }

    /// Waits until something holds. Returns whether it does in time.
    pub(super) async fn until(&self, limit_ms: u64, holds: impl Fn(&World) -> bool) -> bool {
        let end = self.now() + limit_ms;
        while !self.with(|world| holds(world)) {
            if self.now() >= end {
                return false;
            }
            self.sleep(50).await;
        }
        true
    }

    /// Runs all tasks until the run has ended.
    pub(super) fn run(&self) -> Result<(), String> {
        let mut tasks = Vec::new();
        for _ in 0..EVENTS_MAX {
            if let Some(end) = self.with(|world| world.end.clone()) {
                return end;
            }
            self.with(|world| tasks.append(&mut world.spawned));
            match tasks.iter().any(|task| task.woken.0.load(Ordering::Relaxed)) {
                true => tasks.retain_mut(Task::run),
                false => self.with(World::step),
            }
        }
        Err("it never ends".to_owned())
    }
}
