//! `cfgserver lost --commands`: prints the writes of one loss for replay, or refuses and prints nothing.

use anyhow::Context as _;
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK};
use cfgserver_client::login::ClusterClient;
use cfgserver_io::clock::Clock;
use cfgserver_io::{complain, output};
use cfgserver_model::WriteLoss;
use cfgserver_model::text::shell;
use serde_json::Value;

use super::keys::{for_replay, left_out_warning};
use super::{LostOptions, amount, export_command, loss, saved, when};

/// Why nothing is printed, and what to type instead.
#[derive(Debug)]
struct Refusal {
    why: String,
    advice: String,
}

/// Prints the commands of the loss that the options ask for. Returns the exit code.
pub(super) async fn run(options: &LostOptions, nodes: &ClusterClient, reports: &[Value]) -> u8 {
    if reports.is_empty() && options.at.is_none() {
        complain!("cfgserver: no lost writes are known");
        return EXIT_OK;
    }
    match print(options, nodes, reports).await {
        Ok(()) => EXIT_OK,
        Err(Refusal { why, advice }) => {
            complain!("cfgserver: {why}");
            complain!("{advice}");
            EXIT_FAILED
        }
    }
}

async fn print(options: &LostOptions, nodes: &ClusterClient, reports: &[Value]) -> Result<(), Refusal> {
    let group = options.group.as_deref().unwrap_or_default();
    let report = choose(group, reports, options.at)?;
    let commands = download(nodes, report, options.database).await.map_err(|error| Refusal {
        why: format!("the commands of {} cannot be read: {error:#}", when(report)),
        advice: older_loss_advice(group, reports, report),
    })?;
    let commands = commands.ok_or_else(|| Refusal {
        why: format!("the database of the writes of {} is unknown, so they could overwrite another one", when(report)),
        advice: format!(
            "Give the database of the keys that are listed with db?: {}",
            export_command(report, " --database NUMBER")
        ),
    })?;
    if matches!(amount(report), WriteLoss::Unknown { .. }) {
        complain!("cfgserver: these are only the last of the lost writes; {}", loss(report));
    }
    if let Ok(Some(warning)) = left_out_warning(&commands) {
        complain!("cfgserver: {warning}");
        complain!("To list the keys: cfgserver lost {}", shell::operand_with(group, "--full"));
    }
    output::print(&commands);
    Ok(())
}

/// Returns the commands to replay, or `None` if their database is unknown.
async fn download(nodes: &ClusterClient, report: &Value, database: Option<u32>) -> anyhow::Result<Option<Vec<u8>>> {
    let commands = saved(nodes, report).await?.context("no node has saved them")?;
    Ok(for_replay(&commands, database, Clock::start().wall())?)
}

/// Returns the report of the time `at`, or else that of the last loss, if its commands may be printed.
fn choose<'a>(group: &str, reports: &'a [Value], at: Option<u64>) -> Result<&'a Value, Refusal> {
    let report = match at {
        Some(at) => reports.iter().find(|report| report["at"] == at),
        None => last_loss(reports),
    };
    let report = report.ok_or_else(|| Refusal {
        why: "no loss of this group has that time".to_owned(),
        advice: listing_advice(group),
    })?;
    if let Some(obstacle) = obstacle(report) {
        let why = format!("{}: {}; {obstacle}", when(report), loss(report));
        return Err(Refusal { why, advice: older_loss_advice(group, reports, report) });
    }
    if at.is_none() && report["failed-over-since"] == true {
        let why = format!("no lost writes are known of the last failover; the loss of {} is older", when(report));
        return Err(Refusal { why, advice: naming_advice(report) });
    }
    Ok(report)
}

/// Returns the report of the last loss, or the last report if nothing was lost.
fn last_loss(reports: &[Value]) -> Option<&Value> {
    // A replica only received its writes from the old primary, whose report of that switch has the commands.
    let is_copy = |report: &Value| {
        let has_original = |other: &Value| other["switch"] == report["switch"] && !amount(other).is_of_replica();
        amount(report).is_of_replica() && report["switch"].is_u64() && reports.iter().any(has_original)
    };
    reports.iter().rfind(|report| amount(report).is_possible() && !is_copy(report)).or(reports.last())
}

/// Returns why the commands of a report are not printed, even if it is named.
fn obstacle(report: &Value) -> Option<String> {
    if report["joined"] == true {
        return Some("the group is in a joined pool, so a replay could apply them twice".to_owned());
    }
    // If a node has a file too, it lacks the first writes.
    if let Some((keeper, file)) = report["keeper"].as_str().zip(report["keeper-file"].as_str()) {
        let replay = format!("redis-cli -h PRIMARY --pipe < {}", shell::path(file));
        return Some(format!("keeper {keeper} saved the commands, so replay them on its host: {replay}"));
    }
    report["file"].is_null().then(|| "no commands were saved".to_owned())
}

pub(super) fn is_printable(report: &Value) -> bool {
    obstacle(report).is_none()
}

/// Says how to name the last loss before `refused` whose commands can be printed.
fn older_loss_advice(group: &str, reports: &[Value], refused: &Value) -> String {
    let is_older = |report: &Value| report["at"].as_u64() < refused["at"].as_u64();
    let older = reports.iter().rfind(|report| is_older(report) && is_printable(report));
    older.map_or_else(|| listing_advice(group), naming_advice)
}

fn naming_advice(older: &Value) -> String {
    format!("If the older loss of {} has not been replayed yet, name it: {}", when(older), export_command(older, ""))
}

pub(super) fn listing_advice(group: &str) -> String {
    format!("To list the losses: cfgserver lost {}", shell::operand(group))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    const NAME_THE_FIRST: &str = "name it: cfgserver lost orders --commands --at 1";
    const LIST: &str = "cfgserver lost orders";

    fn with_file(at: u64, switch: u64) -> Value {
        json!({ "group": "orders", "at": at, "switch": switch, "writes": 2, "file": "a.resp" })
    }

    fn unknown(at: u64, switch: Option<u64>, why: &str) -> Value {
        json!({ "group": "orders", "at": at, "switch": switch, "unknown": why })
    }

    fn chosen(reports: &[Value], at: Option<u64>) -> u64 {
        choose("orders", reports, at).unwrap()["at"].as_u64().unwrap()
    }

    #[track_caller]
    fn assert_refused(reports: &[Value], at: Option<u64>, why: &str, advice: &str) {
        let refusal = choose("orders", reports, at).unwrap_err();
        assert!(refusal.why.contains(why) && refusal.advice.ends_with(advice), "{refusal:?}");
    }

    #[test]
    fn the_last_loss_is_printed_and_an_older_one_must_be_named() {
        let both = [with_file(1, 10), with_file(2, 20)];
        assert_eq!((chosen(&both, None), chosen(&both, Some(1))), (2, 1));
        assert_refused(&both, Some(3), "no loss", LIST);

        for switch in [Some(20), None] {
            let unsaved = [with_file(1, 10), unknown(2, switch, "it was restarted")];
            assert_refused(&unsaved, None, "it was restarted; no commands were saved", NAME_THE_FIRST);
            assert_eq!(chosen(&unsaved, Some(1)), 1);
        }
    }

    #[test]
    fn a_later_failover_without_a_loss_makes_a_loss_an_older_one() {
        let mut older = with_file(1, 10);
        older["failed-over-since"] = true.into();
        let nothing = json!({ "group": "orders", "at": 2, "switch": 20, "writes": 0 });
        for reports in [vec![older.clone()], vec![older, nothing]] {
            assert_refused(&reports, None, "last failover", NAME_THE_FIRST);
            assert_eq!(chosen(&reports, Some(1)), 1);
        }
    }

    #[test]
    fn a_replica_that_had_the_same_writes_is_no_later_loss() {
        let why = format!("{} more than the new primary", WriteLoss::OF_REPLICA);
        assert_eq!(chosen(&[with_file(1, 10), unknown(2, Some(10), &why)], None), 1);
        for other in [Some(20), None] {
            assert_refused(&[with_file(1, 10), unknown(2, other, &why)], None, &why, NAME_THE_FIRST);
        }
    }

    #[test]
    fn the_file_of_a_keeper_is_named() {
        let mut kept = with_file(2, 20);
        kept["keeper"] = "10.0.0.5:6390".into();
        kept["keeper-file"] = "/var/lib/my keeper/a.resp".into();
        assert_refused(&[with_file(1, 10), kept], None, "--pipe < '/var/lib/my keeper/a.resp'", NAME_THE_FIRST);
    }

    #[test]
    fn writes_of_a_joined_pool_are_never_printed() {
        let mut joined = with_file(1, 10);
        joined["joined"] = true.into();
        for at in [None, Some(1)] {
            assert_refused(&[joined.clone()], at, "twice", LIST);
        }
    }
}
