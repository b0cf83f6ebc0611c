//! CFG HISTORY: the audit log of changes (author, time, reason) and of each primary switch (timing,
//! cause, lost writes).

mod lines;
mod subject;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::{RequestedBy, Revision, Timestamp};
use cfgserver_state::sentinel::errors;
use cfgserver_state::{HistoryEvent, HistoryRecord, State};
use serde::Serialize;

use self::subject::Subject;
use crate::commands::{Effect, Session};
use crate::view::View;

/// Number of records returned without COUNT.
const COUNT: usize = 20;
const COUNT_MAX: usize = 10_000;

/// Parsed arguments of CFG HISTORY.
struct HistoryQuery {
    object: Option<String>,
    count: usize,
    before: Revision,
    after: Revision,
    /// The first and the last time to include, in Unix milliseconds.
    since: Timestamp,
    until: Timestamp,
    /// List every object name instead of a count.
    full: bool,
    json: bool,
}

/// A history record with its revision, as returned by the JSON option.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct JsonHistoryRecord<'a> {
    revision: Revision,
    /// Time of the event, in Unix milliseconds.
    at: Timestamp,
    /// The timestamp came from a node whose clock was wrong.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    clock_was_wrong: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: &'a RequestedBy,
    what: &'a HistoryEvent,
}

/// `CFG HISTORY [object] [COUNT n] [BEFORE revision] [AFTER revision] [SINCE ms] [UNTIL ms] [FULL] [JSON]`
pub(super) fn history(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Reply(match parse(&args[2..]) {
        Some(asked) => answer(&view.state, view.times.wall, &asked),
        None => errors::subcommand_syntax("CFG", &args[1]),
    }))
}

fn parse(words: &[Bytes]) -> Option<HistoryQuery> {
    let mut asked = HistoryQuery {
        object: None,
        count: COUNT,
        before: Revision::MAX,
        after: 0,
        since: Timestamp(0),
        until: Timestamp(u64::MAX),
        full: false,
        json: false,
    };
    let number = |word: Option<&Bytes>| std::str::from_utf8(word?).ok()?.parse::<u64>().ok();
    // AFTER, SINCE and UNTIL are options only if a number follows, so that they still work as object names.
    let is_bound = matches!(words, [word, next, ..] if BOUNDS.iter().any(|bound| word.eq_ignore_ascii_case(bound)) && number(Some(next)).is_some());
    let mut words = words.iter().peekable();
    // The first word names the object, unless it is an option.
    let is_option = |word: &&Bytes| OPTIONS.iter().any(|option| word.eq_ignore_ascii_case(option));
    if let Some(word) = words.next_if(|word| !is_option(word) && !is_bound) {
        asked.object = Some(String::from_utf8_lossy(word).into_owned());
    }
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"count" => asked.count = usize::try_from(number(words.next())?).ok()?.min(COUNT_MAX),
            b"before" => asked.before = number(words.next())?,
            b"after" => asked.after = number(words.next())?,
            b"since" => asked.since = Timestamp(number(words.next())?),
            b"until" => asked.until = Timestamp(number(words.next())?),
            b"full" => asked.full = true,
            b"json" => asked.json = true,
            _ => return None,
        }
    }
    Some(asked)
}

const OPTIONS: [&[u8]; 4] = [b"count", b"before", b"full", b"json"];
const BOUNDS: [&[u8]; 3] = [b"after", b"since", b"until"];

fn answer(state: &State, wall: Timestamp, asked: &HistoryQuery) -> Reply {
    let records = state.history().before(asked.before);
    let records = records.take_while(|(revision, record)| *revision > asked.after && record.at >= asked.since);
    let records = records.filter(|(_, record)| (asked.since..=asked.until).contains(&record.dated()));
    let subject = asked.object.as_deref().map(|name| Subject::new(name, state));
    let found = records.filter_map(|(revision, record)| match &subject {
        Some(subject) => Some((revision, Arc::new(subject.part_of(record)?))),
        None => Some((revision, record.clone())),
    });
    let mut found: Vec<(Revision, Arc<HistoryRecord>)> = found.take(asked.count).collect();
    found.reverse();
    if found.is_empty()
        && let Some(error) = subject.and_then(|subject| subject.error_if_unknown(state))
    {
        return error;
    }
    let misdated = state.history().misdated(wall);
    if asked.json {
        let dated = |(revision, record): &(Revision, Arc<HistoryRecord>)| {
            let mut value = serde_json::to_value(JsonHistoryRecord {
                revision: *revision,
                at: record.dated(),
                clock_was_wrong: misdated.contains(revision),
                by: &record.by,
                what: &record.what,
            })?;
            if let Some(writes) = writes::in_words(state, *revision, record) {
                value["what"]["switched"]["writes"] = writes.into();
            }
            Ok(value)
        };
        let document = found.iter().map(dated).collect::<serde_json::Result<Vec<_>>>();
        return match document.and_then(|document| serde_json::to_vec(&document)) {
            Ok(document) => Reply::Bulk(document.into()),
            Err(error) => errors::refused(error),
        };
    }
    let lines = found.iter().flat_map(|(revision, record)| {
        let writes = writes::in_words(state, *revision, record);
        lines::format_record(*revision, record, writes, misdated.contains(revision), asked.full)
    });
    Reply::Array(lines.map(Reply::bulk).collect())
}
