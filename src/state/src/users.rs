//! Applies `ACL SETUSER` and `ACL DELUSER`.

use cfgserver_model::access::{AclRule, PermissiveVocabulary, UserName};

use crate::apply::ApplyContext;
use crate::{CommandOutcome, Rejection};

/// Creates or updates a user. Command names are not validated here: the receiving node did that,
/// and other versions know different commands.
pub(super) fn set(change: &mut ApplyContext<'_>, name: &UserName, rules: &[AclRule]) -> Result<(), Rejection> {
    let users = change.state.users();
    let after = users.preview_rules(name, rules, &PermissiveVocabulary);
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
pub(super) fn delete(change: &mut ApplyContext<'_>, names: &[UserName]) -> Result<CommandOutcome, Rejection> {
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
    Ok(CommandOutcome::Count(count))
}
