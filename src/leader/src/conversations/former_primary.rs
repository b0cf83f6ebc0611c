//! Handles `SENTINEL FAILOVER ... ALLOW-OLD-DATA` for a half of a split that has lost its data. The
//! former primary of the original group still has a stale copy.
//!
//! The failover then runs like any other, in `cfgserver_failover::planner`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use cfgserver_failover::planner::ConfigFile;
use cfgserver_maintenance::planned_work::{FleetObservations, StaleReads, is_former_primary};
use cfgserver_model::replies::QueryError;
use cfgserver_model::text::count;
use cfgserver_model::{
    Address, Group, GroupName, InstanceConnectInfo, InstanceInfo, Member, RequestedBy, StaleReason, Term,
};
use cfgserver_protocol::{FailoverOptions, WriteError, WriteReply};
use cfgserver_state::{Command, HalfData, MembersChange, PlannedWorkChange, State};
use tracing::{info, warn};

use crate::conversations::checked_change::{AppliedChange, CheckedChange};
use crate::conversations::order_authority::open_beside;
use crate::conversations::settings::change_settings;
use crate::conversations::visits::fetch_info;
use crate::conversations::{Fence, LeaderContext, LeaderObservations};

/// Makes the pre-split primary the failover candidate if the operator allows old data, and either
/// names it or the half has lost its data. Returns `None` if the request is an ordinary failover to
/// one of the group's replicas.
pub async fn fail_over_to_former_primary(
    context: &dyn LeaderContext,
    name: &GroupName,
    wish: FailoverOptions,
    by: RequestedBy,
) -> Option<Result<WriteReply, WriteError>> {
    let state = context.state();
    let group = state.group_named(name.as_str())?;
    let former = state.former_primary(group)?;
    let is_meant = match wish.to {
        Some(to) => to == former,
        None => has_no_copy(context, &state, group),
    };
    if !is_meant || !wish.allow_old_data {
        return None;
    }
    Some(promote(context, name, former, by).await)
}

/// Whether neither the primary of a half nor a replica has its data.
fn has_no_copy(context: &dyn LeaderContext, state: &State, group: &Group) -> bool {
    let seen = context.seen(group.id);
    let is_down = seen.get(&group.primary).is_none_or(|sighting| sighting.verdict.is_down());
    let is_lost = is_down || state.half_data(group) == Some(HalfData::Lost);
    is_lost && !group.replicas().any(|(_, member)| member.has_current_data() && member.quarantine.is_none())
}

async fn promote(
    context: &dyn LeaderContext,
    name: &GroupName,
    former: Address,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let mut checked = CheckedChange::new(context, by, "the group");
    loop {
        let (term, state) = checked.next_check()?;
        let group = state.group_named(name.as_str()).ok_or(WriteError::NoSuchGroup)?;
        let login = InstanceConnectInfo::new(former, &group.config);
        let info = fetch_info(context, login.clone()).await;
        let seen = LeaderObservations::new(context, term, &state);
        let groups = BTreeSet::from([group.id]);
        let mut faults: Vec<String> = against(&state, group, former, &info).into_iter().collect();
        let late = seen.proxies(&groups).into_iter().filter(|(_, follows)| !follows);
        faults.extend(late.map(|(proxy, _)| {
            format!("proxy {proxy} still sends the keys of both halves to {former}: wait until it follows, or end it")
        }));
        let (Ok(info), []) = (info, faults.as_slice()) else {
            return Err(WriteError::RefusedWithCode(format!("NOGOODSLAVE {}", faults.join("; "))));
        };
        let parted = group.switches.last().map_or(state.header().now, |switch| switch.at);
        let member = Member {
            run_id: Some(info.run_id.clone()),
            lineage: info.lineage.clone(),
            synced: true,
            non_empty: true,
            old: Some(StaleReason::Since(parted)),
            ..Member::default()
        };
        let change = PlannedWorkChange::Members {
            group: group.id,
            change: MembersChange::TakeBack { address: former, member: Box::new(member) },
        };
        if let Some(AppliedChange { revision, outcome }) = checked.propose(Command::Planned { change }).await? {
            info!(target: "cfgserver::control", group = %name, address = %former, "old primary added back to the group");
            serve_stale_reads(context, login, term, &info).await;
            return Ok(WriteReply::Outcome { outcome, revision });
        }
    }
}

/// Re-enables stale reads on an instance that served them before it was detached. Otherwise it
/// would later refuse reads as a replica.
async fn serve_stale_reads(context: &dyn LeaderContext, login: InstanceConnectInfo, term: Term, info: &InstanceInfo) {
    let served = info.primary_host.parse() == Ok::<Ipv4Addr, _>(InstanceInfo::DETACHED_SERVED);
    if !served || !info.is_detached() {
        return;
    }
    let fence = Fence { context, process: &info.run_id, is_desired: &|_, _| true, timeout: Fence::ORDER_TIMEOUT };
    let address = login.address;
    let file = ConfigFile::of(&login);
    let set = [(StaleReads::SETTING.to_owned(), "yes".to_owned())];
    let done = match open_beside(context, (login, term), Fence::ORDER_TIMEOUT).await {
        Ok(mut connection) => change_settings(&fence, connection.as_mut(), &set, file).await.map(|_| ()),
        Err(error) => Err(error),
    };
    if let Err(error) = done {
        warn!(target: "cfgserver::control", %address, %error, "instance still refuses stale reads");
    }
}

/// Returns why the former primary cannot be promoted, if there is a blocker.
fn against(state: &State, group: &Group, former: Address, info: &Result<InstanceInfo, QueryError>) -> Option<String> {
    match info {
        Err(error) => Some(format!("{former} is unknown: {error}")),
        Ok(info) if info.loading => Some(format!("{former} is loading its data")),
        Ok(info) if info.keys == 0 => Some(format!("{former} holds {}", count(0, "key"))),
        Ok(info) if !is_former_primary(state, group, info) => Some(format!(
            "{former} is another process than the former primary, and its data has another history. If it is that instance all the \
             same: redis-cli -h {} -p {} REPLICAOF 127.0.0.1 0, and again",
            former.ip, former.port
        )),
        Ok(_) => None,
    }
}
