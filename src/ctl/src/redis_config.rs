//! `cfgserver redis-config`: shows the Redis settings whose values differ between the instances of a
//! fleet.
//!
//! ```text
//! CFG CONFIG --run--> FleetConfig --show--> table
//! ```
//!
//! `--list` prints the settings that a fleet file supports, without contacting a node.
//!
//! The comparison is in `cfgserver_maintenance::rollout`. The leader queries the instances.

use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, FLEET_TIMEOUT, block_on, parse_document};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::replies::printable;
use cfgserver_client::terminal::{say, say_sanitized, unless_zero};
use cfgserver_io::complain;
use cfgserver_maintenance::rollout::{FleetConfig, SurveyedInstance, ValueRow};
use cfgserver_model::redis_settings::{self, RedisSetting};
use cfgserver_model::text::{count, count_are};
use clap::Args;

use crate::fleet_file::PlanDetail;
use crate::status::{Column, ColumnAlign, table};

pub const HELP: &str = "\
Examples:
  cfgserver redis-config                # show every setting that differs between instances
  cfgserver redis-config 'maxmemory*'   # show the matching settings, also if they agree
  cfgserver redis-config --list         # list the settings allowed in a fleet file, with their possible values

Passwords are compared but never shown.

Exit codes: 0 the instances were compared, 1 no node or no instance responded, 64 invalid command line.";

const SILENT_SHOWN: usize = 20;

#[derive(Debug, Args)]
pub struct ConfigOptions {
    /// Only settings whose names match this pattern, as in CONFIG GET [default: all]
    #[arg(value_name = "PATTERN")]
    pattern: Option<String>,
    /// Print the node's full reply as JSON
    #[arg(long)]
    json: bool,
    /// List the settings allowed in a fleet file and their possible values, without contacting a node
    #[arg(long, conflicts_with_all = ["pattern", "json"])]
    list: bool,
}

/// Runs `cfgserver redis-config`: queries a node and prints the differences. Returns the exit code.
pub fn run(options: &ConfigOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    if options.list {
        say_sanitized(&settable());
        return Ok(EXIT_OK);
    }
    let words = ["CFG", "CONFIG", options.pattern.as_deref().unwrap_or("*")];
    let config = parse_document::<FleetConfig>(block_on(nodes.query_with_timeout(FLEET_TIMEOUT, &words))?)?;
    let config = config.map_err(anyhow::Error::msg)?;
    if options.json {
        say(&format!("{}\n", serde_json::to_string(&config)?));
    } else {
        let matches_nothing = config.instances > 0 && config.same == 0 && config.settings.is_empty();
        match options.pattern.as_ref().filter(|_| matches_nothing) {
            Some(pattern) => say_sanitized(&format!("No Redis setting matches '{pattern}'.\n")),
            None => say_sanitized(&show(&config)),
        }
        for silent in config.silent.iter().take(SILENT_SHOWN) {
            complain!("cfgserver: not compared: {}", printable(silent));
        }
    }
    let is_known = config.instances > 0 || config.silent.is_empty();
    Ok(if is_known { EXIT_OK } else { EXIT_FAILED })
}

/// Renders the table of Redis settings that a fleet file supports.
fn settable() -> String {
    let columns: &[Column<'_, &RedisSetting>] = &[
        ("SETTING", ColumnAlign::Left, &|row| row.name.to_owned()),
        ("SINCE REDIS", ColumnAlign::Left, &|row| row.since.to_owned()),
        ("VALUES", ColumnAlign::Left, &|row| match row.wire_name == row.name {
            true => row.kind.to_string(),
            false => format!("{} (also called {})", row.kind, row.wire_name),
        }),
    ];
    let rows: Vec<&RedisSetting> = redis_settings::TABLE.iter().chain(redis_settings::CLUSTER_TABLE).collect();
    table(columns, &rows, PlanDetail::Full, usize::MAX, "", 0)
}

/// Maximum number of instances listed per value.
const PLACES_SHOWN: usize = 4;

/// Renders the settings with their values, listing the instances with the less common ones.
pub fn show(config: &FleetConfig) -> String {
    match config.instances {
        0 => return "No Redis instance was compared.\n".to_owned(),
        1 if config.same_settings.is_empty() => return "There is only 1 instance, so no settings differ.\n".to_owned(),
        _ => {}
    }
    let values = config.settings.iter().chain(&config.same_settings).flat_map(|setting| {
        let values = setting.values.iter().enumerate();
        values.map(|(index, value)| (setting.name.as_str(), index == 0, value))
    });
    let columns: &[Column<'_, (&str, bool, &ValueRow)>] = &[
        ("SETTING", ColumnAlign::Left, &|(name, is_first, _)| match is_first {
            true => (*name).to_owned(),
            false => String::new(),
        }),
        ("VALUE", ColumnAlign::Left, &|(_, _, value)| value.value.clone()),
        ("INSTANCES", ColumnAlign::Right, &|(_, _, value)| value.instances.to_string()),
        ("WHERE", ColumnAlign::Left, &|(_, is_first, value)| match is_first {
            true => String::new(),
            false => places(value),
        }),
    ];
    let mut text = table(columns, &values.collect::<Vec<_>>(), PlanDetail::Full, usize::MAX, "", 0);
    text.push_str(&format!(
        "{} the same on all {}; port, dir and other per-instance settings are ignored.\n",
        count_are(config.same, "setting"),
        count(config.instances, "instance")
    ));
    text
}

/// Formats the instances that have a value, such as `10.1.0.4:6407 10.2.0.4:6407
/// (sigma-server067)`.
fn places(value: &ValueRow) -> String {
    let shown = &value.places[..value.places.len().min(PLACES_SHOWN)];
    let group = |places: &[SurveyedInstance]| {
        let addresses: Vec<String> = places.iter().map(|place| place.address.to_string()).collect();
        let group = places.first().map(|place| place.group.to_string());
        format!("{} ({})", addresses.join(" "), group.unwrap_or_default())
    };
    let groups: Vec<String> = shown.chunk_by(|one, other| one.group == other.group).map(group).collect();
    let rest = value.instances.saturating_sub(shown.len() as u64);
    let more = unless_zero(rest, |rest| format!(" and {rest} more (--json)"));
    format!("{}{more}", groups.join(", "))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_maintenance::rollout::SettingRow;
    use cfgserver_model::GroupName;

    use super::*;

    fn value(text: &str, instances: u64, places: &[(&str, &str)]) -> ValueRow {
        let place = |(address, group): &(&str, &str)| SurveyedInstance {
            address: address.parse().unwrap(),
            group: GroupName::new(group).unwrap(),
        };
        ValueRow { value: text.to_owned(), instances, places: places.iter().map(place).collect() }
    }

    #[test]
    fn the_rarer_values_have_their_instances() {
        let two = [("10.1.0.4:6407", "sigma-server067"), ("10.2.0.4:6407", "sigma-server067")];
        let settings = vec![
            SettingRow {
                name: "maxmemory".to_owned(),
                values: vec![value("12800mb", 398, &[]), value("16gb", 2, &two)],
            },
            SettingRow {
                name: "save".to_owned(),
                values: vec![value("3600 1 300 100", 399, &[]), value("(empty)", 1, &[("10.1.0.9:6411", "orders-17")])],
            },
        ];
        let config = FleetConfig { instances: 400, same: 212, settings, ..FleetConfig::default() };
        let expected = "\
SETTING    VALUE           INSTANCES  WHERE
maxmemory  12800mb               398
           16gb                    2  10.1.0.4:6407 10.2.0.4:6407 (sigma-server067)
save       3600 1 300 100        399
           (empty)                 1  10.1.0.9:6411 (orders-17)
212 settings are the same on all 400 instances; port, dir and other per-instance settings are ignored.
";
        assert_eq!(show(&config), expected);
    }

    #[test]
    fn every_setting_that_a_fleet_can_have_is_listed_with_its_names_and_values() {
        let text = settable();
        for row in redis_settings::TABLE {
            let mut line = text.lines().filter(|line| line.split(' ').next() == Some(row.name));
            let line = line.next().unwrap_or_else(|| panic!("{} is not listed", row.name));
            for part in [row.since, row.wire_name, &row.kind.to_string()] {
                assert!(line.contains(part), "{line}: {part}");
            }
        }
        assert_eq!(text.lines().count(), redis_settings::TABLE.len() + redis_settings::CLUSTER_TABLE.len() + 1);
        let manual = include_str!("../../../docs/reference/fleet-file.md");
        assert!(manual.contains("cfgserver redis-config --list"), "the manual leads to the list");
    }

    #[test]
    fn many_instances_are_counted() {
        let all =
            [("10.1.0.1:1", "a"), ("10.1.0.1:2", "b"), ("10.1.0.1:3", "b"), ("10.1.0.1:4", "b"), ("10.1.0.1:5", "c")];
        assert_eq!(
            places(&value("x", 90, &all)),
            "10.1.0.1:1 (a), 10.1.0.1:2 10.1.0.1:3 10.1.0.1:4 (b) and 86 more (--json)"
        );
    }
}
