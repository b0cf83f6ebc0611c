//! Records whether the instances of a group would keep their roles across a restart.
//!
//! No plan depends on these records, so they do not raise the group's version.

use std::sync::Arc;

use cfgserver_model::{Group, GroupId, RunId};

use crate::Rejection;
use crate::apply::ApplyContext;

pub(super) fn record_rewrite(
    change: &mut ApplyContext<'_>,
    id: GroupId,
    process: &RunId,
    error: Option<&Arc<str>>,
) -> Result<(), Rejection> {
    let mut group = Group::clone(change.state.group(id).ok_or(Rejection::NoSuchGroup)?);
    match error {
        Some(error) => group.failed_rewrites.insert(process.clone(), error.clone()),
        None => group.failed_rewrites.remove(process),
    };
    let members = &group.members;
    group.failed_rewrites.retain(|process, _| members.values().any(|member| member.run_id.as_ref() == Some(process)));
    put(change, group);
    Ok(())
}

pub(super) fn record_supervised(change: &mut ApplyContext<'_>, id: GroupId) -> Result<(), Rejection> {
    let mut group = Group::clone(change.state.group(id).ok_or(Rejection::NoSuchGroup)?);
    group.is_supervised = true;
    put(change, group);
    Ok(())
}

/// Creates a revision, so that no node keeps showing a cached status.
fn put(change: &mut ApplyContext<'_>, group: Group) {
    change.put_unversioned(group);
    change.mark_changed();
}
