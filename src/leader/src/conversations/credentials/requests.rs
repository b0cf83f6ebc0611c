//! Handles `CFG PASSWORD` on the leader: checks all named groups, commits one change for them, and waits for their instances.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cfgserver_maintenance::credentials::{CredentialOwner, DeliveryStage};
use cfgserver_maintenance::fleet::{ObservedSentinels, describe_sentinels};
use cfgserver_model::access::PasswordHash;
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::text::{count, shell};
use cfgserver_model::{
    Address, DurationMs, GroupMode, GroupName, InstanceConnectInfo, InstanceInfo, InstanceUsers, ManagedUser,
    RequestedBy, Setting, Term, user_or_default,
};
use cfgserver_protocol::{
    NewPassword, PasswordAction, PasswordOrigin, PasswordReport, PasswordRequest, WriteError, WriteReply,
};
use cfgserver_state::{Command, CredentialsUpdate, CredentialsUpdates, Entry, State, apply};

use super::delivery::age_ms;
use super::inspection::{plan_users, try_login};
use crate::conversations::checked_change::CheckedChange;
use crate::conversations::order_authority::open_beside;
use crate::conversations::{Fence, LeaderContext, QUERY_TIMEOUT, all, at_once};

/// How many groups are checked concurrently. Each has several instances.
pub(super) const OWNERS_AT_ONCE: usize = 16;
/// How long a reply waits for the reachable instances to get a change.
const DELIVERY_MS: DurationMs = 30_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A delivery that has failed this often is reported instead of awaited.
const ATTEMPTS_AWAITED: u32 = 3;

type ChangedUsers = Result<BTreeMap<String, ManagedUser>, String>;

pub async fn handle_password_request(
    context: &dyn LeaderContext,
    request: &PasswordRequest,
    by: RequestedBy,
) -> Result<WriteReply, WriteError> {
    let origin = match &request.action {
        PasswordAction::Set(wish) => Some(&wish.origin),
        _ => None,
    };
    let mut checked = CheckedChange::new(context, by, "the password");
    loop {
        let (term, state) = checked.next_check()?;
        let (owners, unknown) = CredentialOwner::selected(&state, &request.names);
        let mut report = PasswordReport::default();
        // A script may run before the groups exist.
        if !unknown.is_empty() && origin != Some(&PasswordOrigin::Script) {
            return WriteReply::document(&PasswordReport { refused: unknown, ..report });
        }
        let names: Vec<GroupName> = owners.iter().map(|owner| owner.name.clone()).collect();
        if matches!(request.action, PasswordAction::DropOld { .. }) {
            // A new leader has yet to find out who has the new password.
            await_delivery(context, &names).await;
        }
        let plan = async |owner: &CredentialOwner| {
            (owner.name.clone(), owner.version(), plan(context, &state, owner, &request.action).await)
        };
        let mut planned: Vec<(GroupName, _, ChangedUsers)> = at_once(OWNERS_AT_ONCE, owners.iter().map(plan)).await;
        planned.sort_by(|one, other| one.0.cmp(&other.0));
        let mut updates = CredentialsUpdates::new();
        for (name, on, users) in planned {
            match users {
                Ok(users) if users.is_empty() => {}
                Ok(users) => _ = updates.insert(name, CredentialsUpdate { on, users }),
                Err(why) => report.refused.push(format!("{name}: {why}")),
            }
        }
        if !report.refused.is_empty() || matches!(request.action, PasswordAction::CheckLogin(_)) {
            return WriteReply::document(&report);
        }
        report.changed = updates.keys().cloned().collect();
        if request.dry_run {
            return WriteReply::document(&report);
        }
        if !updates.is_empty() {
            if checked.propose(Command::SetCredentials { updates: updates.clone() }).await?.is_none() {
                continue;
            }
            tracing::info!(target: "cfgserver::control", groups = updates.len(), "passwords of instances changed");
        }
        // Every `run` of a fleet sends its changed file, and none needs the outcome.
        if !matches!(origin, Some(PasswordOrigin::Run { .. })) {
            report = PasswordReport { changed: report.changed, ..await_delivery(context, &names).await };
        }
        if let PasswordAction::Set(wish) = &request.action {
            let state = context.state();
            let is_rotating = |owner: CredentialOwner| owner.user(&wish.user).is_some_and(ManagedUser::is_rotating);
            report.rotating.retain(|name| CredentialOwner::named(&state, name.as_str()).is_some_and(is_rotating));
        }
        if let PasswordAction::DropOld { reconnect: true, users, .. } = &request.action {
            let changed = updates.values().flat_map(|update| update.users.keys().map(String::as_str));
            let users: BTreeSet<&str> = changed.chain(users.iter().map(|name| user_or_default(name))).collect();
            report.pending.extend(disconnect(context, term, &names, &users).await);
        }
        return WriteReply::document(&report);
    }
}

async fn plan(
    context: &dyn LeaderContext,
    state: &State,
    owner: &CredentialOwner,
    action: &PasswordAction,
) -> ChangedUsers {
    match action {
        PasswordAction::Set(wish) if wish.origin == PasswordOrigin::Script && !is_change(owner, wish) => {
            Ok(BTreeMap::new())
        }
        PasswordAction::Set(wish) => plan_users(context, state, owner, std::slice::from_ref(wish)).await,
        PasswordAction::DropOld { users, force, reconnect } => {
            let mut dropped = rotating_users(owner, users)?;
            if dropped.is_empty() {
                return Ok(dropped);
            }
            owner.blocker(state).map_or(Ok(()), Err)?;
            if let Some((address, why)) = progress(context, state, owner).pending.first() {
                return Err(format!("{address} does not have the new password yet: {why}"));
            }
            for (name, user) in &mut dropped {
                if !force && !reconnect {
                    check_clients(context, state, owner, (name, user)).await?;
                }
                user.drop_previous(state.times(context.times()).log);
            }
            Ok(dropped)
        }
        PasswordAction::CheckLogin(settings) => check_login(context, state, owner, settings).await,
    }
}

/// Whether a script's password replaces one that the nodes have.
fn is_change(owner: &CredentialOwner, wish: &NewPassword) -> bool {
    let is_nodes_user = user_or_default(&wish.user) == user_or_default(&owner.config.auth_user);
    if !is_nodes_user || wish.rules.is_some() {
        return true;
    }
    match owner.user(&wish.user) {
        Some(user) => user.current.hash != PasswordHash::of(wish.password.as_bytes()) || !user.ends_with.is_empty(),
        None => !owner.config.auth_pass.is_none() && owner.config.auth_pass != wish.password,
    }
}

async fn check_login(
    context: &dyn LeaderContext,
    state: &State,
    owner: &CredentialOwner,
    settings: &[Setting],
) -> ChangedUsers {
    let mut after = state.clone();
    let command = Command::Set { name: owner.name.clone(), settings: settings.to_vec() };
    apply(&mut after, &Entry::new(command, state.header().now));
    let changed = CredentialOwner::named(&after, owner.name.as_str());
    let ends_management = owner.config.managed_login().is_some()
        && changed.iter().any(|changed| changed.config.managed_login().is_none());
    // The files of `cfgserver run` may have a dropped password, with which its instances would start again.
    if ends_management && owner.group().is_some_and(|group| group.is_supervised) {
        return Err(format!(
            "its cfgserver run gets the password from the nodes. To change it: cfgserver password set --file FILE {}",
            shell::operand(&owner.name)
        ));
    }
    if let Some(changed) =
        changed.filter(|changed| changed.config.connection_params() != owner.config.connection_params())
    {
        try_login(context, owner, &changed.config).await.refusal.map_or(Ok(()), Err)?;
        check_first_login(context, &changed).await?;
    }
    Ok(BTreeMap::new())
}

/// Refuses to manage a group beside Sentinels that its admission could not see, because the instances rejected the login.
async fn check_first_login(context: &dyn LeaderContext, owner: &CredentialOwner) -> Result<(), String> {
    let Some(group) = owner.group() else { return Ok(()) };
    let was_read = group.members.values().any(|member| member.run_id.is_some());
    if was_read || group.config.mode == GroupMode::Observe {
        return Ok(());
    }
    let login = InstanceConnectInfo::new(group.primary, &owner.config);
    let Ok(ObservedSentinels::From(hosts)) = context.links().sentinels(login, QUERY_TIMEOUT).await else {
        return Ok(());
    };
    Err(format!(
        "{}, which the nodes could not see without this login. To only observe the group until every Sentinel has stopped, run this \
         first: cfgserver group set {} mode=observe",
        describe_sentinels(&BTreeMap::from([(owner.name.clone(), hosts)])),
        shell::operand(&owner.name)
    ))
}

/// Returns the named users that have an old password, or the only one if none is named.
fn rotating_users(owner: &CredentialOwner, names: &[String]) -> ChangedUsers {
    let rotating = owner.config.credentials.iter().flat_map(|credentials| credentials.rotating());
    let is_meant = |name: &str| names.is_empty() || names.iter().any(|one| user_or_default(one) == name);
    let users: BTreeMap<String, ManagedUser> =
        rotating.filter(|(name, _)| is_meant(name)).map(|(name, user)| (name.clone(), user.clone())).collect();
    if names.is_empty() && users.len() > 1 {
        let options: Vec<String> = users.keys().map(|name| shell::option("--user", name)).collect();
        return Err(format!("several users have an old password, so name those that are meant: {}", options.join(" ")));
    }
    Ok(users)
}

/// Fails if a client is known not to have logged in with the new password. Redis does not show which password a client has used.
async fn check_clients(
    context: &dyn LeaderContext,
    state: &State,
    owner: &CredentialOwner,
    (name, user): (&str, &ManagedUser),
) -> Result<(), String> {
    const ADVICE: &str = "To drop the old password anyway: --force, or --reconnect to close their connections too";
    let running = owner.running(state, context.sightings());
    if let Some(group) = owner.group() {
        let setups = context.sightings().setups(group);
        let is_outdated = |(address, info): &&(Address, Arc<InstanceInfo>)| {
            let is_known = group.notes.runs.contains_key(&info.run_id) || context.run_reports().has_heard_from(address);
            !is_known && group.is_under_run(*address, &setups)
        };
        if let Some((address, _)) = running.iter().find(is_outdated) {
            return Err(format!(
                "the cfgserver run of {address} has not reported, so it may not get the new password. Upgrade it, or wait until it has \
                 started. To drop the old password anyway: --force"
            ));
        }
    }
    // A proxy's connections say nothing, because a failover restarts it.
    for old in
        user.previous.iter().map(|old| old.hash.fingerprint()).filter(|old| *old != user.current.hash.fingerprint())
    {
        if let Some(proxy) =
            context.registry().using_password(owner.name.as_str(), old).filter(|_| name == InstanceUsers::DEFAULT_USER)
        {
            return Err(format!("the proxy {proxy} has the old password in redis_auth. To drop it anyway: --force"));
        }
    }
    let age_s = age_ms(context, user.since).div_ceil(1_000);
    let list = async |(address, _): &(Address, _)| {
        let login = InstanceConnectInfo::new(*address, &owner.config);
        let replies = context.links().ask(login, vec![request(["CLIENT", "LIST"])], QUERY_TIMEOUT).await;
        match replies.as_deref() {
            Ok([Reply::Bulk(list) | Reply::Verbatim(list)]) => Ok(older_clients(list, name, age_s)),
            _ => Err(format!("{address} does not list its clients, which may still use the old password. {ADVICE}")),
        }
    };
    let lists: Vec<Result<Vec<String>, String>> = all(running.iter().map(list)).await;
    let clients = lists.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
    match clients.iter().min() {
        None => Ok(()),
        Some(first) => Err(format!(
            "it has {} of the user {name} from before the new password, such as {first}. Those clients may not know it, and would fail \
             at the next failover. {ADVICE}",
            count(clients.len() as u64, "connection")
        )),
    }
}

/// Returns the addresses of a user's application clients that have been connected for longer than `age_s`.
fn older_clients(list: &[u8], user: &str, age_s: u64) -> Vec<String> {
    let older = |line: &str| {
        let field = |name: &str| line.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let is_replication = field("flags")?.contains(['S', 'M']);
        // The nodes name their connections, and `cfgserver run` only polls.
        let is_ours = field("name")?.starts_with("cfgserver-") || field("cmd") == Some("info");
        let is_older = field("age")?.parse::<u64>().ok()? > age_s;
        (is_older && field("user")? == user && !is_replication && !is_ours).then_some(field("addr")?.to_owned())
    };
    String::from_utf8_lossy(list).lines().filter_map(older).collect()
}

/// Closes the application connections of some users. Returns the instances on which that has failed.
async fn disconnect(
    context: &dyn LeaderContext,
    term: Term,
    names: &[GroupName],
    users: &BTreeSet<&str>,
) -> Vec<(Address, String)> {
    let kills = |user: &&str| ["normal", "pubsub"].map(|kind| request(["CLIENT", "KILL", "USER", user, "TYPE", kind]));
    let requests: Vec<_> = users.iter().flat_map(kills).collect();
    let state = context.state();
    let mut instances = Vec::new();
    for owner in names.iter().filter_map(|name| CredentialOwner::named(&state, name.as_str())) {
        let running = owner.running(&state, context.sightings()).into_iter();
        let managed = running.filter(|_| owner.version() > 0);
        instances.extend(managed.map(|(address, info)| (InstanceConnectInfo::new(address, &owner.config), info)));
    }
    let close = async |(login, info): (InstanceConnectInfo, Arc<InstanceInfo>)| {
        let address = login.address;
        let fence = Fence { context, process: &info.run_id, is_desired: &|_, _| true, timeout: QUERY_TIMEOUT };
        let closing = async {
            let mut connection = open_beside(context, (login, term), QUERY_TIMEOUT).await?;
            fence.configure(connection.as_mut(), &requests).await
        };
        closing.await.err().map(|error| (address, format!("its clients were not disconnected: {error}")))
    };
    let failures: Vec<Option<_>> = all(instances.into_iter().map(close)).await;
    failures.into_iter().flatten().collect()
}

/// Waits until the reachable instances have their credentials, and reports those that have not.
pub(in crate::conversations) async fn await_delivery(
    context: &dyn LeaderContext,
    names: &[GroupName],
) -> PasswordReport {
    let started = context.now();
    loop {
        let state = context.state();
        let mut report = PasswordReport::default();
        let mut is_awaited = false;
        for owner in names.iter().filter_map(|name| CredentialOwner::named(&state, name.as_str())) {
            let found = progress(context, &state, &owner);
            is_awaited |= found.is_awaited;
            report.pending.extend(found.pending);
            report.unreachable.extend(found.unreachable);
            report.unsaved.extend(found.unsaved);
            if owner.config.credentials.iter().any(|credentials| credentials.rotating().next().is_some()) {
                report.rotating.push(owner.name);
            }
        }
        if !is_awaited || context.now().since(started) >= DELIVERY_MS || context.term().is_none() {
            return report;
        }
        context.sleep(POLL_INTERVAL).await;
    }
}

#[derive(Default)]
struct Progress {
    pending: Vec<(Address, String)>,
    unreachable: Vec<Address>,
    unsaved: Vec<Address>,
    /// Whether waiting can shorten `pending`.
    is_awaited: bool,
}

fn progress(context: &dyn LeaderContext, state: &State, owner: &CredentialOwner) -> Progress {
    let mut found = Progress::default();
    if owner.version() == 0 {
        return found;
    }
    let running = owner.running(state, context.sightings());
    let is_unreachable = |address: &Address| running.iter().all(|(other, _)| other != address);
    found.unreachable = owner.instances().into_iter().filter(is_unreachable).collect();
    let deliveries = context.credentials_progress();
    let mut waiting = Vec::new();
    for (address, info) in &running {
        match deliveries.get(*address, &info.run_id, owner.version()).map(|delivery| &delivery.stage) {
            Some(DeliveryStage::Done { is_saved: true, .. }) => {}
            Some(DeliveryStage::Done { is_saved: false, .. }) => found.unsaved.push(*address),
            Some(DeliveryStage::Failed { is_unreachable: true, .. }) => found.unreachable.push(*address),
            Some(DeliveryStage::Failed { error, attempts, .. }) if *attempts >= ATTEMPTS_AWAITED => {
                found.pending.push((*address, error.clone()));
            }
            Some(DeliveryStage::Accepts) if info.loading => {}
            _ => waiting.push((*address, "the leader has not finished with it".to_owned())),
        }
    }
    // An instance that refuses the change also holds back the last step of the others.
    if found.pending.is_empty() {
        found.is_awaited = !waiting.is_empty();
        found.pending = waiting;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_connections_of_applications_count() {
        let line = |port: u16, name: &str, age: u64, flags: &str, command: &str, user: &str| {
            format!("id=1 addr=10.0.0.9:{port} name={name} age={age} idle=0 flags={flags} cmd={command} user={user}\n")
        };
        let list = [
            line(1, "", 61, "N", "get", "default"),
            line(2, "", 60, "N", "get", "default"),
            line(3, "", 99, "N", "get", "app"),
            line(4, "", 99, "S", "replconf", "default"),
            line(5, "cfgserver-0a1b2c3d-probe", 99, "N", "ping", "default"),
            line(6, "", 99, "N", "info", "default"),
        ];
        assert_eq!(older_clients(list.concat().as_bytes(), "default", 60), ["10.0.0.9:1"]);
    }
}
