//! Publishes a joined group's notes (write arrival times, and which deletions were expiries) on its
//! primary, where they enter the replication stream.
//!
//! Every keeper in the region does so, so that no notes are missed while one restarts.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use cfgserver_failover::detection::parse_info;
use cfgserver_io::{lock, random};
use cfgserver_leader::planned_work::setting_value;
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{DurationMs, InstanceInfo, Instant, Role};
use cfgserver_redis::{InstanceTarget, Link, PubSubEvent, Subscription};
use cfgserver_relay::{RelaySignal, SIGNAL_CHANNEL, StreamAnnotator, has_expired_events};
use tracing::warn;

use super::super::Keeper;
use super::super::kept::HostedGroup;
use super::primary::REPLY_TIMEOUT;
use super::streams::LocalStream;

const EVENTS: &str = "__keyevent@0__:expired";
const SETTING: &str = "notify-keyspace-events";
const RETRY: Duration = Duration::from_millis(200);
/// Publishing failures are reported once they last this long. Longer than a failover takes.
const FAULT_MS: DurationMs = 15_000;
/// Timeout for publishing a note. A primary that has paused writes also blocks notes.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// Publishes notes whenever the group is joined, until the task is dropped.
pub(super) async fn publish_notes(keeper: &Keeper, kept: &HostedGroup) {
    let (mut wanted, mut failed_at) = (kept.desired.subscribe(), None);
    while let Ok(group) = wanted
        .wait_for(|group| group.is_joined)
        .await
        .map(|group| group.clone())
    {
        let Some(primary) = group.sources.last() else { return };
        let target = InstanceTarget::new(*primary, &group.login).with_tls(&keeper.config.tls);
        let Err(error) = tokio::select! {
            ended = Box::pin(note(keeper, kept, &target, &mut failed_at)) => ended,
            _ = wanted.wait_for(|now| !now.is_joined || now.sources.last() != Some(primary) || now.login != group.login) => continue,
        };
        let now = keeper.clock.now();
        if now.since(*failed_at.get_or_insert(now)) >= FAULT_MS {
            let why = format!("its stream gets no notes for joined pools: {primary}: {error:#}");
            if lock(&keeper.joined.unnoted)
                .insert(kept.name.clone(), why.clone())
                .is_none()
            {
                warn!(target: "cfgserver::keeper", group = %kept.name, why, "expiries cannot be told from deletions");
            }
            tokio::time::sleep(REPLY_TIMEOUT).await;
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn ask(link: &mut Link, words: Vec<Bytes>, limit: Duration) -> anyhow::Result<Reply> {
    match link.call(&[words], limit).await?.pop().context("no reply")? {
        Reply::Error(why) => bail!("{why}"),
        reply => Ok(reply),
    }
}

/// Returns the primary's replication ID and offset. The offset is never inside a command or a
/// transaction.
pub(super) async fn stream_head(link: &mut Link) -> anyhow::Result<(String, u64)> {
    let info = ask(link, request(["INFO"]), REPLY_TIMEOUT).await?;
    let InstanceInfo {
        role,
        lineage,
        primary_offset,
        ..
    } = parse_info(info.as_text().unwrap_or_default().as_bytes())?;
    ensure!(role == Role::Primary, "it is no primary");
    Ok((
        lineage.context("it shows no replication id")?.replid.to_string(),
        primary_offset,
    ))
}

/// Returns the primary's `notify-keyspace-events` value if it lacks `expired` events; otherwise
/// `None`.
async fn without_events(link: &mut Link) -> anyhow::Result<Option<String>> {
    let reply = ask(link, request(["CONFIG", "GET", SETTING]), REPLY_TIMEOUT).await?;
    let events = setting_value(&reply).context("it does not show its settings")?;
    Ok((!has_expired_events(events)).then(|| events.to_string()))
}

/// Reads the subscription until `is_last` matches, passing earlier events to `noter`.
async fn events_until(
    events: &mut Subscription,
    mut noter: Option<&mut StreamAnnotator>,
    is_last: impl Fn(&PubSubEvent) -> bool,
) -> anyhow::Result<()> {
    let reading = async {
        loop {
            match (events.next().await?, &mut noter) {
                (pushed, _) if is_last(&pushed) => return Ok(()),
                (pushed, Some(noter)) => take_event(noter, &pushed)?,
                (_, None) => {}
            }
        }
    };
    tokio::time::timeout(PUBLISH_TIMEOUT, reading)
        .await
        .context("no reply")?
}

fn take_event(noter: &mut StreamAnnotator, pushed: &PubSubEvent) -> anyhow::Result<()> {
    if let PubSubEvent::Message { channel, text } = pushed {
        ensure!(
            channel != EVENTS || noter.on_expired(text),
            "its stream does not arrive"
        );
    }
    Ok(())
}

async fn note(
    keeper: &Keeper,
    kept: &HostedGroup,
    target: &InstanceTarget,
    failed_at: &mut Option<Instant>,
) -> anyhow::Result<Infallible> {
    ensure!(kept.is_receiving(), "its stream does not arrive");
    let mut link = Link::connect_for_data(target, REPLY_TIMEOUT).await?;
    let (id, byte) = stream_head(&mut link).await?;
    let mut feed = LocalStream::after(kept, &id, byte).context("the keeper has another history")?;
    if let Some(events) = without_events(&mut link).await? {
        ask(
            &mut link,
            request(["CONFIG", "SET", SETTING, &format!("{events}Ex")]),
            REPLY_TIMEOUT,
        )
        .await?;
    }
    let mut events = Subscription::new(Link::connect_for_data(target, REPLY_TIMEOUT).await?);
    events.change("SUBSCRIBE", EVENTS);
    events.change("SUBSCRIBE", SIGNAL_CHANNEL);
    events.ping();
    events_until(&mut events, None, |pushed| *pushed == PubSubEvent::Pong).await?;
    // Events and the stream both have this message: from there on they show the same expiries.
    let beginning = Bytes::from(format!("b{}", random::hex::<8>()?));
    let is_beginning = |words: &[Bytes]| words.last() == Some(&beginning);
    ask(
        &mut link,
        [
            &request(["PUBLISH", SIGNAL_CHANNEL])[..],
            std::slice::from_ref(&beginning),
        ]
        .concat(),
        PUBLISH_TIMEOUT,
    )
    .await?;
    events_until(
        &mut events,
        None,
        |pushed| matches!(pushed, PubSubEvent::Message { text, .. } if *text == beginning),
    )
    .await?;
    events.change("UNSUBSCRIBE", SIGNAL_CHANNEL);
    let mut noter: Option<StreamAnnotator> = None;
    loop {
        let due_ms = noter.as_ref().and_then(|noter| noter.due_in_ms(keeper.clock.wall().0));
        if let (Some(0), Some(noter)) = (due_ms, &mut noter) {
            publish(noter, &mut link, &mut events).await?;
            if failed_at.take().is_some() {
                lock(&keeper.joined.unnoted).remove(&kept.name);
            }
            continue;
        }
        tokio::select! {
            biased;
            parts = feed.receive() => {
                let now_ms = keeper.clock.wall().0;
                feed.consume(&parts.context("the keeper has another history")?, |command| match &mut noter {
                    Some(noter) if command.database == Some(0) => noter.on_command(&command.args, command.end, now_ms),
                    Some(_) => {}
                    None => noter = is_beginning(&command.args).then(|| StreamAnnotator::new(command.end)),
                })?;
            }
            pushed = events.next(), if noter.is_some() => noter.as_mut().map_or(Ok(()), |noter| take_event(noter, &pushed?))?,
            () = tokio::time::sleep(Duration::from_millis(due_ms.unwrap_or(0))), if due_ms.is_some() => {}
        }
    }
}

async fn publish(noter: &mut StreamAnnotator, link: &mut Link, events: &mut Subscription) -> anyhow::Result<()> {
    if noter.needs_events() {
        events.ping();
        let (arrived, setting) = tokio::join!(
            events_until(events, Some(noter), |pushed| *pushed == PubSubEvent::Pong),
            without_events(link)
        );
        arrived?;
        // An expiry would pass for a client's deletion.
        ensure!(setting?.is_none(), "{SETTING} has lost E or x");
    }
    ask(link, RelaySignal::Note(noter.take_note()).command(), PUBLISH_TIMEOUT).await?;
    Ok(())
}
