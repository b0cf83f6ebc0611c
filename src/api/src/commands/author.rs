//! CFG BY: sets the operator to whom a connection's subsequent changes are attributed.

use bytes::Bytes;
use cfgserver_model::Author;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;

use crate::commands::{Effect, Session};
use crate::view::View;

/// Maximum length of an operator name, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Maximum length of a reason, in bytes.
const REASON_BYTES_MAX: usize = 512;

/// `CFG BY name [REASON text]`
pub(super) fn by(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let name = plain_text(&args[2], NAME_BYTES_MAX).ok_or(Reply::error(errors::INVALID_OPERATOR))?;
    let reason = match &args[3..] {
        [] => "",
        [word, text] if word.eq_ignore_ascii_case(b"reason") => parse_reason(text)?,
        _ => return Err(errors::subcommand_syntax("CFG", &args[1])),
    };
    session.access.set_operator(name, reason);
    Ok(Effect::Reply(Reply::OK))
}

/// Validates the argument of REASON.
pub(super) fn parse_reason(text: &[u8]) -> Result<&str, Reply> {
    plain_text(text, REASON_BYTES_MAX).ok_or(Reply::error(errors::INVALID_REASON))
}

/// Takes and validates the argument of REASON, which must be the last item consumed from `words`.
pub(super) fn next_reason(words: &mut std::slice::Iter<'_, Bytes>) -> Result<String, Reply> {
    let text = words.next().ok_or(Reply::error(errors::INVALID_REASON))?;
    Ok(parse_reason(text)?.to_owned())
}

/// Returns `text` if it is safe for one log line: UTF-8, at most `bytes_max` bytes, no control
/// characters.
fn plain_text(text: &[u8], bytes_max: usize) -> Option<&str> {
    let text = std::str::from_utf8(text).ok()?;
    (text.len() <= bytes_max && !text.contains(char::is_control)).then_some(text)
}

impl Session {
    /// Returns the author to record for changes requested on this connection.
    pub fn author(&self) -> Author {
        let client = self.peer_ip().map_or_else(|| self.peer().to_owned(), |ip| ip.to_string());
        let (operator, reason) = self.access.operator();
        Author { operator, user: self.user_name().into(), client: client.into(), reason }
    }
}
