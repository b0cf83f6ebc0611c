//! CFG MIGRATION: shows and records the lines of a sentinel.conf that must be settled before mode `manage`.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::{GroupName, NoticedLine, NoticedLines};
use cfgserver_protocol::Write;
use cfgserver_state::Command;
use cfgserver_state::migration::Migration;
use cfgserver_state::sentinel::errors;

use crate::commands::sentinel_write::write;
use crate::commands::{Effect, Session};
use crate::view::View;

/// Maximum size of the lines of one group, as JSON.
const LINES_BYTES_MAX: usize = 64 << 10;

/// Handles `CFG MIGRATION [group lines]`.
pub(super) fn migration(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    match &args[2..] {
        [] => {
            let migration = Migration::of(&view.state, &view.node.node_options);
            let document = serde_json::to_string(&migration).map_err(|error| errors::refused(error.to_string()))?;
            Ok(Effect::Reply(Reply::bulk(document)))
        }
        [name, lines] => {
            let name = GroupName::new(name).map_err(|_| Reply::error(errors::NO_SUCH_MASTER))?;
            let lines = parse_lines(lines).ok_or_else(|| errors::refused("not a list of lines".to_owned()))?;
            Ok(write(Write::Command(Command::NoticeLines { name, lines })))
        }
        _ => Err(errors::arity("cfg|migration")),
    }
}

fn parse_lines(document: &[u8]) -> Option<NoticedLines> {
    if document.len() > LINES_BYTES_MAX {
        return None;
    }
    let lines: NoticedLines = serde_json::from_slice(document).ok()?;
    // Error replies quote the lines.
    let is_printable = |line: &NoticedLine| !line.to_string().contains(char::is_control);
    lines.iter().all(is_printable).then_some(lines)
}
