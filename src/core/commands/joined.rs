//! CFG JOINED: how joined pools are, and orders about them.

use bytes::Bytes;

use crate::core::commands::changes::{ask_for, known_user};
use crate::core::commands::spec::Changes;
use crate::core::commands::{Effect, Session};
use crate::core::joined::{JoinedAction, JoinedRequest};
use crate::core::model::parse_time;
use crate::core::planned_work::PlannedRequest;
use crate::core::pools::PoolName;
use crate::core::resp::Reply;
use crate::core::sentinel::errors;
use crate::core::view::View;

const CHECK_MS: u64 = 60_000;
const CHECK_MS_MAX: u64 = 3_600_000;

/// Only a word behind the name changes anything.
pub(super) fn changes(args: &[Bytes]) -> Changes {
    if args.len() > 3 {
        Changes::Cluster
    } else {
        Changes::Nothing
    }
}

/// `[<name> [COMPARE|BIG|FILL <pool>|CHECK [<time>]]]`
pub(super) fn joined(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let pool = |name: &Bytes| PoolName::new(name).map_err(errors::refused);
    let verb = args.get(3).map(|verb| verb.to_ascii_lowercase());
    let action = match (verb.as_deref(), args.get(4..).unwrap_or_default()) {
        (None, _) => JoinedAction::Show,
        (Some(b"compare"), []) => JoinedAction::Compare,
        (Some(b"big"), []) => JoinedAction::Big,
        (Some(b"fill"), [filled]) => JoinedAction::Fill(pool(filled)?),
        (Some(b"check"), []) => JoinedAction::Check(CHECK_MS),
        (Some(b"check"), [time]) => {
            let ms = std::str::from_utf8(time)
                .ok()
                .and_then(parse_time)
                .filter(|ms| *ms <= CHECK_MS_MAX);
            JoinedAction::Check(ms.ok_or_else(|| errors::refused("a check takes a time such as 60s, and at most 1h"))?)
        }
        _ => return Err(errors::subcommand_shape("CFG", b"JOINED")),
    };
    if action != JoinedAction::Show {
        known_user(session)?;
    }
    let name = args.get(2).map(pool).transpose()?;
    Ok(ask_for(session, PlannedRequest::Joined(JoinedRequest { name, action })))
}
