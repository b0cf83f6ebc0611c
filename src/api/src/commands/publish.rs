//! PUBLISH, which accepts only Sentinel hello messages.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_state::foreign_sentinels::{HELLO_CHANNEL, parse_hello};
use cfgserver_state::sentinel::errors;

use crate::commands::{Effect, LocalAction, Session};
use crate::view::View;

pub(super) fn publish(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    if args[1] != HELLO_CHANNEL {
        return Err(Reply::error(errors::ONLY_HELLO));
    }
    let heard = Effect::Reply(Reply::Integer(1));
    Ok(match parse_hello(&view.state, &args[2]) {
        Some(hello) => Effect::then(LocalAction::Hello(hello), heard),
        None => heard,
    })
}
