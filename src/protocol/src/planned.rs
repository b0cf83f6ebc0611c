//! Requests for maintenance operations.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cfgserver_model::pools::PoolName;
use cfgserver_model::{Address, DurationMs, Group, GroupName, HostName, is_default};
use cfgserver_state::State;
use serde::{Deserialize, Serialize};

use crate::{ClusterRequest, JoinedRequest, MissingReport};

/// A planned-work request that a node forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlannedRequest {
    Drain(DrainRequest),
    Balance(BalanceRequest),
    /// `CFG REGION SWITCH`
    RegionSwitch(SwitchRequest),
    /// `CFG REGION TAKEOVER`
    RegionTakeover(TakeoverRequest),
    /// `CFG REPLICA ADD` and `REMOVE`
    Members(MembersRequest),
    /// `CFG REPLICA ADD` with `CHECK`. A separate variant, so that an older leader rejects the request instead of carrying it out.
    CheckMembers(MembersRequest),
    /// `CFG REDIS-CLUSTER`
    RedisCluster(ClusterRequest),
    Joined(JoinedRequest),
    /// A node's report of Redis Cluster primaries that it cannot reach. Changes no replicated
    /// state.
    Missing(MissingReport),
    /// `CFG CHANGES`. Read-only, but only the leader knows what the next step is waiting for.
    Status,
}

impl PlannedRequest {
    /// Returns the text given after `REASON`, for the history.
    pub fn reason(&self) -> &str {
        match self {
            Self::Drain(request) => &request.reason,
            Self::Balance(request) => &request.reason,
            Self::RegionSwitch(request) => &request.reason,
            Self::RegionTakeover(request) => &request.reason,
            Self::RedisCluster(request) => &request.reason,
            Self::Members(_) | Self::CheckMembers(_) | Self::Joined(_) | Self::Missing(_) | Self::Status => "",
        }
    }
}

/// Arguments of `CFG DRAIN`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DrainRequest {
    pub hosts: BTreeSet<IpAddr>,
    /// How long the hosts are expected to be away.
    pub for_ms: DurationMs,
    pub reason: String,
    /// Dry run: only return the plan.
    pub check: bool,
    /// Whether to move the primaries that can move, even if others cannot.
    pub partly: bool,
    /// Whether to accept that instances may need a full resync when they return.
    pub full_copies: bool,
    /// Whether to accept that Redis before 6.2 may lose its last writes.
    pub write_loss: bool,
    /// Whether the drain continues after the instances have restarted, until an operator ends it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub until_undrain: bool,
    /// Proxies that the drain does not wait for.
    pub ignored_proxies: BTreeSet<String>,
}

/// Arguments of `CFG BALANCE`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct BalanceRequest {
    pub reason: String,
    /// Dry run: only return the plan.
    pub check: bool,
}

/// Arguments of `CFG REGION SWITCH` and `CFG REGION HOME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct SwitchRequest {
    /// The region that gets the primaries.
    pub to: String,
    /// Whether each primary moves to its pool's home region instead of `to`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub home: bool,
    /// Restricts the switch to these pools and to `groups`. If both are empty, all groups are
    /// selected.
    pub pools: BTreeSet<PoolName>,
    pub groups: BTreeSet<GroupName>,
    /// Dry run: only return the plan.
    pub check: bool,
    /// Whether to move the primaries that can move, even if others cannot.
    pub partly: bool,
    pub reason: String,
}

impl SwitchRequest {
    /// Returns the target region of a group's primary; `None` if the request does not select this
    /// group.
    pub fn region_for<'a>(&'a self, state: &'a State, group: &Group) -> Option<&'a str> {
        let is_all = self.pools.is_empty() && self.groups.is_empty();
        let in_pool = || state.pools_of(&group.name).iter().any(|pool| self.pools.contains(pool));
        // A group of a joined pool stays in its region, unless the request names it.
        if !self.groups.contains(&group.name) && state.joined_of(&group.name).is_some() {
            return None;
        }
        match is_all || self.groups.contains(&group.name) || in_pool() {
            true if self.home => state.home_of(&group.name),
            true => Some(&self.to),
            false => None,
        }
    }
}

/// Arguments of `CFG REGION TAKEOVER`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct TakeoverRequest {
    /// The region that takes over.
    pub to: String,
    /// The region that is lost.
    pub lost: String,
    /// Dry run: only return the plan.
    pub check: bool,
    pub reason: String,
}

/// Arguments of `CFG REPLICA ADD` and `REMOVE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MembersRequest {
    pub group: GroupName,
    /// [Unresolved](Address::unresolved) if the instance is given by name.
    pub address: Address,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    pub wish: MembershipAction,
}

impl MembersRequest {
    /// Returns all instances that are to join and to leave, including changes already in progress.
    pub fn desired_changes(&self, state: &State, group: &Group) -> (BTreeSet<Address>, BTreeSet<Address>) {
        let known = state.membership(group.id);
        let mut joining: BTreeSet<Address> = known.iter().flat_map(|known| known.joining.keys().copied()).collect();
        let mut leaving: BTreeSet<Address> = known.iter().flat_map(|known| known.leaving.iter().copied()).collect();
        let is_member = group.members.contains_key(&self.address);
        match self.wish {
            MembershipAction::Leave => {
                joining.remove(&self.address);
                if is_member {
                    leaving.insert(self.address);
                }
            }
            MembershipAction::Join | MembershipAction::JoinAndDiscard => {
                leaving.remove(&self.address);
                if !is_member {
                    joining.insert(self.address);
                }
            }
        }
        (joining, leaving)
    }

    /// Returns the instances whose data may be discarded.
    pub fn discard(&self) -> BTreeSet<Address> {
        let is_named = self.wish == MembershipAction::JoinAndDiscard;
        is_named.then_some(self.address).into_iter().collect()
    }
}

/// The requested membership change of one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MembershipAction {
    /// The instance joins the group, provided that it is empty.
    Join,
    /// The instance joins the group, and its data is discarded.
    JoinAndDiscard,
    Leave,
}
