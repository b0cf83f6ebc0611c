//! CFG BALANCE: rebalances primaries across hosts and zones.

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_protocol::{BalanceRequest, PlannedRequest};
use cfgserver_state::PlannedWorkChange;
use cfgserver_state::sentinel::errors;

use crate::commands::author::next_reason;
use crate::commands::changes::{change, request_planned_work, require_trusted_client};
use crate::commands::{Effect, Session};
use crate::view::View;

/// `[CHECK] [REASON <text>]|CANCEL`
pub(super) fn balance(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    require_trusted_client(session, view)?;
    Ok(match parse(&args[2..])? {
        Some(request) => request_planned_work(session, PlannedRequest::Balance(request)),
        None => cancel(view),
    })
}

/// Parses the arguments; `None` means CANCEL.
fn parse(words: &[Bytes]) -> Result<Option<BalanceRequest>, Reply> {
    if let [word] = words
        && word.eq_ignore_ascii_case(b"cancel")
    {
        return Ok(None);
    }
    let mut request = BalanceRequest::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"check" => request.check = true,
            b"reason" => request.reason = next_reason(&mut words)?,
            _ => return Err(errors::subcommand_syntax("CFG", b"BALANCE")),
        }
    }
    Ok(Some(request))
}

/// Cancels rebalancing. Primaries that have not moved yet stay where they are.
fn cancel(view: &View<'_>) -> Effect {
    let groups: BTreeMap<_, _> = view.state.placement_goals().map(|(group, _)| (group.id, None)).collect();
    let shards = view.state.redis_clusters().map(|cluster| {
        let spread = cluster.work.wishes.iter().filter(|(_, wish)| wish.spreads);
        (cluster.name.clone(), spread.map(|(shard, _)| (*shard, None)).collect::<BTreeMap<_, _>>())
    });
    let shards: BTreeMap<_, _> = shards.filter(|(_, shards)| !shards.is_empty()).collect();
    if groups.is_empty() && shards.is_empty() {
        return Effect::Reply(Reply::OK);
    }
    change(PlannedWorkChange::placement_goals(groups, shards))
}
