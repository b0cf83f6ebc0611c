//! Counts the writes of a group that would not fit joined pools, while an operator checks its pool.

use std::time::Duration;

use anyhow::Context as _;

use super::super::Keeper;
use super::super::kept::Kept;
use super::notes::head;
use super::primary::REPLY_LIMIT;
use super::streams::OwnFeed;
use crate::core::joined::{Item, Units, unfit};
use crate::core::keepers::{CheckReport, CheckedGroup};
use crate::core::model::Timestamp;
use crate::platform::lock;
use crate::redis::{Link, Target};

const RETRY: Duration = Duration::from_millis(200);

/// Counts for each check, until the task is dropped.
pub(super) async fn check(keeper: &Keeper, kept: &Kept) {
    let mut wanted = kept.wanted.subscribe();
    while let Ok(Some(until)) = wanted
        .wait_for(|group| group.checked_until.is_some())
        .await
        .map(|group| group.checked_until)
    {
        let counting = async {
            _ = count(keeper, kept, until).await;
            tokio::time::sleep(RETRY).await;
        };
        tokio::select! {
            () = Box::pin(counting) => {}
            _ = wanted.wait_for(|group| group.checked_until != Some(until)) => {}
        }
    }
}

async fn count(keeper: &Keeper, kept: &Kept, until: Timestamp) -> anyhow::Result<()> {
    let group = kept.wanted.borrow().clone();
    let target = Target::new(*group.sources.last().context("no primary")?, &group.login).with_tls(&keeper.config.tls);
    let (id, byte) = head(&mut Link::connect(&target, REPLY_LIMIT).await?).await?;
    let mut feed = OwnFeed::behind(kept, &id, byte).context("another history")?;
    let (mut units, mut parts) = (Units::without_waiting(), Vec::new());
    loop {
        feed.take(&parts, |command| units.take(command.words, command.end))?;
        {
            let mut report = lock(&keeper.joined.check);
            report.take_if(|report| report.until != until);
            let report = report.get_or_insert_with(|| CheckReport {
                until,
                ..CheckReport::default()
            });
            add(report.groups.entry(kept.name.clone()).or_default(), &mut units);
        }
        parts = feed.receive().await.context("another history")?;
    }
}

fn add(counts: &mut CheckedGroup, units: &mut Units) {
    counts.is_read = true;
    let of_clients = std::iter::from_fn(|| units.next(0)).filter(|unit| unit.mark().is_none());
    for item in of_clients
        .flat_map(|unit| unit.items)
        .filter(|item| !matches!(item, Item::Signal(_)))
    {
        counts.writes += 1;
        if let Some(why) = unfit(&item) {
            *counts.unfit.entry(why).or_default() += 1;
        }
    }
}
