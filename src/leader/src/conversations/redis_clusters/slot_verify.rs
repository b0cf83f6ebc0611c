//! Verifies slots after they have moved: no key is left at the source, and the replicas of the
//! target have what the target has.

use cfgserver_failover::planner::MissingKeys;
use cfgserver_model::text::count;
use cfgserver_model::{Address, DurationMs, InstanceInfo, KeyCount, Slots};

use super::calls::{SlotJobError, command_with_args};
use super::key_counts::{count_keys, count_keys_and_ask};
use super::slot_run::SlotRun;
use crate::conversations::visits::read_info;

/// How long a difference may last before it counts. A replica hides keys until it learns that its
/// primary owns their slot, and a source deletes its keys in the background.
const SETTLE_MS: DurationMs = 5_000;
/// How long a replica may lag behind a move. It gets the keys later, and the status shows if it drops them.
const LAG_MS: DurationMs = 30_000;
/// Within one job, a replica is asked again after these pauses.
const PAUSES_MS: [DurationMs; 6] = [0, 1, 3, 10, 30, 100];

impl SlotRun<'_> {
    /// Ends an atomic batch of which these slots have arrived.
    pub(super) async fn finish_atomic(&mut self, arrived: &Slots) -> Result<(), SlotJobError> {
        let batch = self.batch();
        let fault = self.verify(arrived).await?;
        self.commit(|work| {
            work.finish(&batch.slots, arrived);
            fault.into_iter().for_each(|why| work.fail(why));
        })
        .await
    }

    /// Returns what is wrong with slots that have reached the batch's target.
    pub(super) async fn verify(&self, slots: &Slots) -> Result<Option<String>, SlotJobError> {
        let (from, Some(to)) = self.ends_of(&self.batch()) else {
            return Ok(None);
        };
        let mut fault = None;
        if let Some(source) = from.filter(|from| *from != to).map(|from| self.primaries.nodes[from].0) {
            let left = count_keys(self.calls, source, slots).await?;
            let keys = count(left.total(), "key");
            fault = (left.total() > 0).then(|| format!("{source} still has {keys} of slots {}", left.slots()));
        }
        let (target, known) = self.primaries.nodes[to];
        for (replica, its) in self.picture.reachable_nodes() {
            if its.view.own.primary.as_ref() == Some(&known.view.id)
                && its.instance_info.primary_link_up
                && fault.is_none()
            {
                fault = self.compare(target, replica.address, slots).await?.map(|missing| {
                    let (replica, MissingKeys { actual, expected }) = (replica.address, missing);
                    format!(
                        "{replica}, a replica of {target}, has only {actual} of the {expected} keys of slots {slots}, and a \
                         failover would lose the others: cfgserver redis-cluster replace {replica}"
                    )
                });
            }
        }
        match fault {
            Some(why) if self.waited_ms < SETTLE_MS => Err(SlotJobError::Later(why)),
            fault => Ok(fault),
        }
    }

    /// Counts the keys of the slots at a replica, at an offset between two readings of its primary.
    async fn compare(
        &self,
        primary: Address,
        replica: Address,
        slots: &Slots,
    ) -> Result<Option<MissingKeys>, SlotJobError> {
        let moved = self.calls.info(primary).await?;
        for pause_ms in PAUSES_MS {
            if pause_ms > 0 {
                self.calls.sleep(pause_ms).await;
            }
            let own = self.calls.info(replica).await?;
            // A full resync, or a failover, replaces what it has.
            let replid = |info: &InstanceInfo| info.lineage.as_ref().map(|lineage| lineage.replid.clone());
            if !own.primary_link_up || replid(&own) != replid(&moved) {
                return Ok(None);
            }
            if own.replica_offset < moved.primary_offset {
                continue;
            }
            let has = count_keys(self.calls, replica, slots).await?.total();
            let (wanted, info) =
                count_keys_and_ask(self.calls, primary, slots, &[command_with_args("INFO", [])]).await?;
            let later = read_info(info.first()).map_err(|error| SlotJobError::Later(format!("{primary}: {error}")))?;
            let at = |offset, keys| KeyCount {
                offset,
                keys,
                volatile_keys: 0,
                evicted_keys: 0,
            };
            return Ok(MissingKeys::between(
                at(own.replica_offset, has),
                at(later.primary_offset, wanted.total()),
            ));
        }
        match self.waited_ms < LAG_MS {
            true => Err(SlotJobError::Later(format!(
                "{replica} has not received the keys of slots {slots} yet"
            ))),
            false => Ok(None),
        }
    }
}
