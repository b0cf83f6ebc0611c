//! Replies to `CONFIG GET`.

use crate::resp::Reply;

/// Extracts the value from a `CONFIG GET` reply for a single setting.
pub fn setting_value(reply: &Reply) -> Option<&str> {
    let value = match reply {
        Reply::Array(pair) => pair.get(1)?,
        Reply::Map(pairs) => &pairs.first()?.1,
        _ => return None,
    };
    value.as_text()
}
