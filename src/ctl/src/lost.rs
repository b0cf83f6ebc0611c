//! `cfgserver lost`: shows the writes lost in failovers, by switch and key, or as commands.
//!
//! Queries one node for the loss reports, then fetches the commands from the nodes that saved them.

mod export;
mod keys;

use std::time::Duration;

use anyhow::{Context as _, bail};
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, NodeClient, block_on, strip_error_code};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::terminal::say_sanitized;
use cfgserver_io::complain;
use cfgserver_model::text::{count, format_loss_with_verdict, shell};
use cfgserver_model::{HostPort, LossCount, Timestamp, WriteLoss};
use cfgserver_protocol::{JoinedRow, JoinedStatus};
use cfgserver_redis::request;
use cfgserver_state::keepers::SupersededWrites;
use clap::Args;
use keys::{keys, lines};
use serde_json::Value;

use crate::status::say_wrapped;

const JOINED_TIMEOUT: Duration = Duration::from_secs(1);
const JOINED_WARNING: &str = "do not replay writes lost in a failover into a joined pool: those that reached the other region \
    have already been restored, so counters would be incremented twice";

pub const HELP: &str = "\
Examples:
  cfgserver lost                                     # show what was lost in each failover
  cfgserver lost orders                              # list the keys, if a node saved the commands
  cfgserver lost orders --commands > lost.resp       # export the commands of the last loss
  redis-cli -h 10.0.0.7 --pipe < lost.resp           # replay them; review them first, as they may overwrite newer values

--commands prints nothing and fails if the last loss has no saved commands, or if the group has failed over since: name an older
loss with --at. It also fails if the database of the writes is unknown: give it with --database.

Exit codes: 0 printed, 1 refused or commands not available, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct LostOptions {
    /// Show only this group, including the affected keys
    #[arg(value_name = "GROUP")]
    group: Option<String>,
    /// Show every key
    #[arg(long)]
    full: bool,
    /// Print JSON
    #[arg(long, conflicts_with = "commands")]
    json: bool,
    /// Print the commands of the group's last loss, for redis-cli --pipe
    #[arg(long, requires = "group")]
    commands: bool,
    /// With --commands: print the loss of this time instead, in Unix milliseconds, as `cfgserver lost GROUP` shows it
    #[arg(long, value_name = "TIME", requires = "commands")]
    at: Option<u64>,
    /// With --commands: the database of the writes that are listed with `db?`. All others keep their own
    #[arg(long, value_name = "NUMBER", requires = "commands")]
    database: Option<u32>,
}

/// Runs `cfgserver lost`. Returns the exit code.
pub fn run(options: &LostOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    block_on(async {
        let words = ["CFG", "LOST"].into_iter().chain(options.group.as_deref());
        let words: Vec<&str> = words.collect();
        let reports = match nodes.query_document::<Vec<Value>>(&words).await? {
            Ok(reports) => reports,
            Err(refusal) => return Ok(nodes.report_refusal(&refusal)),
        };
        let joined = joined_pools(nodes).await;
        if !joined.is_empty() && !reports.is_empty() && !options.json {
            complain!("cfgserver: {JOINED_WARNING}");
        }
        let outdated = joined.into_iter().flat_map(|row| row.report.lost);
        let outdated =
            Vec::from_iter(outdated.filter(|lost| options.group.as_ref().is_none_or(|group| lost.group == *group)));
        match (options.json, options.commands, outdated.last()) {
            (_, true, Some(last)) if reports.is_empty() => {
                complain!("cfgserver: {}", outdated_line(last));
                complain!("{}", export::listing_advice(&last.group));
                Ok(EXIT_FAILED)
            }
            (_, true, _) => Ok(export::run(options, nodes, &reports).await),
            (true, ..) => json(options, nodes, reports, outdated).await,
            (.., Some(_)) if reports.is_empty() => Ok(say_outdated(&outdated)),
            _ => Ok(text(options, nodes, &reports).await?.max(say_outdated(&outdated))),
        }
    })
}

/// Returns the status of joined pools. Empty if there is no leader or the user lacks permission.
async fn joined_pools(nodes: &ClusterClient) -> Vec<JoinedRow> {
    match tokio::time::timeout(JOINED_TIMEOUT, nodes.query_document::<JoinedStatus>(&["CFG", "JOINED"])).await {
        Ok(Ok(Ok(status))) => status.joined,
        _ => Vec::new(),
    }
}

fn outdated_line(lost: &SupersededWrites) -> String {
    if lost.is_unknown {
        return format!("writes may have been lost: {}", lost.fault);
    }
    let (writes, SupersededWrites { keeper, file, fault, .. }) = (count(lost.writes, "write"), lost);
    let fault = if fault.is_empty() { String::new() } else { format!("; incomplete: {fault}") };
    format!("{writes} lost in conflicts against the other region, saved by keeper {keeper} in {file}{fault}")
}

fn say_outdated(all: &[SupersededWrites]) -> u8 {
    for lost in all {
        let (date, time) = lost.at.date_and_time();
        say_wrapped(&format!("{date} {time}  {}: {}\n", lost.group, outdated_line(lost)));
    }
    EXIT_OK
}

/// Downloads the saved commands of one loss report. Returns `None` if no node saved them.
async fn saved(nodes: &ClusterClient, report: &Value) -> anyhow::Result<Option<Vec<u8>>> {
    let (Some(group), Some(file)) = (report["group"].as_str(), report["file"].as_str()) else {
        return Ok(None);
    };
    let place = report["node-address"].as_str().context("the node that saved them has left the cluster")?;
    let place: HostPort = place.parse().context("the node that saved them has no address")?;
    let saved_on = || format!("the writes are saved on {}, where root can run this command", place.host);
    let mut node = NodeClient::connect_only(&nodes.login, &place).await.with_context(saved_on)?;
    let mut commands = Vec::new();
    loop {
        let offset = commands.len().to_string();
        let reply = node.call(request(["CFG", "LOST", group, file, &offset])).await;
        match reply.with_context(saved_on)? {
            Ok(part) if part.is_empty() => return Ok(Some(commands)),
            Ok(part) => commands.extend_from_slice(&part),
            Err(refusal) => bail!("the node at {place}: {}", strip_error_code(&refusal)),
        }
    }
}

async fn json(
    options: &LostOptions,
    nodes: &ClusterClient,
    mut reports: Vec<Value>,
    outdated: Vec<SupersededWrites>,
) -> anyhow::Result<u8> {
    if options.group.is_some() {
        for report in &mut reports {
            if let Some(commands) = saved(nodes, report).await? {
                report["changed"] = serde_json::to_value(keys(&commands)?)?;
            }
        }
    }
    reports.extend(outdated.into_iter().map(|lost| {
        if lost.is_unknown {
            return serde_json::json!({ "group": lost.group, "at": lost.at, "unknown": lost.fault, "outdated": true, "keeper": lost.keeper });
        }
        serde_json::json!({ "group": lost.group, "at": lost.at, "writes": lost.writes, "outdated": true, "keeper": lost.keeper, "keeper-file": lost.file })
    }));
    say_sanitized(&format!("{}\n", serde_json::to_string_pretty(&reports)?));
    Ok(EXIT_OK)
}

async fn text(options: &LostOptions, nodes: &ClusterClient, reports: &[Value]) -> anyhow::Result<u8> {
    if reports.is_empty() {
        say_wrapped("No lost writes are known. Writes that only an old primary had are detected when it comes back.\n");
    }
    let mut code = EXIT_OK;
    for report in reports {
        let text = |name: &str| report[name].as_str().unwrap_or("?").to_owned();
        let (group, instance, primary) = (text("group"), text("instance"), text("primary"));
        let saved_on = report["node"].as_u64().map_or_else(String::new, |node| format!(", saved on node {node}"));
        let kept = report["keeper"].as_str().zip(report["keeper-file"].as_str());
        let kept = kept.map_or_else(String::new, |(keeper, file)| format!(", saved by keeper {keeper} in {file}"));
        let instances = match instance == primary {
            true => instance,
            false => format!("{instance} -> {primary}"),
        };
        say_wrapped(&format!("{}  {group}: {instances}: {}{saved_on}{kept}\n", when(report), loss(report)));
        if options.group.is_none() {
            continue;
        }
        match saved(nodes, report).await {
            Ok(Some(commands)) => {
                say_sanitized(&lines(&keys(&commands)?, options.full));
                if export::is_printable(report) {
                    say_sanitized(&format!("    to export them: {}\n", export_command(report, "")));
                }
            }
            Ok(None) => {}
            Err(error) => {
                complain!("cfgserver: the commands cannot be read: {error:#}");
                code = EXIT_FAILED;
            }
        }
    }
    Ok(code)
}

/// Returns the command that exports the writes of this report, with `more` options.
fn export_command(report: &Value, more: &str) -> String {
    let options = format!("--commands --at {}{more}", report["at"]);
    format!("cfgserver lost {}", shell::operand_with(report["group"].as_str().unwrap_or("?"), &options))
}

fn when(report: &Value) -> String {
    let (date, time) = Timestamp(report["at"].as_u64().unwrap_or_default()).date_and_time();
    format!("{date} {time}")
}

/// Describes the amount of data lost in a report.
fn loss(report: &Value) -> String {
    format_loss_with_verdict(&amount(report), serde_json::from_value(report["confirmed"].clone()).ok())
}

fn amount(report: &Value) -> WriteLoss {
    let number = |name: &str| report[name].as_u64();
    let counted = number("writes").map(|writes| LossCount {
        writes,
        keys: number("keys").unwrap_or_default(),
        bytes: number("bytes").unwrap_or_default(),
        // Reports that were stored before 0.4.0 lack `at-least`, although every count from a keeper is a lower bound.
        at_least: report["at-least"] == true || report["keeper"].is_string(),
    });
    counted.map_or_else(
        || WriteLoss::Unknown { why: report["unknown"].as_str().unwrap_or("?").into(), bytes_max: number("bytes-max") },
        WriteLoss::Counted,
    )
}
