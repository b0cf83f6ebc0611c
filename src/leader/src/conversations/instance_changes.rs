//! Handles `CFG REPLICA ADD` and `REMOVE` on the leader: queries the instances and commits the
//! desired membership.
//!
//! The preflight checks are in `cfgserver_maintenance::planned_work`; the join itself is in `visits`.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_maintenance::planned_work::{
    AccessConfig, JoinRequirements, JoiningInstanceInfo, JoiningInstances, check_members,
};
use cfgserver_model::replies::{QueryError, setting_value};
use cfgserver_model::resp::request;
use cfgserver_model::text::shell;
use cfgserver_model::{Address, Endpoint, Group, GroupId, InstanceConnectInfo, RequestedBy};
use cfgserver_protocol::{MembersRequest, MembershipAction, WriteError, WriteReply};
use cfgserver_state::{Command, DesiredMembers, MembersChange, PlannedWorkChange, State};
use tracing::info;

use crate::conversations::access::{self, PermissionTrials};
use crate::conversations::checked_change::{AppliedChange, CheckedChange};
use crate::conversations::context::is_of_group;
use crate::conversations::visits::read_info;
use crate::conversations::{LeaderContext, all, host_names};

/// Checks a membership request and commits the group's desired instances.
pub(super) async fn change(
    context: &dyn LeaderContext,
    request: &MembersRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let mut checked = CheckedChange::new(context, by, "the group");
    loop {
        let (_, state) = checked.next_check()?;
        let CheckedMembers { group, address, new } = check(context, &state, request).await?;
        let change = PlannedWorkChange::Members { group: group.id, change: MembersChange::Want(new) };
        if let Some(AppliedChange { outcome, revision }) = checked.propose(Command::Planned { change }).await? {
            let group = &group.name;
            let change = match request.wish {
                MembershipAction::Join => "add",
                MembershipAction::JoinAndDiscard => "add and discard its data",
                MembershipAction::Leave => "remove",
            };
            info!(target: "cfgserver::control", %group, %address, change, "changing the instances of a group");
            return Ok(WriteReply::Outcome { outcome, revision });
        }
    }
}

/// Refuses what [`change`] would refuse, and changes nothing.
pub(super) async fn dry_run(context: &dyn LeaderContext, request: &MembersRequest) -> Result<WriteReply, WriteError> {
    context.term().ok_or(WriteError::NoLeader)?;
    check(context, &context.state(), request).await?;
    Ok(WriteReply::Accepted)
}

/// A membership request that has passed its checks.
struct CheckedMembers {
    group: Arc<Group>,
    /// The address of the instance that the request names.
    address: Address,
    new: DesiredMembers,
}

async fn check(
    context: &dyn LeaderContext,
    state: &State,
    request: &MembersRequest,
) -> Result<CheckedMembers, WriteError> {
    let group = state.group_named(request.group.as_str()).cloned();
    let group = group.ok_or(WriteError::NoSuchGroup)?;
    let request = &located(context, state, &group, request).await?;
    let (joining, leaving) = request.desired_changes(state, &group);
    let known = state.membership(group.id);
    let is_new = |address: &&Address| {
        let is_on_its_way = known.is_some_and(|known| known.joining.contains_key(*address));
        !is_on_its_way || request.discard().contains(*address)
    };
    let new = joining.iter().filter(is_new);
    let asked = ask(context, new.map(|address| (group.clone(), *address)).collect()).await;
    let data = asked.data_of(context, &group);
    let new = check_members(state, &group, (&joining, &request.discard()), &leaving, &asked.newcomers, &data);
    let mut new = new.map_err(|against| {
        let lines: Vec<&str> = against.lines.iter().map(|line| line.trim()).collect();
        let mut reasons = lines.join("; ").replace(":; ", ": ");
        if let Some(address) = against.with_keys.first() {
            let name = shell::operand(&group.name);
            reasons += &format!(". To delete its data: cfgserver replica add --discard-data {name} {address}");
        }
        WriteError::RefusedWithCode(format!("CANNOTJOIN {reasons}"))
    })?;
    let host = if request.wish == MembershipAction::Leave { None } else { request.host.clone() };
    new.hosts.extend(host.map(|host| (request.address, host)));
    Ok(CheckedMembers { group, address: request.address, new })
}

/// Returns the request with its instance's host name resolved to an address.
async fn located(
    context: &dyn LeaderContext,
    state: &State,
    group: &Group,
    request: &MembersRequest,
) -> Result<MembersRequest, WriteError> {
    let (mut request, port) = (request.clone(), request.address.port);
    if let Some(host) = &request.host {
        let found = host_names::locate(context, state, Some(group), host, port).await;
        request.address = found.unwrap_or(request.address);
    }
    if request.wish == MembershipAction::Leave {
        request.address = group.canonical_address(request.address);
    }
    let (address, host) = (request.address, request.host.clone());
    let place = Endpoint { address, host };
    match request.wish {
        MembershipAction::Leave if !is_of_group(state, group, address) => {
            Err(WriteError::Refused(format!("{place} is not an instance of {}", group.name)))
        }
        _ if address.is_unresolved() => {
            Err(WriteError::RefusedWithCode(format!("CANNOTJOIN {}", state.why_unresolved(&place))))
        }
        _ => Ok(request),
    }
}

/// Replies collected before instances join their groups.
pub(super) struct JoinQueryResults {
    /// Replies of the joining instances.
    pub(super) newcomers: JoiningInstances,
    /// Access configuration of each affected group's primary, if it was reachable.
    primaries: BTreeMap<GroupId, AccessConfig>,
}

impl JoinQueryResults {
    /// Returns the data and access configuration that a group's joining instances must take on.
    pub(super) fn data_of(&self, context: &dyn LeaderContext, group: &Group) -> JoinRequirements {
        JoinRequirements {
            access: self.primaries.get(&group.id).cloned(),
            has_remote_peer: context.has_remote_peer(),
            ..JoinRequirements::of(context.seen(group.id).get(&group.primary))
        }
    }
}

/// Queries joining instances and the primaries of their groups. Avoids order connections, because
/// opening one would close that of a running visit.
pub(super) async fn ask(context: &dyn LeaderContext, joining: Vec<(Arc<Group>, Address)>) -> JoinQueryResults {
    let groups: BTreeMap<GroupId, Arc<Group>> = joining.iter().map(|(group, _)| (group.id, group.clone())).collect();
    let primaries = groups.into_values().map(|group| async move {
        let login = InstanceConnectInfo::new(group.primary, &group.config);
        let asked = access::ask(context, login, Vec::new(), PermissionTrials::No).await;
        Some((group.id, asked.ok()?.1))
    });
    let primaries: Vec<Option<_>> = all(primaries).await;
    let primaries: BTreeMap<GroupId, AccessConfig> = primaries.into_iter().flatten().collect();
    let known = &primaries;
    let asked = joining.into_iter().map(|(group, address)| async move {
        let login = InstanceConnectInfo::new(address, &group.config);
        (address, inspect_joining_instance(context, login, known.get(&group.id)).await)
    });
    JoinQueryResults { newcomers: all(asked).await, primaries }
}

/// Reads the INFO, settings and access configuration needed to decide whether an instance can join.
pub(super) async fn inspect_joining_instance(
    context: &dyn LeaderContext,
    login: InstanceConnectInfo,
    primary: Option<&AccessConfig>,
) -> Result<JoiningInstanceInfo, QueryError> {
    // Use the old "slave" names, which every Redis version knows.
    let settings = ["maxmemory", "min-slaves-to-write", "slave-priority", "databases"];
    let settings = settings.map(|name| request(["CONFIG", "GET", name]));
    let requests = std::iter::once(request(["INFO"])).chain(settings).collect();
    let tries = if primary.is_some() { PermissionTrials::Yes } else { PermissionTrials::No };
    let (replies, mut access) = access::ask(context, login.clone(), requests, tries).await?;
    if let Some(primary) = primary {
        access::try_replica_login(context, login, primary, &mut access).await;
    }
    let info = read_info(replies.first())?;
    let number = |place: usize| replies.get(place).and_then(setting_value)?.parse::<u64>().ok();
    Ok(JoiningInstanceInfo {
        // CONFIG GET may be denied to this user, but INFO also reports maxmemory since Redis 4.
        max_memory: number(1).unwrap_or(info.memory.limit),
        min_replicas: number(2).unwrap_or_default(),
        priority: number(3),
        // Redis-compatible servers may have no `databases` setting.
        databases: number(4).and_then(|number| number.try_into().ok()).filter(|number| *number > 0),
        info,
        access,
    })
}
