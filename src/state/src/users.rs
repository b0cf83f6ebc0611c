//! Applies `ACL SETUSER` and `ACL DELUSER`.

use cfgserver_model::access::{AnyVersion, Rule, UserName};

use crate::apply::Change;
use crate::{Outcome, Rejection};

/// Creates or updates a user. Command names are not validated here: the receiving node did that,
/// and other versions know different commands.
pub(super) fn set(change: &mut Change<'_>, name: &UserName, rules: &[Rule]) -> Result<(), Rejection> {
    let users = change.state.users();
    let after = users.after(name, rules, &AnyVersion);
    let mut user = after.map_err(|refusal| Rejection::User(refusal.to_string().into()))?;
    match users.get(name.as_str()) {
        Some(known) if **known == user => return Ok(()),
        Some(_) => {}
        None => user.created = change.revision,
    }
    change.put_user(name, user);
    Ok(())
}

/// Deletes users, and returns how many existed. The default user cannot be deleted.
pub(super) fn delete(change: &mut Change<'_>, names: &[UserName]) -> Result<Outcome, Rejection> {
    if names.iter().any(|name| name.as_str() == UserName::DEFAULT) {
        return Err(Rejection::Invalid);
    }
    let mut count = 0;
    for name in names {
        if change.state.users().record(name).is_some() {
            change.take_user(name);
            count += 1;
        }
    }
    Ok(Outcome::Count(count))
}
