//! A progress bar with rate and time left, and a spinner, drawn on standard error if that is a
//! terminal.

use std::pin::pin;
use std::time::Duration;

use cfgserver_maintenance::planned_work::{DrainPhase, PlannedStatus, SplitPhase};
use indicatif::{ProgressBar, ProgressStyle};

/// How long a request may take before the spinner appears.
const SPINNER_DELAY: Duration = Duration::from_secs(2);
const SPINNER_INTERVAL: Duration = Duration::from_millis(120);

/// Awaits `work`. If that takes long, shows a spinner with `what` and the elapsed time.
pub(crate) async fn with_spinner<T>(what: &'static str, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Ok(done) = tokio::time::timeout(SPINNER_DELAY, &mut work).await {
        return done;
    }
    let style = ProgressStyle::with_template("{spinner} {msg} ({elapsed})");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_spinner());
    let spinner = ProgressBar::new_spinner().with_style(style.tick_chars("-\\|/ "));
    let spinner = spinner.with_message(what).with_elapsed(SPINNER_DELAY);
    loop {
        spinner.tick();
        if let Ok(done) = tokio::time::timeout(SPINNER_INTERVAL, &mut work).await {
            spinner.finish_and_clear();
            return done;
        }
    }
}

/// What a bar counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgressUnit {
    Bytes,
    /// The total is unknown.
    ReceivedBytes,
    Primaries,
    /// The total is unknown.
    Keys,
    CopiedKeys,
}

/// How much of the work is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) unit: ProgressUnit,
    pub(crate) done: u64,
    pub(crate) total: u64,
}

impl Progress {
    /// Returns the progress of the longest kind of work that is under way.
    pub(super) fn of(status: &PlannedStatus) -> Option<Self> {
        let sum = |unit, parts: &mut dyn Iterator<Item = (u64, u64)>| {
            let (done, total) = parts.fold((0, 0), |(done, total), part| (done + part.0, total + part.1));
            (done + total > 0).then_some(Self { unit, done, total })
        };
        let slots = status.redis_clusters.iter().map(|row| (row.bytes_moved, row.bytes_moved + row.bytes_left));
        let copies = status.groups.iter().map(|row| (row.copied_bytes, row.total_bytes));
        let cleaning = status.splits.iter().filter(|row| row.phase == SplitPhase::Cleaning);
        let drains = status.drains.iter().filter(|row| row.phase != DrainPhase::Ready && row.left > 0);
        sum(ProgressUnit::Bytes, &mut slots.chain(copies))
            .or_else(|| sum(ProgressUnit::CopiedKeys, &mut status.merges.iter().map(|row| (row.keys_copied, row.keys))))
            .or_else(|| sum(ProgressUnit::Keys, &mut cleaning.map(|row| (row.keys_seen, 0))))
            .or_else(|| {
                let mut moved = drains.map(|row| (row.primaries.saturating_sub(row.left), row.primaries.max(row.left)));
                sum(ProgressUnit::Primaries, &mut moved)
            })
    }
}

impl ProgressUnit {
    fn style(self) -> ProgressStyle {
        let template = match self {
            Self::Bytes => "[{bar:30}] {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, {eta} left",
            Self::ReceivedBytes => "{spinner} {binary_bytes} received, {binary_bytes_per_sec}, {elapsed}",
            Self::Primaries => "[{bar:30}] {pos} of {len} primaries, {per_sec:1}, {eta} left",
            Self::CopiedKeys => "[{bar:30}] {human_pos} of {human_len} keys, {per_sec:0}, {eta} left",
            Self::Keys => "{spinner} {human_pos} keys checked, {per_sec:0}",
        };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        style.progress_chars("=> ").tick_chars("-\\|/ ")
    }
}

/// The bar of one command. It is erased when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct WorkBar(Option<(ProgressUnit, ProgressBar)>);

impl WorkBar {
    /// Draws the progress, or erases the bar if there is none.
    pub(crate) fn show(&mut self, progress: Option<Progress>) {
        // Start a new bar when the unit changes or progress goes backwards, so that the old rate does not carry over.
        let continues = |(unit, bar): &(ProgressUnit, ProgressBar)| {
            progress.is_some_and(|now| now.unit == *unit && now.done >= bar.position())
        };
        if let Some((_, bar)) = self.0.take_if(|shown| !continues(shown)) {
            bar.finish_and_clear();
        }
        let Some(Progress { unit, done, total }) = progress else {
            return;
        };
        let (_, bar) = self.0.get_or_insert_with(|| {
            let bar = ProgressBar::new(total).with_style(unit.style()).with_position(done);
            // Exclude work that was done before this command started from the rate.
            bar.reset_eta();
            (unit, bar)
        });
        bar.set_length(total.max(done));
        bar.set_position(done);
    }

    /// Hides the bar while `print` writes lines.
    pub(crate) fn around(&self, print: impl FnOnce()) {
        match &self.0 {
            Some((_, bar)) => bar.suspend(print),
            None => print(),
        }
    }
}

impl Drop for WorkBar {
    fn drop(&mut self) {
        self.show(None);
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_maintenance::planned_work::{ClusterRow, DrainRow, MembersRow, SplitRow};

    use super::*;

    #[test]
    fn the_bar_counts_the_longest_kind_of_work() {
        let shown = |status: &PlannedStatus| Progress::of(status).map(|one| (one.unit, one.done, one.total));
        let mut status = PlannedStatus::default();
        assert_eq!(shown(&status), None);
        status.drains.push(DrainRow { primaries: 12, left: 9, ..DrainRow::default() });
        assert_eq!(shown(&status), Some((ProgressUnit::Primaries, 3, 12)));
        status.splits.push(SplitRow { phase: SplitPhase::Cleaning, keys_seen: 70, ..SplitRow::default() });
        assert_eq!(shown(&status), Some((ProgressUnit::Keys, 70, 0)));
        status.groups.push(MembersRow { copied_bytes: 10, total_bytes: 40, ..MembersRow::default() });
        status.redis_clusters.push(ClusterRow { bytes_moved: 100, bytes_left: 200, ..ClusterRow::default() });
        assert_eq!(shown(&status), Some((ProgressUnit::Bytes, 110, 340)));
    }
}
