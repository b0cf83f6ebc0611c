//! CFG REGION: moves primaries to another region, or takes over those of a lost region.

use bytes::Bytes;
use cfgserver_model::GroupName;
use cfgserver_model::pools::PoolName;
use cfgserver_model::resp::Reply;
use cfgserver_protocol::{PlannedRequest, SwitchRequest, TakeoverRequest};
use cfgserver_state::sentinel::errors;

use crate::commands::author::next_reason;
use crate::commands::changes::{request_planned_work, require_trusted_client};
use crate::commands::{Effect, Session};
use crate::view::View;

/// `SWITCH <region> ...|HOME ...|TAKEOVER <region> LOST <region> ...`
pub(super) fn region(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    require_trusted_client(session, view)?;
    let request = match (args[2].to_ascii_lowercase().as_slice(), &args[3..]) {
        (b"switch", [to, words @ ..]) => PlannedRequest::RegionSwitch(switch(Some(text(to)), words)?),
        (b"home", words) => PlannedRequest::RegionSwitch(switch(None, words)?),
        (b"takeover", [to, words @ ..]) => PlannedRequest::RegionTakeover(takeover(text(to), words)?),
        _ => return Err(malformed()),
    };
    Ok(request_planned_work(session, request))
}

fn malformed() -> Reply {
    errors::subcommand_syntax("CFG", b"REGION")
}

fn text(word: &Bytes) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// Parses `[POOL <pool>] [GROUP <group>] [PARTLY] [CHECK] [REASON <text>]`; POOL and GROUP may
/// repeat. Without `to`, primaries move to their home region.
fn switch(to: Option<String>, words: &[Bytes]) -> Result<SwitchRequest, Reply> {
    let mut request = SwitchRequest { home: to.is_none(), to: to.unwrap_or_default(), ..SwitchRequest::default() };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"check" => request.check = true,
            b"partly" => request.partly = true,
            b"pool" => {
                let name = text(words.next().ok_or_else(malformed)?);
                _ = request.pools.insert(PoolName::new(&name).map_err(errors::refused)?);
            }
            b"group" => {
                let name = text(words.next().ok_or_else(malformed)?);
                _ = request.groups.insert(GroupName::new(&name).map_err(errors::refused)?);
            }
            b"reason" => request.reason = next_reason(&mut words)?,
            _ => return Err(malformed()),
        }
    }
    Ok(request)
}

/// `LOST <region> [CHECK] [REASON <text>]`
fn takeover(to: String, words: &[Bytes]) -> Result<TakeoverRequest, Reply> {
    let mut request = TakeoverRequest { to, ..TakeoverRequest::default() };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"check" => request.check = true,
            b"lost" => request.lost = text(words.next().ok_or_else(malformed)?),
            b"reason" => request.reason = next_reason(&mut words)?,
            _ => return Err(malformed()),
        }
    }
    if request.lost.is_empty() {
        return Err(malformed());
    }
    Ok(request)
}
