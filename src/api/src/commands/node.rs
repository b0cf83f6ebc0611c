//! SHUTDOWN: stops this node.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;

use crate::commands::{Effect, LocalAction, Session};
use crate::view::View;

pub(super) fn shut_down(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let (mut save, mut no_save, mut hurry, mut abort) = (false, false, false, false);
    for option in &args[1..] {
        match option.to_ascii_lowercase().as_slice() {
            b"save" => save = true,
            b"nosave" => no_save = true,
            b"now" | b"force" => hurry = true,
            b"abort" => abort = true,
            _ => return Err(Reply::error(errors::SYNTAX)),
        }
    }
    if (save && no_save) || (abort && (save || no_save || hurry)) {
        return Err(Reply::error(errors::SYNTAX));
    }
    if abort {
        return Err(Reply::error(errors::NO_SHUTDOWN));
    }
    Ok(Effect::then(LocalAction::ShutDown, Effect::Drop))
}
