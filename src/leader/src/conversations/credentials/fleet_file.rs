//! Adds passwords and users to the plan of a fleet file: a changed `auth-pass` starts a rotation, and a login that would lock the
//! nodes out is refused.

use std::collections::BTreeMap;

use cfgserver_maintenance::credentials::CredentialOwner;
use cfgserver_maintenance::fleet::{FleetPlan, FleetPlanLine, FleetRefusal, RefusalCode, state_after};
use cfgserver_model::access::PasswordHash;
use cfgserver_model::settings::{AUTH_PASS, MASK};
use cfgserver_model::text::{count, shell};
use cfgserver_model::{GroupName, ManagedUser, ValueChange, user_or_default};
use cfgserver_protocol::{DeclaredUser, FleetRequest, NewPassword, PasswordOrigin};
use cfgserver_state::{FleetChange, State};

use super::inspection::{plan_users, try_login};
use super::requests::OWNERS_AT_ONCE;
use crate::conversations::{LeaderContext, at_once};

/// Refusals beyond this number are counted: a wrong password in `[defaults]` fails every group alike.
const REFUSALS_MAX: usize = 5;

pub(in crate::conversations) async fn plan_credentials(
    context: &dyn LeaderContext,
    (state, request): (&State, &FleetRequest),
    plan: &mut FleetPlan,
    change: &mut FleetChange,
) {
    if request.fleet.users.is_empty() && *change == FleetChange::default() {
        return;
    }
    let Ok(after) = state_after(state, change) else { return };
    let owners: Vec<CredentialOwner> = CredentialOwner::all(&after).collect();
    let plan_one = async |owner: &CredentialOwner| {
        let before = CredentialOwner::named(state, owner.name.as_str());
        let users = plan_owner(context, (state, &after), request, before.as_ref(), owner).await;
        (owner.name.clone(), users)
    };
    let mut planned: BTreeMap<GroupName, _> = at_once(OWNERS_AT_ONCE, owners.iter().map(plan_one)).await;
    let mut refusals = Vec::new();
    let mut lines: BTreeMap<(String, String, String), Vec<GroupName>> = BTreeMap::new();
    let mut rotating = Vec::new();
    for owner in &owners {
        match planned.remove(&owner.name) {
            Some(Ok(users)) if !users.is_empty() => {
                for (name, user) in &users {
                    let known = owner.user(name);
                    let has_new_password = known.is_none_or(|known| known.current.hash != user.current.hash);
                    if has_new_password || known.is_some_and(|known| known.rules != user.rules) {
                        lines.entry(describe(name, known, user)).or_default().push(owner.name.clone());
                    }
                    if user.is_rotating() && has_new_password {
                        rotating.push(&owner.name);
                    }
                }
                change.credentials.extend([owner.update(users)]);
            }
            Some(Err(why)) => refusals.push(format!("{}: {why}", owner.name)),
            _ => {}
        }
    }
    if only_catches_up(state, &owners) {
        plan.omit_setting(AUTH_PASS.name);
    }
    for ((name, from, to), groups) in lines {
        plan.changes.push(FleetPlanLine::ChangeGroups { groups, value: ValueChange::new(&name, from, to) });
    }
    rotating.dedup();
    if let Some(first) = rotating.first() {
        let target = if rotating.len() == 1 { shell::operand(first) } else { "GROUP|POOL|--all".to_owned() };
        plan.mind.push(format!(
            "This changes the instances of {}: they accept the new password beside the old one. Once the clients have moved: \
             cfgserver password drop-old {target}",
            count(rotating.len() as u64, "group")
        ));
    }
    if refusals.len() > REFUSALS_MAX {
        let more = refusals.split_off(REFUSALS_MAX).len() as u64;
        refusals.push(format!("and {}", count(more, "more group")));
    }
    if !refusals.is_empty() {
        let refusal =
            FleetRefusal { code: RefusalCode::Invalid, place: Vec::new(), lines: refusals, option: String::new() };
        plan.refused.push(refusal);
    }
}

/// Whether `auth-pass` changes, but only to what a rotation has already made the current password.
fn only_catches_up(state: &State, owners: &[CredentialOwner]) -> bool {
    let mut has_change = false;
    for owner in owners {
        let Some(before) = CredentialOwner::named(state, owner.name.as_str()) else { continue };
        if before.config.auth_pass == owner.config.auth_pass {
            continue;
        }
        let in_file = PasswordHash::of(owner.config.auth_pass.as_bytes());
        if before.user(&owner.config.auth_user).is_none_or(|user| user.current.hash != in_file) {
            return false;
        }
        has_change = true;
    }
    has_change
}

/// Returns the changed users of one group or Redis Cluster. `before` is `None` for a new one.
async fn plan_owner(
    context: &dyn LeaderContext,
    (state, after): (&State, &State),
    request: &FleetRequest,
    before: Option<&CredentialOwner>,
    owner: &CredentialOwner,
) -> Result<BTreeMap<String, ManagedUser>, String> {
    let mut wishes = declared_users(after, request, owner)?;
    let Some(before) = before else {
        return if wishes.is_empty() { Ok(BTreeMap::new()) } else { plan_users(context, state, owner, &wishes).await };
    };
    let old = &before.config;
    let new = &owner.config;
    // The instances are asked with the login that they accept now.
    let mut asked = before;
    if (&old.auth_user, &old.auth_pass, &old.other_auth_pass) != (&new.auth_user, &new.auth_pass, &new.other_auth_pass)
    {
        let is_new_password =
            old.auth_user == new.auth_user && old.auth_pass != new.auth_pass && !new.auth_pass.is_none();
        let is_managed = old.managed_login().is_some();
        let trial = try_login(context, before, new).await;
        let rotation = NewPassword {
            user: new.auth_user.clone(),
            password: new.auth_pass.clone(),
            rules: None,
            origin: PasswordOrigin::FleetFile,
        };
        if is_new_password && (is_managed || !trial.is_proven) {
            match plan_users(context, state, before, std::slice::from_ref(&rotation)).await {
                Ok(users) if wishes.is_empty() => return Ok(users),
                Ok(_) => wishes.push(rotation),
                // Instances that the nodes cannot change may accept the password as they are.
                Err(_) if !is_managed && trial.refusal.is_none() => {}
                Err(why) => return Err(format!("the changed auth-pass cannot be given to its instances: {why}")),
            }
        } else {
            trial.refusal.map_or(Ok(()), Err)?;
            asked = owner;
        }
    }
    if wishes.is_empty() { Ok(BTreeMap::new()) } else { plan_users(context, state, asked, &wishes).await }
}

/// Returns the users that the file declares for a group or Redis Cluster, unless they are recorded as it has them.
fn declared_users(after: &State, request: &FleetRequest, owner: &CredentialOwner) -> Result<Vec<NewPassword>, String> {
    let users = &request.fleet.users;
    let pools = after.pools_of(&owner.name);
    let is_covered = request.covers(owner.name.as_str()) || pools.iter().any(|pool| request.covers_pool(pool));
    if users.is_empty() || !is_covered {
        return Ok(Vec::new());
    }
    let own = users.groups.get(&owner.name);
    let mut of_pools: BTreeMap<&String, &DeclaredUser> = BTreeMap::new();
    for (name, user) in pools.iter().filter_map(|pool| users.pools.get(pool)).flatten() {
        let is_contested = of_pools.insert(name, user).is_some_and(|other| other != user);
        if is_contested && own.is_none_or(|own| !own.contains_key(name)) {
            return Err(format!("its pools disagree on the user {name}: declare it in [groups.{}.users]", owner.name));
        }
    }
    let mut declared: BTreeMap<&String, &DeclaredUser> = users.defaults.iter().collect();
    declared.extend(of_pools);
    declared.extend(own.into_iter().flatten());
    let mut wishes = Vec::new();
    for (name, user) in declared {
        if name == user_or_default(&owner.config.auth_user) {
            return Err(format!("the nodes log in as {name}, so its password belongs in auth-pass"));
        }
        let known = owner.user(name);
        let hash = PasswordHash::of(user.password.as_bytes());
        let has_rules = known.is_some_and(|known| user.rules.is_none() || user.rules == known.rules);
        match known {
            Some(known) if has_rules && known.in_file.as_ref() == Some(&hash) => {}
            Some(known) if known.in_file.as_ref() == Some(&hash) && known.current.hash != hash => {
                return Err(format!(
                    "the password of {name} has changed since the last apply: put the current one into its file"
                ));
            }
            _ => wishes.push(NewPassword {
                user: name.clone(),
                password: user.password.clone(),
                rules: user.rules.clone(),
                origin: PasswordOrigin::FleetFile,
            }),
        }
    }
    Ok(wishes)
}

/// Returns the name of a user's line in a plan, and the values before and after.
fn describe(name: &str, known: Option<&ManagedUser>, user: &ManagedUser) -> (String, String, String) {
    let rules = |user: &ManagedUser| user.rules.clone().unwrap_or_default();
    let before = known.map(rules).unwrap_or_default();
    if before == rules(user) {
        (format!("password of user {name}"), MASK.to_owned(), MASK.to_owned())
    } else {
        (format!("user {name}"), before, rules(user))
    }
}
