//! CLIENT commands: list, name and configure this node's connections.

pub(super) mod kill;
mod rows;
pub(super) mod tracking;

use bytes::Bytes;
use cfgserver_model::DurationMs;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;
use rows::{ClientType, Row};

use crate::commands::connection::client_name;
use crate::commands::session::ReplyMode;
use crate::commands::{Effect, LocalAction, PauseScope, Session};
use crate::view::View;

/// Maximum length of a client name or library name, in bytes.
const TEXT_BYTES_MAX: usize = 1024;

/// Why a string cannot appear in CLIENT LIST.
pub(super) enum ClientTextError {
    /// Contains a space, a control character or a non-ASCII byte.
    Character,
    TooLong,
}

/// Validates a name for CLIENT LIST: bounded length, no spaces or special characters.
pub(super) fn plain_text(text: &[u8]) -> Result<String, ClientTextError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(ClientTextError::TooLong);
    }
    if !text.iter().all(u8::is_ascii_graphic) {
        return Err(ClientTextError::Character);
    }
    Ok(String::from_utf8_lossy(text).into_owned())
}

/// Parses an integer as Redis does: no plus sign, leading zeros or spaces.
pub(super) fn parse_integer(text: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

/// Parses an integer as Redis does, and requires it to fit the unsigned type `T`.
pub(super) fn parse_unsigned<T: TryFrom<i64>>(text: &[u8]) -> Option<T> {
    T::try_from(parse_integer(text)?).ok()
}

pub(super) fn id(session: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Reply(Reply::Integer(session.id as i64)))
}

pub(super) fn get_name(session: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    let name = &session.name;
    Ok(Effect::Reply(if name.is_empty() { Reply::Null } else { Reply::bulk(name) }))
}

pub(super) fn set_name(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    session.name = client_name(&args[2])?;
    Ok(Effect::Reply(Reply::OK))
}

pub(super) fn set_info(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let (option, field) = match args[2].to_ascii_lowercase().as_slice() {
        b"lib-name" => ("lib-name", &mut session.library_name),
        b"lib-ver" => ("lib-ver", &mut session.library_version),
        _ => return Err(errors::client_info_option(&args[2])),
    };
    *field = plain_text(&args[3]).map_err(|fault| match fault {
        ClientTextError::Character => errors::client_info_value(option),
        ClientTextError::TooLong => Reply::error(errors::CLIENT_TEXT_TOO_LONG),
    })?;
    Ok(Effect::Reply(Reply::OK))
}

pub(super) fn info(session: &mut Session, view: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Reply(Reply::Verbatim(Bytes::from(session.list_line(view.now)))))
}

pub(super) fn list(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let wanted = parse_filter(&args[2..])?;
    let lines = view.clients.list();
    let chosen: String = lines.split_inclusive('\n').filter(|line| wanted.takes(line)).collect();
    Ok(Effect::Reply(Reply::Verbatim(Bytes::from(chosen))))
}

/// Selects the connections that CLIENT LIST shows.
enum Filter {
    All,
    Kind(ClientType),
    Ids(Vec<i64>),
}

impl Filter {
    fn takes(&self, line: &str) -> bool {
        let row = Row::parse(line);
        match self {
            Self::All => true,
            Self::Kind(kind) => row.kind() == *kind,
            Self::Ids(ids) => i64::try_from(row.id).is_ok_and(|id| ids.contains(&id)),
        }
    }
}

fn parse_filter(options: &[Bytes]) -> Result<Filter, Reply> {
    let [option, values @ ..] = options else {
        return Ok(Filter::All);
    };
    match (option.to_ascii_lowercase().as_slice(), values) {
        (b"type", [name]) => ClientType::parse(name).map(Filter::Kind),
        (b"id", [_, ..]) => {
            let ids: Option<Vec<_>> = values.iter().map(|id| parse_integer(id)).collect();
            let ids = ids.filter(|ids| ids.iter().all(|id| *id > 0));
            ids.map(Filter::Ids).ok_or(Reply::error(errors::INVALID_CLIENT_ID))
        }
        _ => Err(Reply::error(errors::SYNTAX)),
    }
}

pub(super) fn no_evict(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    session.no_evict = match args[2].to_ascii_lowercase().as_slice() {
        b"on" => true,
        b"off" => false,
        _ => return Err(Reply::error(errors::SYNTAX)),
    };
    Ok(Effect::Reply(Reply::OK))
}

pub(super) fn reply(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    session.answers = match args[2].to_ascii_lowercase().as_slice() {
        b"on" => ReplyMode::On,
        b"off" => ReplyMode::Off,
        b"skip" if session.answers == ReplyMode::Off => ReplyMode::Off,
        b"skip" => ReplyMode::SkipNext,
        _ => return Err(Reply::error(errors::SYNTAX)),
    };
    Ok(Effect::Reply(match session.answers {
        ReplyMode::On => Reply::OK,
        _ => Reply::NOTHING,
    }))
}

pub(super) fn pause(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let held = match args.get(3).map(|mode| mode.to_ascii_lowercase()).as_deref() {
        None | Some(b"all") if args.len() <= 4 => PauseScope::All,
        Some(b"write") if args.len() == 4 => PauseScope::Publish,
        _ if args.len() > 4 => return Err(errors::subcommand_syntax("CLIENT", &args[1])),
        _ => return Err(Reply::error(errors::PAUSE_MODE)),
    };
    let timeout = parse_integer(&args[2]).ok_or(Reply::error(errors::TIMEOUT_NOT_AN_INTEGER))?;
    let timeout_ms = DurationMs::try_from(timeout).map_err(|_| Reply::error(errors::TIMEOUT_NEGATIVE))?;
    let until = view.now.plus(timeout_ms);
    Ok(Effect::done(LocalAction::Pause { until, held }))
}

pub(super) fn unpause(_: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::done(LocalAction::Unpause))
}

/// Handles CLIENT UNBLOCK. No command blocks here, so there is never a client to unblock.
pub(super) fn unblock(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Reply(match args {
        [_, subcommand, _, _, _, ..] => errors::subcommand_syntax("CLIENT", subcommand),
        [_, _, _, reason] if ![&b"timeout"[..], b"error"].iter().any(|known| reason.eq_ignore_ascii_case(known)) => {
            Reply::error(errors::UNBLOCK_REASON)
        }
        [_, _, id, ..] if parse_integer(id).is_none() => Reply::error(errors::NOT_AN_INTEGER),
        _ => Reply::Integer(0),
    }))
}
