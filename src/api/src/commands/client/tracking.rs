//! CLIENT TRACKING and related commands. A Sentinel has no keys, so nothing is ever invalidated; but libraries send these
//! commands and need the usual replies.

use std::collections::BTreeSet;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_state::sentinel::errors;

use super::rows::Row;
use crate::commands::client::parse_integer;
use crate::commands::{Effect, Session};
use crate::view::View;

/// Maximum number of prefixes per connection. Their count and total size are bounded because the
/// overlap check is quadratic.
const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 1 << 18;

/// A connection's CLIENT TRACKING settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tracking {
    /// Id of the connection that receives invalidations; 0 means this one.
    redirect: u64,
    modes: Modes,
    prefixes: BTreeSet<Bytes>,
    /// CLIENT CACHING was sent and applies to the next request.
    caches_next: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Modes {
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
}

impl Tracking {
    pub(crate) fn prefixes(&self) -> &BTreeSet<Bytes> {
        &self.prefixes
    }

    /// Returns the redirect target as CLIENT LIST shows it.
    pub(crate) fn redirection(&self) -> i64 {
        i64::try_from(self.redirect).unwrap_or(i64::MAX)
    }

    /// Clears the CLIENT CACHING flag, which applies to one request only.
    pub(crate) fn clear_caching(&mut self) {
        self.caches_next = false;
    }

    fn flags(&self) -> Vec<&'static str> {
        let Modes { broadcast, opt_in, opt_out, no_loop } = self.modes;
        let flags = [
            (true, "on"),
            (broadcast, "bcast"),
            (opt_in, "optin"),
            (opt_in && self.caches_next, "caching-yes"),
            (opt_out, "optout"),
            (opt_out && self.caches_next, "caching-no"),
            (no_loop, "noloop"),
        ];
        flags.into_iter().filter(|(set, _)| *set).map(|(_, name)| name).collect()
    }
}

pub(crate) fn get_redirection(session: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    let redirection = session.tracking.as_ref().map_or(-1, Tracking::redirection);
    Ok(Effect::Reply(Reply::Integer(redirection)))
}

pub(crate) fn info(session: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    let tracking = session.tracking.as_ref();
    let flags = tracking.map_or(vec!["off"], Tracking::flags);
    let redirection = tracking.map_or(-1, Tracking::redirection);
    let prefixes = tracking.into_iter().flat_map(|tracking| &tracking.prefixes);
    Ok(Effect::Reply(Reply::map([
        ("flags", Reply::Set(Reply::bulks(flags))),
        ("redirect", Reply::Integer(redirection)),
        ("prefixes", Reply::Array(Reply::bulks(prefixes))),
    ])))
}

pub(crate) fn caching(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let tracking = session.tracking.as_mut();
    let tracking = tracking.ok_or(Reply::error(errors::CACHING_WITHOUT_TRACKING))?;
    let (fits, refusal) = match args[2].to_ascii_lowercase().as_slice() {
        b"yes" => (tracking.modes.opt_in, errors::CACHING_YES_WITHOUT_OPTIN),
        b"no" => (tracking.modes.opt_out, errors::CACHING_NO_WITHOUT_OPTOUT),
        _ => (false, errors::SYNTAX),
    };
    tracking.caches_next |= fits;
    Ok(Effect::Reply(if fits { Reply::OK } else { Reply::error(refusal) }))
}

#[derive(Default)]
struct Options {
    redirect: u64,
    modes: Modes,
    prefixes: Vec<Bytes>,
}

pub(crate) fn tracking(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let options = parse(view, &args[3..])?;
    session.tracking = match args[2].to_ascii_lowercase().as_slice() {
        b"on" => Some(turned_on(session.tracking.as_ref(), options)?),
        b"off" => None,
        _ => return Err(Reply::error(errors::SYNTAX)),
    };
    Ok(Effect::Reply(Reply::OK))
}

fn parse(view: &View<'_>, mut words: &[Bytes]) -> Result<Options, Reply> {
    let mut options = Options::default();
    while let [word, rest @ ..] = words {
        words = rest;
        match (word.to_ascii_lowercase().as_slice(), rest) {
            (b"redirect", [id, rest @ ..]) => {
                words = rest;
                if options.redirect != 0 {
                    return Err(Reply::error(errors::TRACKING_REDIRECTS_TWICE));
                }
                let id = parse_integer(id).ok_or(Reply::error(errors::NOT_AN_INTEGER))?;
                let lines = view.clients.list();
                let known = lines.lines().map(Row::parse).map(|row| row.id);
                let known = known.into_iter().find(|known| i64::try_from(*known) == Ok(id));
                options.redirect = known.ok_or(Reply::error(errors::TRACKING_REDIRECTS_NOWHERE))?;
            }
            (b"prefix", [prefix, rest @ ..]) => {
                words = rest;
                options.prefixes.push(Bytes::copy_from_slice(prefix));
            }
            (b"bcast", _) => options.modes.broadcast = true,
            (b"optin", _) => options.modes.opt_in = true,
            (b"optout", _) => options.modes.opt_out = true,
            (b"noloop", _) => options.modes.no_loop = true,
            _ => return Err(Reply::error(errors::SYNTAX)),
        }
    }
    Ok(options)
}

fn turned_on(before: Option<&Tracking>, options: Options) -> Result<Tracking, Reply> {
    let Options { redirect, modes, prefixes } = options;
    let refuse = |text: &'static str| Err(Reply::error(text));
    if !modes.broadcast && !prefixes.is_empty() {
        return refuse(errors::TRACKING_PREFIX_WITHOUT_BCAST);
    }
    if before.is_some_and(|before| before.modes.broadcast != modes.broadcast) {
        return refuse(errors::TRACKING_SWITCHES_BCAST);
    }
    if modes.broadcast && (modes.opt_in || modes.opt_out) {
        return refuse(errors::TRACKING_BCAST_WITH_OPT);
    }
    if modes.opt_in && modes.opt_out {
        return refuse(errors::TRACKING_OPTIN_AND_OPTOUT);
    }
    let other_opt =
        |before: &Tracking| (modes.opt_in && before.modes.opt_out) || (modes.opt_out && before.modes.opt_in);
    if before.is_some_and(other_opt) {
        return refuse(errors::TRACKING_SWITCHES_OPT);
    }
    let mut known = before.map(|before| before.prefixes.clone()).unwrap_or_default();
    let bytes: usize = known.iter().chain(&prefixes).map(Bytes::len).sum();
    if known.len() + prefixes.len() > PREFIXES_MAX || bytes > PREFIX_BYTES_MAX {
        return refuse(errors::TRACKING_TOO_MANY_PREFIXES);
    }
    no_overlap(&known, &prefixes)?;
    let nothing_said = modes.broadcast && prefixes.is_empty();
    known.extend(prefixes);
    if nothing_said {
        known.insert(Bytes::new());
    }
    Ok(Tracking { redirect, modes, prefixes: known, caches_next: false })
}

/// Checks that no prefix is a prefix of another.
fn no_overlap(known: &BTreeSet<Bytes>, new: &[Bytes]) -> Result<(), Reply> {
    let overlap = |a: &Bytes, b: &Bytes| a.starts_with(b) || b.starts_with(a);
    for (index, prefix) in new.iter().enumerate() {
        if let Some(other) = known.iter().find(|other| overlap(prefix, other)) {
            return Err(errors::prefix_overlaps(prefix, "an existing", other));
        }
        if let Some(other) = new[index + 1..].iter().find(|other| overlap(prefix, other)) {
            return Err(errors::prefix_overlaps(prefix, "another provided", other));
        }
    }
    Ok(())
}
