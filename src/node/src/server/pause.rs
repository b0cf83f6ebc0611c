//! `CLIENT PAUSE`: suspends client requests. Peer requests are never paused.

use std::sync::atomic::{AtomicU64, Ordering};

use cfgserver_api::commands::{PauseScope, is_replicated};
use cfgserver_io::clock::Clock;
use cfgserver_io::watch;
use cfgserver_model::Instant;
use cfgserver_model::resp::Request;

/// A pause: which requests wait, and until when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pause {
    until: Instant,
    held: PauseScope,
}

#[derive(Default)]
pub(super) struct Pauses {
    pause: watch::Sender<Option<Pause>>,
    /// When the latest pause ends or ended. Every request checks this first, without a lock: pauses are rare.
    until: AtomicU64,
}

impl Pauses {
    /// Starts a pause. An active pause can be extended or widened, but never shortened or narrowed.
    pub(super) fn begin(&self, until: Instant, held: PauseScope, now: Instant) {
        self.until.fetch_max(until.0, Ordering::Relaxed);
        self.pause.send_modify(|pause| {
            let new = match pause.filter(|pause| pause.until > now) {
                Some(old) => Pause { until: old.until.max(until), held: old.held.max(held) },
                None => Pause { until, held },
            };
            *pause = Some(new);
        });
    }

    pub(super) fn end(&self) {
        self.pause.send_replace(None);
    }

    /// Returns the active pause that applies to this request, if any.
    pub(super) fn affecting(&self, request: &Request, now: Instant) -> Option<Pause> {
        if now.0 >= self.until.load(Ordering::Relaxed) {
            return None;
        }
        let pause = *self.pause.borrow();
        pause.filter(|pause| now < pause.until && (pause.held == PauseScope::All || is_replicated(request)))
    }

    /// Resolves when `pause` has ended or was replaced.
    pub(super) async fn wait_until_over(&self, pause: Pause, clock: &Clock) {
        let mut changes = self.pause.subscribe();
        let changed = changes.wait_for(|now| *now != Some(pause));
        tokio::select! {
            biased;
            _ = changed => {}
            () = clock.sleep_until(pause.until) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn request(name: &'static str) -> Request {
        Request(vec![Bytes::from_static(name.as_bytes())])
    }

    #[test]
    fn a_later_pause_neither_shortens_nor_weakens_the_one_in_force() {
        let (pauses, now) = (Pauses::default(), Instant(1_000));
        let holds = |name, at| pauses.affecting(&request(name), Instant(at)).is_some();
        pauses.begin(Instant(1_500), PauseScope::Publish, now);
        assert!(holds("publish", 1_499) && !holds("PING", 1_499) && !holds("PUBLISH", 1_500));
        pauses.begin(Instant(1_100), PauseScope::All, now);
        assert!(holds("PING", 1_499));
        pauses.begin(Instant(1_600), PauseScope::Publish, now);
        assert!(holds("PING", 1_599) && !holds("PING", 1_600));
        pauses.begin(Instant(1_800), PauseScope::Publish, Instant(1_700));
        assert!(!holds("PING", 1_750), "the pause before is over");
        pauses.end();
        assert!(!holds("PUBLISH", 1_750));
    }
}
