//! Chooses the instance that a group's file comes from.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cfgserver_client::replies::printable;
use cfgserver_failover::planner::{FleetLookup as _, in_sync};
use cfgserver_io::tls::Tls;
use cfgserver_model::replies::parse_info;
use cfgserver_model::resp::{Reply, info_fields};
use cfgserver_model::{Address, Failover, FailoverStage, Group, InstanceInfo, Role, has_dropped_keys};
use cfgserver_redis::{InstanceTarget, Link, LinkError, ResyncError, request};

use super::manifest::FlushCount;
use super::scope::Scope;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// As long as the nodes leave a busy primary alone by default.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a replica may take to reach the offset that its primary had.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the members of each group in the order in which they are tried. Replicas in the primary's region come first, to spare the
/// link between regions. They are spread over the hosts, so that few groups wait for each other. A drained host may reboot at any time, so
/// its replicas come later. The primary is last.
pub(super) fn preferences(scope: &Scope) -> Vec<Vec<Address>> {
    let mut groups_on: BTreeMap<IpAddr, usize> = BTreeMap::new();
    let mut all = Vec::new();
    for group in &scope.groups {
        let mut members: Vec<Address> = group.members.keys().copied().collect();
        members.sort_by_key(|member| {
            let is_remote = scope.state.region(*member) != scope.state.region(group.primary);
            (
                *member == group.primary,
                scope.state.is_on_drained_host(group, *member),
                is_remote,
                groups_on.get(&member.ip).copied(),
            )
        });
        if let Some(first) = members.first() {
            *groups_on.entry(first.ip).or_default() += 1;
        }
        all.push(members);
    }
    all
}

/// An instance that has the group's current data.
pub(super) struct Source<'a> {
    pub(super) group: &'a Group,
    pub(super) target: InstanceTarget,
    /// Its INFO when it was checked.
    pub(super) info: InstanceInfo,
    /// The primary's release can load a file of this instance. During an upgrade, it cannot load one of a newer replica.
    pub(super) suits_primary: bool,
}

impl<'a> Source<'a> {
    /// Checks that a member has every write that the primary has now. The error says why it is unsuitable.
    pub(super) async fn check(group: &'a Group, address: Address, tls: &Tls) -> anyhow::Result<Self> {
        let target = InstanceTarget::new(address, &group.config).with_tls(tls);
        let primary = primary_info(group, tls).await?;
        if address == group.primary {
            return Ok(Self { group, target, info: primary, suits_primary: true });
        }
        let record = group.members.get(&address).context("it has left the group")?;
        ensure!(record.quarantine.is_none(), "it is quarantined");
        let mut link = connect(&target).await?;
        let info = tokio::time::timeout(CATCH_UP_TIMEOUT, catch_up(group, &mut link, &primary)).await;
        let info =
            info.ok().with_context(|| format!("it has not caught up within {} s", CATCH_UP_TIMEOUT.as_secs()))??;
        // The comparison needs the primary's keys at the same or a later offset.
        ensure!(!has_dropped_keys(&info, &primary_info(group, tls).await?), "it has fewer keys than the primary");
        let suits_primary = primary.release.can_load_data_of(&info.release);
        Ok(Self { group, target, info, suits_primary })
    }

    pub(super) fn is_primary(&self) -> bool {
        self.target.address == self.group.primary
    }

    /// Returns how many `FLUSHALL` commands the group's primary has run.
    pub(super) async fn count_flushes(&self, tls: &Tls) -> anyhow::Result<FlushCount> {
        let mut link = connect(&InstanceTarget::new(self.group.primary, &self.group.config).with_tls(tls)).await?;
        let run_id = read_info(&mut link).await?.run_id;
        let Some(Reply::Bulk(statistics)) = link.call(&[request(["INFO", "commandstats"])], REPLY_TIMEOUT).await?.pop()
        else {
            bail!("unexpected reply to INFO commandstats");
        };
        let line = info_fields(&statistics).find(|(name, _)| *name == "cmdstat_flushall");
        let calls = line.and_then(|(_, line)| line.strip_prefix("calls=")?.split(',').next()?.parse().ok());
        Ok(FlushCount { run_id: run_id.to_string(), calls: calls.unwrap_or(0), generation: 0 })
    }

    /// Returns the instance's INFO, or fails if it no longer has the group's current data.
    pub(super) async fn check_again(&self) -> anyhow::Result<InstanceInfo> {
        let info = again_if_closed(async || read_info(&mut connect(&self.target).await?).await).await?;
        ensure!(info.run_id == self.info.run_id, "the instance has restarted");
        if self.is_primary() {
            ensure!(info.role == Role::Primary, "the instance is no longer the primary");
        } else {
            ensure!(info.is_streaming(), "the replica has lost the link to its primary");
        }
        Ok(info)
    }
}

/// Waits until a replica has reached the position of `primary`, and returns its INFO. Redis shows a link as up for a minute after the
/// network is cut, so only the offset proves that the writes have arrived.
async fn catch_up(group: &Group, link: &mut Link, primary: &InstanceInfo) -> anyhow::Result<InstanceInfo> {
    let replid = |info: &InstanceInfo| info.lineage.as_ref().map(|lineage| lineage.replid.clone());
    loop {
        let info = read_info(link).await?;
        ensure!(in_sync(group, &info) && !info.loading && replid(&info) == replid(primary), "it is not in sync");
        if info.replica_offset >= primary.primary_offset {
            return Ok(info);
        }
        tokio::time::sleep(CATCH_UP_INTERVAL).await;
    }
}

/// Returns the INFO of the recorded primary, or fails if that is not the process that has the group's data. A primary that has
/// restarted may be empty, and about to be replaced.
pub(super) async fn primary_info(group: &Group, tls: &Tls) -> anyhow::Result<InstanceInfo> {
    let read = async {
        let record = group.primary_member().context("it is not a member")?;
        // Once the switch is committed, the failover only repoints replicas, which can take long.
        let is_switched = |failover: &Failover| matches!(failover.stage, FailoverStage::Reconfigure { .. });
        ensure!(group.failover.as_ref().is_none_or(is_switched), "a failover is in progress");
        ensure!(!group.unproven, "the nodes have not confirmed it since their restore");
        ensure!(record.quarantine.is_none(), "it is quarantined");
        let target = InstanceTarget::new(group.primary, &group.config).with_tls(tls);
        let info = read_info(&mut connect(&target).await?).await?;
        ensure!(info.role == Role::Primary, "it is a replica");
        ensure!(!record.was_restarted(&info) && !info.loading, "it has just restarted");
        Ok(info)
    };
    read.await.with_context(|| format!("the primary {}", group.primary))
}

/// Runs a short conversation with an instance, and repeats it once if the instance closes the connection. After a switch, the leader
/// disconnects the clients of the former primary several times.
pub(super) async fn again_if_closed<T>(conversation: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let is_closed = |error: &anyhow::Error| {
        matches!(error.downcast_ref(), Some(LinkError::Closed))
            || matches!(error.downcast_ref(), Some(ResyncError::Link(LinkError::Closed)))
    };
    match conversation().await {
        Err(error) if is_closed(&error) => conversation().await,
        result => result,
    }
}

pub(super) async fn connect(target: &InstanceTarget) -> anyhow::Result<Link> {
    Ok(Link::connect(target, CONNECT_TIMEOUT).await?)
}

pub(super) async fn read_info(link: &mut Link) -> anyhow::Result<InstanceInfo> {
    match link.call(&[request(["INFO"])], REPLY_TIMEOUT).await?.pop() {
        Some(Reply::Bulk(text)) => Ok(parse_info(&text)?),
        Some(Reply::Error(error)) => bail!("{}", printable(&error)),
        _ => bail!("unexpected reply to INFO"),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;

    use super::*;

    /// Returns how often a conversation runs that always fails like this.
    fn attempts(error: impl Fn() -> anyhow::Error) -> u32 {
        let attempts = Cell::new(0);
        let failing = again_if_closed::<()>(async || {
            attempts.update(|number| number + 1);
            Err(error())
        });
        assert!(failing.now_or_never().is_some_and(|result| result.is_err()));
        attempts.get()
    }

    #[test]
    fn only_a_closed_connection_is_tried_again_and_only_once() {
        assert_eq!(attempts(|| anyhow::Error::from(LinkError::Closed).context("the primary")), 2);
        assert_eq!(attempts(|| ResyncError::Link(LinkError::Closed).into()), 2);
        assert_eq!(attempts(|| LinkError::TimedOut.into()), 1);
    }
}
