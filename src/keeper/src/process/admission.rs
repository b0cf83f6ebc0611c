//! Admission control: decides which replicas may receive which group's data.
//!
//! A replica is identified by its address, but on a multi-homed host it may connect from another
//! one. The keeper then queries the instances with the same port to find the one that is waiting to
//! replicate from it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cfgserver_io::lock;
use cfgserver_model::replies::{is_access_error, is_maxclients_error};
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, DurationMs, GroupName, HostPort, Role};
use cfgserver_redis::{InstanceTarget, Link, LinkError, request};
use futures_util::{StreamExt, stream};

use super::Keeper;
use super::copy::connect_and_info;
use super::hosted_group::HostedGroup;
use super::server::ReplicaHandshake;

/// Minimum interval between two full resyncs of the same replica.
const FULL_RESYNC_INTERVAL_MS: DurationMs = 30_000;
/// How long an RDB version mismatch is remembered. After that, the instance may have been replaced
/// by an older release.
const UNLOADABLE_MS: DurationMs = 600_000;
const AUTH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the instances get to revoke credentials that they have accepted before. A relay gives up on a keeper after three seconds.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of instances queried to identify a replica.
const CANDIDATES_MAX: usize = 256;
const CONCURRENT_QUERIES: usize = 32;

/// A group, and the AUTH request of one of its replicas or relays, if that has sent one.
pub(super) type GroupLogin = (GroupName, Option<Vec<Bytes>>);

impl Keeper {
    /// Whether a full resync of this replica may begin now; if so, records it. A replica that
    /// cannot use the data would otherwise request full resyncs endlessly, each costing the
    /// instance a fork.
    pub(super) fn allow_full_resync(&self, replica: Address) -> bool {
        let now = self.clock.now();
        let mut copied = lock(&self.copied);
        copied.retain(|_, at| now.since(*at) < FULL_RESYNC_INTERVAL_MS);
        let is_new = !copied.contains_key(&replica);
        copied.entry(replica).or_insert(now);
        is_new
    }

    /// Records that the replica cannot load the RDB of `source`. It has received nothing, so it may
    /// immediately resync from another instance.
    pub(super) fn note_unloadable(&self, replica: Address, source: Address) {
        lock(&self.unloadable).insert((replica, source), self.clock.now());
        lock(&self.copied).remove(&replica);
    }

    pub(super) fn is_unloadable(&self, replica: Address, source: Address) -> bool {
        let now = self.clock.now();
        let mut unloadable = lock(&self.unloadable);
        unloadable.retain(|_, at| now.since(*at) < UNLOADABLE_MS);
        unloadable.contains_key(&(replica, source))
    }

    /// Identifies and authenticates a replica, and returns its known address and its group. `id` is
    /// the replication ID in its PSYNC.
    pub(super) async fn admit(
        &self,
        address: Option<Address>,
        replica: &ReplicaHandshake,
        id: &str,
    ) -> Result<(Address, Arc<HostedGroup>), String> {
        let from = address.ok_or("REPLCONF listening-port is needed: it says whose replica this is")?;
        let Some((address, kept)) = self.identify(from, id).await else {
            let former_group = lock(&self.served).get(&from).cloned();
            if let Some(name) = former_group {
                lock(&self.strays).insert(from, (self.clock.now(), name));
            }
            return Err(format!("{from} belongs to no group that this keeper follows"));
        };
        self.check_credentials(&kept, replica).await?;
        lock(&self.served).insert(address, kept.name.clone());
        Ok((address, kept))
    }

    /// Finds the group member that is connecting from `from`.
    async fn identify(&self, from: Address, id: &str) -> Option<(Address, Arc<HostedGroup>)> {
        let of = |address| Some((address, lock(&self.groups).of(address)?));
        let known = lock(&self.other_addresses).get(&from).copied();
        if let Some(found) = of(from).or_else(|| of(known?)) {
            return Some(found);
        }
        let mut candidates = lock(&self.groups).with_port(from.port);
        let names_it = |kept: &Arc<HostedGroup>| kept.history().extent().ids.has(id);
        if candidates.iter().any(|(_, kept)| names_it(kept)) {
            candidates.retain(|(_, kept)| names_it(kept));
        }
        candidates.truncate(CANDIDATES_MAX);
        // The connecting replica is the candidate whose INFO shows that it is still waiting for this keeper.
        let asked = candidates.into_iter().map(|(address, kept)| async move {
            let target = InstanceTarget::new(address, &kept.desired.borrow().login).with_tls(&self.config.tls);
            let (_, info) = connect_and_info(&target).await?;
            let is_waiting = info.role == Role::Replica && !info.primary_link_up;
            (is_waiting && info.is_replicaof(self.config.address)).then_some((address, kept))
        });
        let asked: Vec<_> = stream::iter(asked).buffer_unordered(CONCURRENT_QUERIES).collect().await;
        let mut waiting = asked.into_iter().flatten();
        let found = waiting.next().filter(|_| waiting.next().is_none())?;
        lock(&self.other_addresses).insert(from, found.0);
        Some(found)
    }

    /// Verifies the replica's credentials against an instance of the group. Any client that can
    /// authenticate there may receive the data.
    ///
    /// Credentials that were accepted before are checked again, or a dropped password would stay valid here. They pass unless an
    /// instance rejects them, because the keeper's history is needed most when the instances are gone.
    pub(super) async fn check_credentials(
        &self,
        kept: &Arc<HostedGroup>,
        replica: &ReplicaHandshake,
    ) -> Result<(), String> {
        let key = (kept.name.clone(), replica.auth_request.clone());
        let was_accepted = lock(&self.accepted).contains(&key);
        if !was_accepted {
            return self.try_login(kept, &key).await;
        }
        let result = tokio::time::timeout(RECHECK_TIMEOUT, self.try_login(kept, &key)).await;
        if lock(&self.accepted).contains(&key) {
            return Ok(());
        }
        result.unwrap_or_else(|_| Err("the password is no longer valid".to_owned()))
    }

    /// Logs in to the group's instances in turn, and records in `accepted` what they say of the credentials.
    async fn try_login(&self, kept: &HostedGroup, key: &GroupLogin) -> Result<(), String> {
        let (_, login) = key;
        let forget_if_rejected = |error: &str| {
            if is_access_error(error) && !is_maxclients_error(error) {
                lock(&self.accepted).remove(key);
            }
        };
        let group = kept.desired.borrow().clone();
        let mut why = "no instance of the group can check the password".to_owned();
        for source in group.sources {
            let tls = InstanceTarget::new(source, &group.login).with_tls(&self.config.tls).tls;
            let place = HostPort { host: source.ip.to_string(), port: source.port };
            let Ok(mut link) = Link::dial(&place, tls.as_ref(), login.clone(), AUTH_TIMEOUT).await else {
                continue;
            };
            match link.call(&[request(["PING"])], AUTH_TIMEOUT).await.as_deref() {
                Ok([Reply::Simple(_)]) => {
                    lock(&self.accepted).insert(key.clone());
                    return Ok(());
                }
                Ok([Reply::Error(text)]) => {
                    forget_if_rejected(text);
                    why = format!("{source}: {text}");
                }
                Err(error @ (LinkError::Auth(_) | LinkError::Certificate(_))) => {
                    if let LinkError::Auth(text) = error {
                        forget_if_rejected(text);
                    }
                    return Err(format!("{source} refuses masterauth: {error}"));
                }
                _ => {}
            }
        }
        Err(why)
    }
}
