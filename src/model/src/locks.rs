//! Locks whose order debug builds check.
//!
//! Two threads that take two locks in opposite orders deadlock only when their timing is unlucky, so tests rarely see
//! it. A debug build therefore remembers each pair of locks that was ever nested, and panics at the first acquisition
//! that closes a cycle, whether or not another thread is waiting.
//!
//! Locks are told apart by the type that they guard. Holding two locks of one type is a cycle too: that includes
//! reading a watch channel twice, which deadlocks if a sender arrives in between.

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`, ignoring poisoning. Use only for data that a panic cannot leave half updated.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "this is the one place")]
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> Guard<'_, T> {
    Checked::acquire::<Mutex<T>>(|| mutex.lock().unwrap_or_else(PoisonError::into_inner))
}

/// The guard of a locked mutex.
pub type Guard<'a, T> = Checked<MutexGuard<'a, T>>;

/// The guard of any blocking lock, which takes part in the order check while it lives.
pub struct Checked<G> {
    guard: G,
    _held: Held,
}

impl<G> Checked<G> {
    /// Takes a lock of kind `Lock` by calling `acquire`.
    #[track_caller]
    pub fn acquire<Lock: ?Sized>(acquire: impl FnOnce() -> G) -> Self {
        let _held = Held::new::<Lock>();
        Self { guard: acquire(), _held }
    }
}

impl<G: Deref> Deref for Checked<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Checked<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

/// Declares that this thread holds a lock, for callbacks that a library runs under its own lock.
pub struct Held {
    #[cfg(debug_assertions)]
    name: order::LockName,
    _on_this_thread: PhantomData<MutexGuard<'static, ()>>,
}

impl Held {
    #[track_caller]
    #[cfg_attr(not(debug_assertions), expect(clippy::extra_unused_type_parameters))]
    pub fn new<Lock: ?Sized>() -> Self {
        Self {
            #[cfg(debug_assertions)]
            name: order::enter(std::any::type_name::<Lock>()),
            _on_this_thread: PhantomData,
        }
    }
}

#[cfg(debug_assertions)]
mod order {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::panic::Location;
    use std::sync::{Mutex, PoisonError};

    pub(super) type LockName = &'static str;

    /// For each lock, the locks that were taken under it, and where that first happened.
    type Nestings = BTreeMap<LockName, BTreeMap<LockName, &'static Location<'static>>>;

    static NESTINGS: Mutex<Nestings> = Mutex::new(BTreeMap::new());

    thread_local! {
        static HELD: RefCell<Vec<LockName>> = const { RefCell::new(Vec::new()) };
    }

    #[track_caller]
    pub(super) fn enter(inner: LockName) -> LockName {
        // Checking the innermost held lock suffices: the outer ones are already ordered before it.
        if let Ok(Some(outer)) = HELD.try_with(|held| held.borrow().last().copied())
            && let Some(cycle) = nest(outer, inner, Location::caller())
        {
            panic!("lock order violated: {inner} is taken under {outer}{cycle}");
        }
        _ = HELD.try_with(|held| held.borrow_mut().push(inner));
        inner
    }

    impl Drop for super::Held {
        fn drop(&mut self) {
            _ = HELD.try_with(|held| held.borrow_mut().retain(|name| *name != self.name));
        }
    }

    /// Records a nesting, or describes the earlier ones that it contradicts.
    #[expect(clippy::disallowed_methods, reason = "the checker cannot check itself")]
    fn nest(outer: LockName, inner: LockName, at: &'static Location<'static>) -> Option<String> {
        let mut nestings = NESTINGS.lock().unwrap_or_else(PoisonError::into_inner);
        if nestings.get(outer).is_some_and(|under| under.contains_key(inner)) {
            return None;
        }
        let cycle = path(&nestings, inner, outer);
        if cycle.is_none() {
            nestings.entry(outer).or_default().insert(inner, at);
        }
        cycle
    }

    fn path(nestings: &Nestings, from: LockName, to: LockName) -> Option<String> {
        if from == to {
            return Some(String::new());
        }
        nestings.get(from)?.iter().find_map(|(next, at)| {
            let rest = path(nestings, next, to)?;
            Some(format!("; {at} takes {next} under {from}{rest}"))
        })
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    /// A lock of its own type for each `N`, because the order is shared by all tests of a process.
    fn numbered<const N: usize>() -> Mutex<[(); N]> {
        Mutex::new([(); N])
    }

    #[test]
    fn locks_may_nest_in_one_order_and_be_released_in_any() {
        let (outer, inner) = (numbered::<1>(), numbered::<2>());
        let (first, second) = (lock(&outer), lock(&inner));
        drop(first);
        drop(second);
        drop(lock(&inner));
        let both = (lock(&outer), lock(&inner));
        assert_eq!((both.0.len(), both.1.len()), (1, 2));
    }

    #[test]
    #[should_panic(expected = "lock order violated")]
    fn a_cycle_panics_although_its_parts_never_ran_at_the_same_time() {
        let (a, b, c) = (numbered::<3>(), numbered::<4>(), numbered::<5>());
        std::thread::scope(|scope| _ = scope.spawn(|| drop((lock(&a), lock(&b)))));
        drop((lock(&b), lock(&c)));
        drop((lock(&c), lock(&a)));
    }

    #[test]
    #[should_panic(expected = "lock order violated")]
    fn a_lock_under_itself_panics_instead_of_hanging() {
        let mutex = numbered::<6>();
        drop((lock(&mutex), lock(&mutex)));
    }
}
