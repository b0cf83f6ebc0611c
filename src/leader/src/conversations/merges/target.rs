//! Writes to the target of a merge, on the one connection that the record of the merge names.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use cfgserver_maintenance::planned_work::{KeyPace, MergedGroups, ScanPosition};
use cfgserver_model::defects::{self, Mutation};
use cfgserver_model::pools::{Merge, MergeWriter};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{Address, InstanceConnectInfo, InstanceInfo, Instant};
use cfgserver_redis_cluster::eviction_blocker;
use cfgserver_state::{MergeStep, State};

use super::{KEYS_TIMEOUT, MergeJob, WHOLESALE, accepted, calls_of};
use crate::conversations::key_scan::KeyConnection;
use crate::conversations::visits::read_info;
use crate::conversations::{QUERY_TIMEOUT, QueryConnection, Request};

const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The target's primary.
pub(super) struct Target<'a> {
    job: &'a MergeJob<'a>,
    connection: KeyConnection<'a>,
    pub(super) writer: MergeWriter,
    pace: KeyPace,
    /// The wholesale commands that the target had run, and the keys that it had evicted, when the copy began.
    wholesale_calls: String,
    evicted_keys: u64,
    replicas: BTreeMap<Address, Box<dyn QueryConnection>>,
}

impl<'a> Target<'a> {
    /// Connects, closes the `earlier` writer, and commits the new connection as the writer. It is never reconnected.
    pub(super) async fn connect(job: &'a MergeJob<'a>, earlier: Option<&MergeWriter>) -> Result<Self, String> {
        let mut connection = KeyConnection::open(job.context, job.term, &job.groups.target).await?;
        let writer =
            MergeWriter { process: connection.info().run_id.clone(), client_id: connection.client_id().await? };
        if let Some(earlier) = earlier.filter(|earlier| earlier.process == writer.process) {
            let kill = request(["CLIENT", "KILL", "ID", &earlier.client_id.to_string()]);
            let is_recorded =
                |state: &State| job.record(state).is_some_and(|merge| merge.writer.as_ref() == Some(earlier));
            accepted(connection.change(&[kill], &is_recorded, QUERY_TIMEOUT).await?)?;
        }
        job.commit(MergeStep::Connected(writer.clone())).await?;
        Ok(Self {
            job,
            connection,
            writer,
            pace: KeyPace::default(),
            wholesale_calls: String::new(),
            evicted_keys: 0,
            replicas: BTreeMap::new(),
        })
    }

    pub(super) async fn write(&mut self, requests: &[Request]) -> Result<(), String> {
        if requests.is_empty() {
            return Ok(());
        }
        let is_writer =
            |state: &State| self.job.record(state).is_some_and(|merge| merge.writer.as_ref() == Some(&self.writer));
        accepted(self.connection.change(requests, &is_writer, KEYS_TIMEOUT).await?).map(drop)
    }

    /// Deletes the source's keys in the next batch of a scan, and returns where the scan continues. Otherwise a key that clients have
    /// deleted since an earlier copy would come back.
    pub(super) async fn purge(
        &mut self,
        from: Option<&ScanPosition>,
        merge: &Merge,
    ) -> Result<Option<ScanPosition>, String> {
        let Some(batch) = self.connection.scan(from, self.pace).await? else { return Ok(None) };
        let mut unlink = vec![Bytes::from_static(b"UNLINK")];
        for key in &batch.keys {
            if self.job.groups.purges(key, Some(merge))? && !defects::is_on(Mutation::MergeWithoutPurge) {
                unlink.push(key.clone());
            }
        }
        if unlink.len() > 1 {
            self.write(&[request(["SELECT", &batch.database().to_string()]), unlink]).await?;
        }
        self.connection.rest_after_deleting(&mut self.pace).await?;
        Ok(batch.next)
    }

    async fn read_counters(&mut self) -> Result<(InstanceInfo, String), String> {
        let replies = accepted(
            self.connection.ask(&[request(["INFO"]), request(["INFO", "commandstats"])], KEYS_TIMEOUT).await?,
        )?;
        let info = read_info(replies.first()).map_err(|error| error.to_string())?;
        Ok((info, calls_of(replies.get(1).and_then(Reply::as_text).unwrap_or_default(), WHOLESALE)))
    }

    pub(super) async fn begin_copy(&mut self) -> Result<(), String> {
        let (info, calls) = self.read_counters().await?;
        self.wholesale_calls = calls;
        self.evicted_keys = info.evicted_keys;
        Ok(())
    }

    /// Fails if the target may have dropped a copied key, or is getting full. Returns its INFO.
    pub(super) async fn check(&mut self) -> Result<InstanceInfo, String> {
        let target = &self.job.groups.target;
        let (info, calls) = self.read_counters().await?;
        if calls != self.wholesale_calls {
            return Err(format!("{} was flushed, or its databases or functions were changed", target.name));
        }
        let evicts = eviction_blocker(target.primary, self.evicted_keys, &info);
        evicts.or_else(|| MergedGroups::memory_blocker(target.primary, &info, 0)).map_or(Ok(info), Err)
    }

    /// Waits until these replicas have all that the primary had when it sent `of_primary`.
    pub(super) async fn await_replicas(
        &mut self,
        replicas: &BTreeSet<Address>,
        of_primary: &InstanceInfo,
        deadline: Instant,
    ) -> Result<(), String> {
        let context = self.job.context;
        let wanted = of_primary.lineage.as_ref().map(|lineage| &lineage.replid);
        for address in replicas {
            loop {
                let info = self.read_replica(*address).await.map_err(|why| format!("{address}: {why}"))?;
                let has_history = info.lineage.as_ref().map(|lineage| &lineage.replid) == wanted;
                if has_history && info.primary_link_up && info.replica_offset >= of_primary.primary_offset {
                    break;
                }
                if context.now() >= deadline {
                    return Err(format!("{address} lags behind its primary"));
                }
                context.sleep(REPLICA_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn read_replica(&mut self, address: Address) -> Result<InstanceInfo, String> {
        let connection = match self.replicas.entry(address) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let login = InstanceConnectInfo::new(address, &self.job.groups.target.config);
                let opened = self.job.context.links().open_for_questions(login, QUERY_TIMEOUT).await;
                place.insert(opened.map_err(|error| error.to_string())?)
            }
        };
        let replies = connection.ask(&[request(["INFO"])], QUERY_TIMEOUT).await;
        if replies.is_err() {
            self.replicas.remove(&address);
        }
        read_info(replies.map_err(|error| error.to_string())?.first()).map_err(|error| error.to_string())
    }
}
