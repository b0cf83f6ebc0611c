//! CFG JOINED: status of and operations on joined (active-active) pools.

use bytes::Bytes;
use cfgserver_model::parse_duration;
use cfgserver_model::pools::PoolName;
use cfgserver_model::resp::Reply;
use cfgserver_protocol::{JoinedAction, JoinedRequest, PlannedRequest};
use cfgserver_state::sentinel::errors;

use crate::commands::changes::{request_planned_work, require_trusted_client};
use crate::commands::spec::ChangeScope;
use crate::commands::{Effect, Session};
use crate::view::View;

const CHECK_MS: u64 = 60_000;
const CHECK_MS_MAX: u64 = 3_600_000;

/// Classifies CFG JOINED: read-only unless an action follows the name.
pub(super) fn changes(args: &[Bytes]) -> ChangeScope {
    if args.len() > 3 { ChangeScope::Cluster } else { ChangeScope::Nothing }
}

/// `[<name> [COMPARE|BIG|FLUSH|FILL <pool>|CHECK [<time>]]]`
pub(super) fn joined(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let pool = |name: &Bytes| PoolName::new(name).map_err(errors::refused);
    let verb = args.get(3).map(|verb| verb.to_ascii_lowercase());
    let action = match (verb.as_deref(), args.get(4..).unwrap_or_default()) {
        (None, _) => JoinedAction::Show,
        (Some(b"compare"), []) => JoinedAction::Compare,
        (Some(b"big"), []) => JoinedAction::Big,
        (Some(b"flush"), []) => JoinedAction::Flush,
        (Some(b"fill"), [filled]) => JoinedAction::Fill(pool(filled)?),
        (Some(b"check"), []) => JoinedAction::Check(CHECK_MS),
        (Some(b"check"), [time]) => {
            let ms = std::str::from_utf8(time).ok().and_then(parse_duration).filter(|ms| *ms <= CHECK_MS_MAX);
            JoinedAction::Check(ms.ok_or_else(|| errors::refused("a check takes a time such as 60s, and at most 1h"))?)
        }
        _ => return Err(errors::subcommand_syntax("CFG", b"JOINED")),
    };
    if action != JoinedAction::Show {
        require_trusted_client(session, view)?;
    }
    let name = args.get(2).map(pool).transpose()?;
    Ok(request_planned_work(session, PlannedRequest::Joined(JoinedRequest { name, action })))
}
