//! `cfgserver history`: the audit log of who changed what, when and why, and how long each switch
//! took.
//!
//! The node formats the lines; this module only prints them.

use anyhow::bail;
use cfgserver_client::ask::{EXIT_OK, block_on};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::terminal::say_sanitized;
use cfgserver_model::Revision;
use cfgserver_model::resp::Reply;
use clap::Args;

use crate::status::say_wrapped;

pub const HELP: &str = "\
Examples:
  cfgserver history                       # recent changes, newest last
  cfgserver history orders-17             # changes to a group, pool or user
  cfgserver history node-3                # changes to a node
  cfgserver history cluster               # changes to zones and cluster-wide settings
  cfgserver history --before 48211        # older changes

Exit codes: 0 printed, 1 refused or no node responded, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct HistoryOptions {
    /// Only changes to this group, pool, user or node, or to `defaults` or `cluster`
    #[arg(value_name = "OBJECT")]
    object: Option<String>,
    /// Number of changes to show [default: 20]
    #[arg(long, value_name = "N")]
    count: Option<u64>,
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

/// Runs `cfgserver history`: queries a node and prints its reply. Returns the exit code.
pub fn run(options: &HistoryOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let words = request(options);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match block_on(nodes.query(&words))? {
        Ok(reply) => {
            let print = if options.json { say_sanitized } else { say_wrapped };
            print(&text(&reply)?);
            Ok(EXIT_OK)
        }
        Err(refusal) => Ok(nodes.report_refusal(&refusal)),
    }
}

fn request(options: &HistoryOptions) -> Vec<String> {
    let mut words = vec!["CFG".to_owned(), "HISTORY".to_owned()];
    words.extend(options.object.clone());
    for (option, value) in [("COUNT", options.count), ("BEFORE", options.before)] {
        if let Some(value) = value {
            words.extend([option.to_owned(), value.to_string()]);
        }
    }
    words.extend(options.full.then(|| "FULL".to_owned()));
    words.extend(options.json.then(|| "JSON".to_owned()));
    words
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
