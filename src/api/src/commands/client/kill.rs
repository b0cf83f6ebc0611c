//! CLIENT KILL, in its old and its new form.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;

use super::rows::{ClientType, Row};
use crate::commands::client::parse_unsigned;
use crate::commands::{Effect, LocalAction, Session};
use crate::view::View;

/// Selects the connections to close. A `None` field matches all.
#[derive(Debug, Default)]
struct Filter {
    id: Option<u64>,
    kind: Option<ClientType>,
    address: Option<Bytes>,
    local: Option<Bytes>,
    user: Option<Bytes>,
    spares_me: bool,
}

impl Filter {
    fn takes(&self, row: &Row<'_>, me: u64) -> bool {
        let is = |wanted: &Option<Bytes>, text: &str| wanted.as_ref().is_none_or(|wanted| wanted == text);
        self.id.is_none_or(|id| id == row.id)
            && self.kind.is_none_or(|kind| kind == row.kind())
            && is(&self.address, row.address)
            && is(&self.local, row.local)
            && is(&self.user, row.user)
            && !(self.spares_me && row.id == me)
    }
}

pub(crate) fn kill(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let old_form = args.len() == 3;
    let filter = if old_form {
        Filter { address: Some(args[2].clone()), ..Filter::default() }
    } else {
        parse(view, &args[2..])?
    };
    let lines = view.clients.list();
    let rows = lines.lines().map(Row::parse);
    let mut ids: Vec<u64> = rows.filter(|row| filter.takes(row, session.id)).map(|row| row.id).collect();
    let reply = match ids.len() {
        0 if old_form => return Err(Reply::error(errors::NO_SUCH_CLIENT)),
        _ if old_form => Reply::OK,
        count => Reply::Integer(count as i64),
    };
    let all = ids.len();
    ids.retain(|id| *id != session.id);
    let then = if ids.len() < all { Effect::Close(reply) } else { Effect::Reply(reply) };
    if ids.is_empty() {
        return Ok(then);
    }
    Ok(Effect::then(LocalAction::Disconnect(ids), then))
}

/// Parses option-value pairs. If an option is repeated, the last value wins.
fn parse(view: &View<'_>, mut options: &[Bytes]) -> Result<Filter, Reply> {
    let mut filter = Filter { spares_me: true, ..Filter::default() };
    while let [option, rest @ ..] = options {
        let [value, rest @ ..] = rest else {
            return Err(Reply::error(errors::SYNTAX));
        };
        match option.to_ascii_lowercase().as_slice() {
            b"id" => {
                let id = parse_unsigned(value).filter(|id| *id > 0);
                filter.id = Some(id.ok_or(Reply::error(errors::CLIENT_ID_TOO_SMALL))?);
            }
            b"type" => filter.kind = Some(ClientType::parse(value)?),
            b"addr" => filter.address = Some(value.clone()),
            b"laddr" => filter.local = Some(value.clone()),
            b"user" => {
                let name = std::str::from_utf8(value).unwrap_or_default();
                if view.state.users().get(name).is_none() {
                    return Err(errors::no_such_user(value));
                }
                filter.user = Some(value.clone());
            }
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.spares_me = true,
            b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.spares_me = false,
            _ => return Err(Reply::error(errors::SYNTAX)),
        }
        options = rest;
    }
    Ok(filter)
}
