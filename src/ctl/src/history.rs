//! `cfgserver history`: the audit log of who changed what, when and why, and the timing, cause and lost writes
//! of each switch.
//!
//! The node formats the lines; this module only prints them.

use anyhow::bail;
use cfgserver_client::ask::{CALL_TIMEOUT, EXIT_OK, NodeResult, block_on};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::terminal::say_sanitized;
use cfgserver_io::clock::Clock;
use cfgserver_io::complain;
use cfgserver_model::resp::Reply;
use cfgserver_model::{DurationMs, Revision, Timestamp, parse_duration};
use cfgserver_state::History;
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use clap::Args;

use crate::changes::addresses_of;
use crate::current_node::current_node;
use crate::status::say_wrapped;

pub const HELP: &str = "\
Examples:
  cfgserver history                       # recent changes, newest last
  cfgserver history orders                # changes to a group, pool or user
  cfgserver history 10.0.0.1 --since 12h  # what happened on a host last night
  cfgserver history --since '2026-03-14 02:00' --until '2026-03-14 03:00'
  cfgserver history node-3                # changes to a node
  cfgserver history cluster               # changes to zones and cluster-wide settings
  cfgserver history --before 48211        # older changes

Exit codes: 0 printed, 1 refused or no node responded, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct HistoryOptions {
    /// Only changes to this group, pool, user, node, host or instance, or to `defaults` or `cluster`
    #[arg(value_name = "OBJECT")]
    object: Option<String>,
    /// Number of changes to show [default: 20, or with --since up to 10000]
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Only changes from this time on: a date and time in UTC, such as '2026-03-14 02:00', or an age, such as 12h
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    since: Option<Moment>,
    /// Only changes up to this time, in the same form
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    until: Option<Moment>,
    /// Only changes before this revision
    #[arg(long, value_name = "REVISION")]
    before: Option<Revision>,
    /// Show every name and every value
    #[arg(long)]
    full: bool,
    /// Print the changes as JSON
    #[arg(long)]
    json: bool,
}

/// A time that an operator has given.
#[derive(Clone, Copy, Debug)]
enum Moment {
    At(Timestamp),
    Ago(DurationMs),
}

impl Moment {
    fn parse(text: &str) -> Result<Self, &'static str> {
        // A bare number could be a year, an hour or a Unix time, so an age needs a unit.
        let age = if text.contains(char::is_alphabetic) { parse_duration(text) } else { None };
        let moment = Timestamp::parse(text).map(Self::At).or(age.map(Self::Ago));
        moment.ok_or("expected a date and time in UTC, such as '2026-03-14 02:00', or an age, such as 12h")
    }

    fn unix_ms(self, now: Timestamp) -> u64 {
        match self {
            Self::At(time) => time.0,
            Self::Ago(ms) => now.0.saturating_sub(ms),
        }
    }
}

/// Runs `cfgserver history`: queries a node and prints its reply. Returns the exit code.
pub fn run(options: &HistoryOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let words = option_words(options, Clock::start().wall())?;
    match block_on(query(nodes, options.object.as_deref(), &words))? {
        Ok(reply) => {
            let print = if options.json { say_sanitized } else { say_wrapped };
            print(&text(&reply)?);
            Ok(EXIT_OK)
        }
        Err(refusal) => Ok(nodes.report_refusal(&refusal)),
    }
}

/// Queries the history. A name that no object has may be a host name, and the history knows hosts by their addresses.
async fn query(nodes: &ClusterClient, object: Option<&str>, options: &[String]) -> anyhow::Result<NodeResult<Reply>> {
    // A failure is left to the query, which needs other rights.
    let mut current = current_node(nodes).await;
    if matches!(current, Ok(None)) {
        complain!(
            "cfgserver: warning: no node that was asked is in contact with a leader, so later changes and failovers may be missing"
        );
    }
    let mut ask = async |object: Option<&str>| match &mut current {
        Ok(Some(node)) => node.query(&request(object, options), CALL_TIMEOUT).await,
        _ => nodes.query(&request(object, options)).await,
    };
    let reply = ask(object).await?;
    let (Some(name), Err(refusal)) = (object, &reply) else {
        return Ok(reply);
    };
    if ErrorReplyKind::of(refusal) != ErrorReplyKind::NoSuchName {
        return Ok(reply);
    }
    match addresses_of(nodes, name).await.as_deref() {
        Ok([address]) => ask(Some(address)).await,
        Ok([]) | Err(_) => Ok(reply),
        Ok(several) => bail!("{name} has several addresses, so give one of them: {}", several.join(", ")),
    }
}

fn request<'a>(object: Option<&'a str>, options: &'a [String]) -> Vec<&'a str> {
    ["CFG", "HISTORY"].into_iter().chain(object).chain(options.iter().map(String::as_str)).collect()
}

fn option_words(options: &HistoryOptions, now: Timestamp) -> anyhow::Result<Vec<String>> {
    let since = options.since.map(|since| since.unix_ms(now));
    // Times are printed in whole seconds, so all of the last second is included.
    let until = options.until.map(|until| until.unix_ms(now) + 999);
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        bail!("--since is later than --until");
    }
    let count = options.count.or(since.map(|_| History::RECORDS_MAX as u64));
    let mut words = Vec::new();
    for (option, value) in [("COUNT", count), ("BEFORE", options.before), ("SINCE", since), ("UNTIL", until)] {
        if let Some(value) = value {
            words.extend([option.to_owned(), value.to_string()]);
        }
    }
    if options.full {
        words.push("FULL".to_owned());
    }
    if options.json {
        words.push("JSON".to_owned());
    }
    Ok(words)
}

fn text(reply: &Reply) -> anyhow::Result<String> {
    Ok(match reply {
        Reply::Array(lines) if lines.is_empty() => "No changes recorded.\n".to_owned(),
        Reply::Array(lines) => {
            let lines = lines.iter().filter_map(Reply::as_text);
            lines.map(|line| format!("{line}\n")).collect()
        }
        Reply::Bulk(_) => format!("{}\n", reply.as_text().unwrap_or_default()),
        _ => bail!("unexpected reply"),
    })
}
