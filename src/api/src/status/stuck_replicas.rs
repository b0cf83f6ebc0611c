//! Tells a replica that never gets in sync from one whose resync merely takes long, and names the likely cause.

use std::collections::BTreeMap;

use cfgserver_failover::planner::needs_upgrade;
use cfgserver_model::text::{data_size, format_duration};
use cfgserver_model::{Address, DataDir, DurationMs, FullSyncRequest, Group, InstanceSetups, Sighting, Verdict};

use super::StatusInput;
use super::judge::without_primary;
use super::lag::stalled_ms;
use super::suspects::PrimaryTrouble;

/// A replica reconnects every second, and a primary starts its snapshot within five. The primary's INFO may be ten seconds old.
const IDLE_MS_MAX: DurationMs = 20_000;
/// One transfer may fail by accident.
const FAILED_TRANSFERS_MAX: u32 = 1;

/// Returns why a running replica does not get in sync, with the replica as the subject of the sentence.
pub(super) fn why_stuck(
    sources: &StatusInput<'_>,
    group: &Group,
    address: Address,
    seen: &BTreeMap<Address, Sighting>,
    setups: &InstanceSetups,
) -> Option<String> {
    let replica = seen.get(&address)?;
    if let Some(ms) = stalled_ms(group, address, seen) {
        return Some(format!(
            "is not in sync: its offset has stood still for at least {}, while the primary's has moved. Check the network between them",
            format_duration(ms)
        ));
    }
    let unlinked = replica.trend.unlinked?;
    let (source_address, source) = serving_source(sources, group, replica, seen)?;
    let (info, source_info) = (replica.last_info.as_deref()?, source.last_info.as_deref()?);
    let idle_since = unlinked.busy_at.max(source.continuity.ready_at);
    let is_idle = !info.is_streaming() && replica.last_info_at?.since(idle_since) >= IDLE_MS_MAX;
    let requests = &source.trend.full_syncs;
    let requests_since = |since| &requests[requests.partition_point(|request| request.at < since)..];
    // The source does not say who has asked, so each of its replicas is allowed one request.
    let asks_again = is_idle && requests_since(idle_since).len() > group.members.len();
    let has_failed = asks_again || unlinked.failed_transfers > FAILED_TRANSFERS_MAX;
    let read_at = source.last_info_at?;
    let is_expected =
        source_info.replication.syncing_replicas > 0 || !requests_since(read_at.minus(IDLE_MS_MAX)).is_empty();
    let is_absent = is_idle && !is_expected && read_at.since(idle_since) >= IDLE_MS_MAX;
    if !has_failed && !is_absent {
        return None;
    }
    let cause = if let Some(why) = needs_upgrade(group, seen, address) {
        format!("it {why}")
    } else if !has_failed {
        format!(
            "it does not get through to {source_address}. Its log has the error: check masterauth, masteruser, tls-replication and the \
             firewall"
        )
    } else if source_info.snapshot_failed {
        format!("its full resyncs fail, and {source_address} cannot save a snapshot. Free disk space or memory there")
    } else {
        let limit = setups.get(&source_address).and_then(|setup| setup.replica_buffer_bytes);
        why_resyncs_fail(replica, source_address, limit, requests_since(unlinked.since))
    };
    let since = format_duration(sources.now.since(unlinked.since));
    Some(format!("has failed to sync for {since}: {cause}"))
}

/// Returns the primary or bridge that a replica replicates from, if that has data to serve. Otherwise the replica is not at fault: its
/// source has a problem, or it waits for its turn to be repointed.
fn serving_source<'a>(
    sources: &StatusInput<'_>,
    group: &Group,
    replica: &Sighting,
    seen: &'a BTreeMap<Address, Sighting>,
) -> Option<(Address, &'a Sighting)> {
    if without_primary(group, seen).is_some() || PrimaryTrouble::of(sources, group, seen).is_some() {
        return None;
    }
    let info = replica.last_info.as_deref()?;
    let Some(bridge) = group.upstream_bridge(info) else {
        let primary = seen.get(&group.primary).filter(|_| group.replicates_from_primary(info))?;
        return Some((group.primary, primary));
    };
    let sighting = seen.get(&bridge).filter(|bridge| bridge.verdict == Verdict::Up)?;
    sighting.last_info.as_ref()?.is_streaming().then_some((bridge, sighting))
}

/// Redis logs the cause, but does not show it. The output buffer is suspected if the writes between two attempts would fill it.
fn why_resyncs_fail(replica: &Sighting, source: Address, limit: Option<u64>, requests: &[FullSyncRequest]) -> String {
    let disk = match &replica.dir {
        DataDir::Known(dir) => format!("check that {dir} is writable, and that its disk is not full"),
        DataDir::Unknown | DataDir::Pending => {
            "check that its dir is writable, and that its disk is not full".to_owned()
        }
    };
    let buffer = format!("raise \"client-output-buffer-limit replica\" on {source} and the other instances");
    let written = match requests {
        [first, .., last] if first.at < last.at => {
            Some(last.offset.saturating_sub(first.offset) / (requests.len() as u64 - 1))
        }
        _ => None,
    };
    match limit.zip(written) {
        Some((limit, written)) if written >= limit => format!(
            "its full resyncs fail, probably because the writes overflow an output buffer of {}. To fix it, {buffer}",
            data_size(limit)
        ),
        Some(_) => {
            format!("its full resyncs fail, probably because it cannot store the data. Its log has the error: {disk}")
        }
        None => format!(
            "its full resyncs fail. Its log has the error: {disk}; grant masteruser +psync and +replconf; or {buffer}"
        ),
    }
}
