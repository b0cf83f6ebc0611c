//! CFG ROLLOUT and CFG CONFIG: settings of the Redis instances, as JSON for `cfgserver apply`, `status` and `config`.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_protocol::{SettingsQuery, Write};
use cfgserver_state::sentinel::errors;

use crate::commands::sentinel_write::query_leader;
use crate::commands::{Effect, Session};
use crate::view::View;

pub(super) fn rollout(_: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(query_leader(Write::RedisSettings(SettingsQuery::Rollout)))
}

pub(super) fn config(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let pattern = match &args[2..] {
        [] => "*".to_owned(),
        [pattern] => String::from_utf8_lossy(pattern).into_owned(),
        _ => return Err(errors::arity("cfg|config")),
    };
    Ok(query_leader(Write::RedisSettings(SettingsQuery::Config { pattern })))
}
