//! CFG PLAN, CFG APPLY and CFG FLEET: the fleet file, as `cfgserver plan`, `apply` and `export` send and get it.

use bytes::Bytes;
use cfgserver_leader::fleet::{Fleet, FleetRequest, KnownFleet, present};
use cfgserver_leader::messages::Write;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;

use crate::commands::sentinel_write::ask_leader;
use crate::commands::{Effect, Session};
use crate::view::View;

pub(super) fn plan(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    send(args, |request| request.apply = false)
}

pub(super) fn apply(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    send(args, |request| request.apply = true)
}

/// A large document comes in several arguments.
fn send(args: &[Bytes], means: fn(&mut FleetRequest)) -> Result<Effect, Reply> {
    let request = serde_json::from_slice::<FleetRequest>(&args[2..].concat());
    let mut request = request.map_err(|error| errors::refused(format_args!("This is no fleet: {error}")))?;
    means(&mut request);
    Ok(ask_leader(Write::Fleet(Box::new(request))))
}

/// The fleet as it is, as JSON. `APPLIED`: together with what the last `apply` wanted. `NAMES`: with the host names of instances,
/// a field that the commands of earlier releases reject.
pub(super) fn fleet(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let (options, with_names) = match &args[2..] {
        [options @ .., last] if last.eq_ignore_ascii_case(b"NAMES") => (options, true),
        options => (options, false),
    };
    let shown = |mut fleet: Fleet| {
        if !with_names {
            fleet.groups.values_mut().for_each(|group| group.hosts.clear());
        }
        fleet
    };
    let document = match options {
        [] => serde_json::to_vec(&shown(present(&view.state))),
        [word] if word.eq_ignore_ascii_case(b"APPLIED") => {
            let known = KnownFleet::of(&view.state);
            serde_json::to_vec(&KnownFleet {
                present: shown(known.present),
                applied: known.applied.map(shown),
                digests: known.digests,
            })
        }
        _ => return Err(errors::subcommand_shape("CFG", b"FLEET")),
    };
    Ok(Effect::Reply(Reply::Bulk(document.map_err(errors::refused)?.into())))
}
