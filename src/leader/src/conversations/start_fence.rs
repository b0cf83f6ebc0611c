//! Saves changed settings on a member that starts as a replica of nobody. A plain `CONFIG REWRITE` would save its real role, and only the
//! planner may change roles. So the member's fence is taken off the record, and the planner saves it again, with the settings.

use std::time::Duration;

use cfgserver_model::{Address, GroupId};
use cfgserver_state::Command;

use crate::conversations::{LeaderContext, within};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The planner may change the record meanwhile.
const COMMIT_ATTEMPTS: usize = 5;

/// Whether a rewrite would remove an instance's fence. One that could not save its fence has none to lose.
pub(super) fn is_fenced(context: &dyn LeaderContext, group: GroupId, address: Address) -> bool {
    let state = context.state();
    let group = state.group(group).filter(|group| group.members.contains_key(&address));
    let record = group.and_then(|group| group.active_durability());
    record.is_some_and(|record| record.fences.get(&address).is_none_or(|fence| fence.is_saved))
}

/// Has the planner save a member's fence again, if it has one.
pub(super) async fn save_again(context: &dyn LeaderContext, id: GroupId, address: Address) -> Result<(), String> {
    for _ in 0..COMMIT_ATTEMPTS {
        let state = context.state();
        let Some(group) = state.group(id) else { return Ok(()) };
        let mut record = group.active_durability().cloned().unwrap_or_default();
        if record.fences.remove(&address).is_none() {
            return Ok(());
        }
        let command = Command::Durability { group: id, on: group.version, record: Box::new(record) };
        let committed = within(context, COMMIT_TIMEOUT, context.propose(command, None)).await;
        if matches!(committed, Some(Ok(reply)) if reply.is_done()) {
            return Ok(());
        }
    }
    Err("the leader could not commit that the configuration is to be saved".to_owned())
}
