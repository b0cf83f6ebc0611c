//! Deletes the keys of the other half after a split.
//!
//! `cfgserver_maintenance::planned_work` decides which keys are deleted, and when.

use bytes::Bytes;
use cfgserver_maintenance::planned_work::{CleanupBatch, CleanupResult, KeyFate, key_fate, may_delete};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{DurationMs, GroupName, Term};
use cfgserver_state::State;

use crate::conversations::key_scan::{KeyConnection, ScanBatch, refusal};
use crate::conversations::{InstanceConnection, LeaderContext, QUERY_TIMEOUT, may_send_orders};

/// How long the cleanup goes on before it reports its progress, and planned work decides again whether it may.
const BATCH_MS: DurationMs = 500;

/// The connection that is kept between the batches of a cleanup.
pub type ScanConnection = Option<Box<dyn InstanceConnection>>;

/// Scans a group's keys for a while, and deletes those that belong to another group.
pub async fn clean_up_batch(
    context: &dyn LeaderContext,
    term: Term,
    order: &CleanupBatch,
    kept: &mut ScanConnection,
) -> Result<CleanupResult, String> {
    let group = context.state().group(order.group).cloned().ok_or("the group no longer exists")?;
    let mut connection = match kept.take().filter(|link| Some(&link.last_info().run_id) == order.process.as_ref()) {
        Some(link) => KeyConnection::on(context, group.primary, link),
        None if may_send_orders(context, &group).await => KeyConnection::open(context, term, &group).await?,
        None => return Err("this cluster is in observe-only mode".to_owned()),
    };
    let until = context.now().plus(BATCH_MS);
    let mut result = CleanupResult { next: order.from.clone(), pace: order.pace, ..CleanupResult::default() };
    while let Some(batch) = connection.scan(result.next.as_ref(), result.pace).await? {
        delete_others(context, (order, &group.name), &mut connection, &batch, &mut result).await?;
        result.next = batch.next;
        connection.rest_after_deleting(&mut result.pace).await?;
        if result.next.is_none() || context.now() >= until {
            break;
        }
    }
    *kept = Some(connection.into_link());
    Ok(result)
}

async fn delete_others(
    context: &dyn LeaderContext,
    (order, group): (&CleanupBatch, &GroupName),
    connection: &mut KeyConnection<'_>,
    batch: &ScanBatch,
    result: &mut CleanupResult,
) -> Result<(), String> {
    // The pool may have changed while the keys were read.
    let state = context.state();
    let pool = state.pool(order.pool.as_str()).ok_or("the pool no longer exists")?;
    let split = pool.splits.get(&order.split).filter(|split| split.is_cleaning()).ok_or("the split has ended")?;
    let mut unlink = vec![Bytes::from_static(b"UNLINK")];
    for key in &batch.keys {
        match key_fate(pool, split, group, key, order.chars) {
            KeyFate::Deleted => unlink.push(key.clone()),
            KeyFate::Unsure => result.unsure += 1,
            KeyFate::Stays => {}
        }
    }
    result.scanned += batch.keys.len() as u64;
    if unlink.len() == 1 {
        return Ok(());
    }
    let process = connection.info().run_id.clone();
    let is_wanted = |now: &State| {
        let is_same = now.pool(order.pool.as_str()).is_some_and(|present| present.version == pool.version);
        is_same && may_delete(now, |group| context.seen(group), order, &process, context.times().wall)
    };
    let requests = [request(["SELECT", &batch.database().to_string()]), unlink];
    match connection.change(&requests, &is_wanted, QUERY_TIMEOUT).await?.last() {
        Some(Reply::Integer(deleted)) => result.deleted += deleted.unsigned_abs(),
        other => return Err(refusal("UNLINK", other)),
    }
    Ok(())
}
