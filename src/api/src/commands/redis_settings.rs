//! CFG ROLLOUT, CFG CONFIG and CFG CHECK: the settings of the Redis instances, as JSON for the command line.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_protocol::{SettingsQuery, Write};
use cfgserver_state::sentinel::errors;

use crate::commands::sentinel_read::known_group;
use crate::commands::sentinel_write::query_leader;
use crate::commands::{Effect, Session};
use crate::view::View;

pub(super) fn rollout(_: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(query_leader(Write::RedisSettings(SettingsQuery::Rollout)))
}

pub(super) fn check(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let name = known_group(view, &args[2])?.name.clone();
    let rewrites = match &args[3..] {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"rewrite") => true,
        _ => return Err(Reply::error(errors::SYNTAX)),
    };
    let query = SettingsQuery::Check { name, rewrites };
    Ok(query_leader(Write::RedisSettings(query)))
}

pub(super) fn config(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let pattern = match &args[2..] {
        [] => "*".to_owned(),
        [pattern] => String::from_utf8_lossy(pattern).into_owned(),
        _ => return Err(errors::arity("cfg|config")),
    };
    Ok(query_leader(Write::RedisSettings(SettingsQuery::Config { pattern })))
}
