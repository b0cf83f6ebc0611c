//! SENTINEL DEBUG and SIMULATE-FAILURE: runtime settings of this node, lost on restart.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::runtime_settings::{DebugPeriod, RuntimeSetting, SimulatedFailures};
use cfgserver_model::{DurationMs, GroupConfig};
use cfgserver_state::sentinel::errors;

use crate::commands::client::parse_unsigned;
use crate::commands::spec::ChangeScope;
use crate::commands::{Effect, LocalAction, Session};
use crate::view::View;

const AFTER_ELECTION: &str = "crash-after-election";
const AFTER_PROMOTION: &str = "crash-after-promotion";

/// Handles SENTINEL DEBUG. As in Sentinel, options apply left to right, and those before an invalid
/// one take effect.
pub(super) fn debug(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    if args.len() == 2 {
        return Ok(Effect::Reply(periods(view)));
    }
    let mut runtime_settings = Vec::new();
    let mut reply = Reply::OK;
    for pair in args[2..].chunks(2) {
        match parse_pair(pair) {
            Ok(setting) => runtime_settings.push(setting),
            Err(refusal) => {
                reply = refusal;
                break;
            }
        }
    }
    if runtime_settings.is_empty() {
        return Ok(Effect::Reply(reply));
    }
    Ok(Effect::then(LocalAction::Configure(runtime_settings), Effect::Reply(reply)))
}

/// Classifies SENTINEL DEBUG: read-only without arguments.
pub(super) fn changes(args: &[Bytes]) -> ChangeScope {
    if args.len() > 2 { ChangeScope::Node } else { ChangeScope::Nothing }
}

fn parse_pair(pair: &[Bytes]) -> Result<RuntimeSetting, Reply> {
    let name = &pair[0];
    match (DebugPeriod::parse(name), pair.get(1)) {
        (Some(period), Some(value)) => {
            let ms = parse_unsigned(value).filter(|ms: &DurationMs| *ms > 0);
            if period == DebugPeriod::DownAfter && ms.is_some_and(|ms| ms < GroupConfig::DOWN_AFTER_MS_MIN) {
                return Err(errors::too_few_ms(value, "DEBUG", name));
            }
            ms.map(|ms| RuntimeSetting::Period(period, ms)).ok_or_else(|| errors::wrong_value(value, "DEBUG", name))
        }
        _ => Err(errors::unknown_option("DEBUG", name)),
    }
}

fn periods(view: &View<'_>) -> Reply {
    let ms = |period| view.runtime_settings.period_ms(period).to_string();
    Reply::map_of_texts(DebugPeriod::ALL.map(|period| (period.name(), ms(period))))
}

/// Handles SENTINEL SIMULATE-FAILURE. The previous setting is cleared even if the new options are
/// invalid.
pub(super) fn simulate_failure(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let mut simulated = SimulatedFailures::default();
    let mut reply = Reply::OK;
    for word in &args[2..] {
        match word.to_ascii_lowercase().as_slice() {
            word if word == AFTER_ELECTION.as_bytes() => simulated.after_election = true,
            word if word == AFTER_PROMOTION.as_bytes() => simulated.after_promotion = true,
            b"help" => {
                reply = Reply::Array(Reply::bulks([AFTER_ELECTION, AFTER_PROMOTION]));
                break;
            }
            _ => {
                reply = Reply::error(errors::UNKNOWN_FAILURE);
                break;
            }
        }
    }
    Ok(Effect::then(LocalAction::Configure(vec![RuntimeSetting::Simulate(simulated)]), Effect::Reply(reply)))
}
