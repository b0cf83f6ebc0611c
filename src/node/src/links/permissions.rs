//! Finds out which commands an instance denies, without executing them, and reads its setup.
//!
//! Inside a transaction, Redis rejects a forbidden or unknown command when it is queued. The
//! transaction is never executed: it ends with its connection, because `DISCARD` would need another
//! permission.

use std::time::Duration;

use bytes::Bytes;
use cfgserver_model::replies::{ConnectionRefusal, is_oom_error, is_permission_error};
use cfgserver_model::{InstanceAccess, InstanceSetup, InstanceUsers, RequiredCommand};
use cfgserver_redis::{InstanceTarget, Link, LinkError, RedisReply, request};

/// Returns the required commands that an instance denies, and its setup; its ACL users only `with_logins`. Returns `None` if the
/// instance replies with other errors, for example because it is loading or busy.
pub async fn check_access(
    target: &InstanceTarget,
    with_logins: bool,
    limit: Duration,
) -> Result<Option<InstanceAccess>, LinkError> {
    let mut link = Link::connect(target, limit).await?;
    // An instance that turns the connection away replies once and closes it, which would fail a pipeline without that reply.
    if let Some(RedisReply::Error(text)) = link.call(&[request(["PING"])], limit).await?.pop()
        && ConnectionRefusal::of(&text).is_some()
    {
        return Err(LinkError::Auth(text.into_owned()));
    }
    let mut queries = InstanceSetup::NAMES.map(|name| request(["CONFIG", "GET", name])).to_vec();
    if with_logins {
        queries.push(request(["ACL", "LIST"]));
    }
    let replies = link.call(&queries, limit).await?;
    let listed = replies.get(InstanceSetup::NAMES.len());
    let mut required = RequiredCommand::PROBED.to_vec();
    required.retain(|command| target.rewrites_config || *command != RequiredCommand::CONFIG_REWRITE);
    let refused = refused_commands(&mut link, &required, limit).await?;
    Ok(refused.map(|refused| InstanceAccess {
        refused,
        setup: InstanceSetup::read(&replies, listed.and_then(read_logins)),
        denies_user_list: listed.is_some_and(is_permission_error),
    }))
}

async fn refused_commands(
    link: &mut Link,
    required: &[RequiredCommand],
    limit: Duration,
) -> Result<Option<Vec<RequiredCommand>>, LinkError> {
    // Wait for MULTI's reply first: without a transaction, Redis would execute the probed commands.
    let opened = link.call(&[words(RequiredCommand::MULTI)], limit).await?;
    match opened.first() {
        Some(RedisReply::Simple(text)) if text == "OK" => {}
        Some(RedisReply::Error(text)) if is_refusal(text) => return Ok(Some(vec![RequiredCommand::MULTI])),
        _ => return Ok(None),
    }
    let trials: Vec<_> = required.iter().copied().map(words).collect();
    let answers = link.call(&trials, limit).await?;
    let judged = required.iter().copied().zip(&answers);
    let mut refused = Vec::new();
    for (permission, answer) in judged {
        match answer {
            RedisReply::Error(text) if permission == RequiredCommand::FAILOVER && is_unknown(text) => {}
            RedisReply::Error(text) if is_refusal(text) => refused.push(permission),
            // Redis checks permissions before memory, so an OOM error means that the user may run the command.
            _ if is_oom_error(answer) => {}
            RedisReply::Error(_) => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(refused))
}

fn read_logins(reply: &RedisReply) -> Option<InstanceUsers> {
    let RedisReply::Array(lines) = reply else { return None };
    Some(InstanceUsers::parse(lines.iter().filter_map(RedisReply::as_text)))
}

fn words(permission: RequiredCommand) -> Vec<Bytes> {
    let words = permission.probe.split(' ');
    words.map(|word| Bytes::from_static(word.as_bytes())).collect()
}

fn is_refusal(text: &str) -> bool {
    text.starts_with("NOPERM") || is_unknown(text)
}

fn is_unknown(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.starts_with("err unknown command") || text.starts_with("err unknown subcommand")
}
