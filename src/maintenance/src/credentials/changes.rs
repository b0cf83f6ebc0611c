//! Decides what a new password changes in the record of a user.

use cfgserver_model::access::PasswordHash;
use cfgserver_model::{Address, InstanceUsers, KnownPassword, ManagedUser, Password, Timestamp, user_or_default};
use cfgserver_protocol::{NewPassword, PasswordOrigin};

use super::CredentialOwner;
use super::requests::listed_passwords;
use crate::planned_work::AccessConfig;

const RIGHTS: &str = "+acl|list +acl|setuser +acl|save +config|get +config|set";
const TEXT_BYTES_MAX: usize = 16 << 10;

/// Returns why a name and rules cannot declare a user. The text never repeats a rule, which may be a password.
pub fn check_rules(user: &str, rules: &str) -> Result<(), String> {
    let is_about_passwords = |rule: &str| {
        rule.starts_with(['>', '<', '#', '!'])
            || ["nopass", "resetpass", "reset"].iter().any(|word| rule.eq_ignore_ascii_case(word))
    };
    if user.contains(|letter: char| letter.is_whitespace() || letter.is_control()) {
        Err("the name of a user has no spaces".to_owned())
    } else if rules.len() > TEXT_BYTES_MAX {
        Err(format!("the rules are longer than {TEXT_BYTES_MAX} bytes"))
    } else if rules.split_whitespace().any(is_about_passwords) {
        Err("the rules cannot contain passwords, nopass or reset: the password comes from its file".to_owned())
    } else {
        Ok(())
    }
}

/// Returns the user's new record, `None` if it stays as it is, or the blocker. `seen` has the instances that have answered, a primary
/// first.
pub fn set_password(
    owner: &CredentialOwner,
    wanted: &NewPassword,
    seen: &[(Address, AccessConfig)],
    now: Timestamp,
) -> Result<Option<ManagedUser>, String> {
    let name = user_or_default(&wanted.user);
    let known = owner.user(name);
    let rules = wanted.rules.as_ref().map(|rules| rules.split_whitespace().collect::<Vec<_>>().join(" "));
    let rules = rules.or_else(|| known?.rules.clone());
    check_rules(name, rules.as_deref().unwrap_or_default())?;
    let new = new_password(wanted, known)?;
    let is_nodes_user = name == user_or_default(&owner.config.auth_user);
    let is_used_here = is_nodes_user
        || name == InstanceUsers::DEFAULT_USER
        || seen.iter().any(|(_, access)| access.replica_user.as_deref() == Some(name));
    if is_used_here && wanted.rules.is_some() {
        return Err(format!(
            "the rules of {name} cannot be declared, because a mistake in them could lock out the nodes, replicas or all clients"
        ));
    }
    check_rights(seen, rules.is_some())?;
    let reference = seen.first().map(|(_, access)| access);
    let listed = reference.map(|access| listed_passwords(access, name));
    if rules.is_none() && listed.as_ref().is_some_and(Vec::is_empty) {
        return Err(format!("its instances have no user {name} that can log in. To declare one, give its rules too"));
    }
    let accepts = |hash: &PasswordHash| listed.as_ref().is_none_or(|listed| listed.iter().any(|one| one.hash == *hash));
    if let PasswordOrigin::Run { proofs } = &wanted.origin {
        let is_valid = |proof: &Password| {
            let hash = PasswordHash::of(proof.as_bytes());
            known.map_or(listed.is_some() && accepts(&hash), |known| known.is_valid(&hash))
        };
        if !proofs.iter().any(is_valid) {
            return Err("this process knows no valid password of the group".to_owned());
        }
    }

    let (mut user, old) = match known {
        Some(known) => (known.clone(), replaced(owner, known, &new, &wanted.origin)?),
        None => {
            let old = first_passwords(owner, name, reference, listed.as_deref(), rules.is_some())?;
            (ManagedUser::new(new.clone(), now), old)
        }
    };
    if known.is_none_or(|known| known.current.hash != new.hash) {
        user.former.retain(|password| password.hash != new.hash);
        user.previous.clear();
        for password in old.into_iter().filter(|password| password.hash != new.hash) {
            // A password that the primary has stopped accepting must not become valid again.
            if accepts(&password.hash) {
                user.previous.push(password);
            } else {
                user.retire(password);
            }
        }
        user.since = now;
        user.ends_with = owner.processes().into_iter().flatten().collect();
    }
    if !matches!(wanted.origin, PasswordOrigin::Run { .. }) || !user.is_rotating() {
        user.ends_with.clear();
    }
    if wanted.origin == PasswordOrigin::FleetFile {
        user.in_file = Some(new.hash.clone());
    }
    user.current = new;
    user.rules = rules;
    if user.rules.is_some() && !is_used_here {
        user.forget_texts();
    }
    Ok((known != Some(&user)).then_some(user))
}

/// Returns the password that is to be current. A wish for rules alone keeps the present one.
fn new_password(wanted: &NewPassword, known: Option<&ManagedUser>) -> Result<KnownPassword, String> {
    if wanted.password.is_none() && wanted.rules.is_some() {
        let current = known.map(|known| known.current.clone());
        return current
            .ok_or_else(|| format!("the user {} is not declared yet: pass its password with --file", wanted.user));
    }
    if wanted.password.is_none() || wanted.password.len() > TEXT_BYTES_MAX {
        return Err("the password is empty or too long".to_owned());
    }
    // The file of `cfgserver run` is what its Redis starts with, so that password must be valid whatever it is.
    let is_typed = matches!(wanted.origin, PasswordOrigin::Operator | PasswordOrigin::FleetFile);
    if is_typed && wanted.password.contains('\n') {
        return Err("the file of the password has several lines: leave only the new password in it".to_owned());
    }
    Ok(KnownPassword::new(&wanted.password))
}

fn check_rights(seen: &[(Address, AccessConfig)], is_declared: bool) -> Result<(), String> {
    for (address, access) in seen {
        let lacks_users = access.users.is_none() || access.refuses_users.is_some();
        let lacks_settings = access.replica_password.is_none() || access.refuses_settings.is_some();
        if lacks_users || lacks_settings && !is_declared {
            return Err(format!(
                "the nodes cannot change passwords on {address}. It needs Redis 6.2 or later, and their user there needs {RIGHTS}"
            ));
        }
    }
    Ok(())
}

/// Returns the passwords that are valid before `new` becomes the current one of a managed user.
fn replaced(
    owner: &CredentialOwner,
    known: &ManagedUser,
    new: &KnownPassword,
    origin: &PasswordOrigin,
) -> Result<Vec<KnownPassword>, String> {
    if known.is_former(&new.hash) && *origin != PasswordOrigin::Operator {
        return Err(
            "this password was dropped earlier, so the file is outdated: put the current one into it".to_owned()
        );
    }
    // No instance has taken the first password of an open user yet.
    if known.is_open() {
        return Ok(known.previous.clone());
    }
    // Each change of the file of `cfgserver run` adds a password until the instances restart.
    let adds_up = matches!(origin, PasswordOrigin::Run { .. }) && !known.ends_with.is_empty();
    if known.is_rotating() && !known.is_valid(&new.hash) && !adds_up {
        return Err(format!(
            "it has an old and a new password already. Once no client uses the old one: {}. To drop the new one instead, set the old \
             one again first",
            owner.drop_command()
        ));
    }
    Ok(known.valid().cloned().collect())
}

/// Returns the passwords that a user had before the nodes managed it. Further ones on the instances, such as that of a read pool, are
/// not part of the rotation.
fn first_passwords(
    owner: &CredentialOwner,
    name: &str,
    reference: Option<&AccessConfig>,
    listed: Option<&[KnownPassword]>,
    is_declared: bool,
) -> Result<Vec<KnownPassword>, String> {
    let mut texts: Vec<&Password> = Vec::new();
    if name == user_or_default(&owner.config.auth_user) {
        texts.extend(owner.config.passwords());
    }
    if let Some(access) = reference {
        if name == InstanceUsers::DEFAULT_USER {
            texts.extend(&access.password);
        }
        if name == user_or_default(access.replica_user.as_deref().unwrap_or_default()) {
            texts.extend(&access.replica_password);
        }
    }
    let mut old: Vec<KnownPassword> = Vec::new();
    for password in texts.into_iter().filter(|text| !text.is_none()).map(|text| KnownPassword::new(text)) {
        if !old.contains(&password) {
            old.push(password);
        }
    }
    let Some(listed) = listed else {
        return if old.is_empty() { Err("none of its instances answers".to_owned()) } else { Ok(old) };
    };
    let is_accepted = old.iter().any(|password| listed.iter().any(|one| one.hash == password.hash));
    if is_declared || !is_accepted {
        old.extend_from_slice(listed);
    }
    Ok(old)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
