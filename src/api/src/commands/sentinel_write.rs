//! Mutating SENTINEL commands: MONITOR, REMOVE, SET, RESET, FAILOVER.
//!
//! Arguments are validated here, in Sentinel's order. Checks that need current state (whether the
//! name exists or is taken) are left to the leader, because this node may lag. The exception: if
//! the arguments are also invalid, the unknown-name error wins here, as in Sentinel. Control
//! characters are rejected first, because a Sentinel would write them to its configuration file and
//! read them back as separate lines.

use std::net::IpAddr;

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::runtime_settings::DebugPeriod;
use cfgserver_model::{Address, Group, GroupName, Host, HostName, Setting};
use cfgserver_protocol::{FailoverOptions, MonitorByHostName, Write, WriteError, WriteReply};
use cfgserver_state::sentinel::{config_denied, errors, unsupervised_instance};
use cfgserver_state::{Command, CommandOutcome, Rejection};

use crate::commands::client::parse_integer;
use crate::commands::sentinel_read::known_group;
use crate::commands::{Effect, Session, settings};
use crate::view::View;

pub(super) fn monitor(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    reject_control_characters(args, "MONITOR")?;
    let wanted = parse_monitor(view, args)?;
    Ok(write(wanted.into_write(defaults(view), MonitorVariant::Monitor)))
}

/// Rejects control characters in any argument after the subcommand.
pub(super) fn reject_control_characters(args: &[Bytes], request: &str) -> Result<(), Reply> {
    let odd = |argument: &Bytes| argument.iter().any(u8::is_ascii_control);
    match args.iter().skip(2).position(odd) {
        Some(position) => Err(errors::control_character(position + 2, request)),
        None => Ok(()),
    }
}

/// Arguments common to SENTINEL MONITOR and CFG MONITOR.
struct MonitorCommandArgs {
    name: GroupName,
    place: PrimaryLocation,
    quorum: u32,
}

/// The primary's location as given by the client: an IP address or a host name.
enum PrimaryLocation {
    At(Address),
    Named(HostName, u16),
}

/// Distinguishes SENTINEL MONITOR (`Monitor`) from CFG MONITOR (`Configure`).
enum MonitorVariant {
    Monitor,
    Configure,
}

impl MonitorCommandArgs {
    fn into_write(self, settings: Vec<Setting>, means: MonitorVariant) -> Write {
        let Self { name, place, quorum } = self;
        let configures = matches!(means, MonitorVariant::Configure);
        match place {
            PrimaryLocation::Named(host, port) => {
                Write::Monitor(MonitorByHostName { name, host, port, quorum, settings, configures })
            }
            PrimaryLocation::At(primary) if configures => {
                Write::Command(Command::Configure { name, primary, host: None, quorum, settings })
            }
            PrimaryLocation::At(primary) => {
                Write::Command(Command::Monitor { name, primary, host: None, quorum, settings })
            }
        }
    }
}

/// Parses name, host, port and quorum, starting at `args[2]`.
fn parse_monitor(view: &View<'_>, args: &[Bytes]) -> Result<MonitorCommandArgs, Reply> {
    let quorum = parse_integer(&args[5]).ok_or(Reply::error(errors::INVALID_QUORUM))?;
    let port = parse_integer(&args[4]).ok_or(Reply::error(errors::INVALID_PORT))?;
    if quorum <= 0 {
        return Err(Reply::error(errors::QUORUM_TOO_SMALL));
    }
    let quorum = u32::try_from(quorum).map_err(|_| Reply::error(errors::INVALID_QUORUM))?;
    let host = std::str::from_utf8(&args[3]).unwrap_or_default();
    let ip: Option<IpAddr> = host.parse().ok();
    // Check only the syntax of a host name here: the leader resolves it.
    let named = HostName::new(host).ok();
    let named = named.filter(|_| view.state.header().shared.resolve_hostnames);
    if ip.is_none() && named.is_none() {
        return Err(Reply::error(errors::INVALID_HOST));
    }
    let wrong_port = || Reply::error(errors::INVALID_PORT_NUMBER);
    let port = u16::try_from(port).ok().filter(|port| *port != 0).ok_or_else(wrong_port)?;
    let place = match (ip, named) {
        (_, Some(host)) => PrimaryLocation::Named(host, port),
        (ip, None) => {
            let ip = ip.ok_or(Reply::error(errors::INVALID_HOST))?;
            PrimaryLocation::At(Address::new(ip, port).map_err(|_| wrong_port())?)
        }
    };
    let name = GroupName::new(&args[2]).map_err(|_| Reply::error(errors::INVALID_GROUP_NAME))?;
    Ok(MonitorCommandArgs { name, place, quorum })
}

/// Returns the initial settings for new groups that were set with SENTINEL DEBUG.
fn defaults(view: &View<'_>) -> Vec<Setting> {
    let changed = |period| view.runtime_settings.changed_ms(period);
    let down_after = changed(DebugPeriod::DownAfter).map(Setting::DownAfterMs);
    let timeout = changed(DebugPeriod::FailoverTimeout).map(Setting::FailoverTimeoutMs);
    down_after.into_iter().chain(timeout).collect()
}

/// Handles CFG MONITOR: the arguments of MONITOR followed by SET options. Omitted settings ignore
/// this node's SENTINEL DEBUG values, so the same request creates the same group on every node.
pub(super) fn configure(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    const FIRST_OPTION: usize = 6;
    reject_control_characters(args, "MONITOR")?;
    let wanted = parse_monitor(view, args)?;
    let settings = settings::parse(view, &args[FIRST_OPTION..])?;
    Ok(write(wanted.into_write(settings, MonitorVariant::Configure)))
}

pub(super) fn remove(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let name = GroupName::new(&args[2]).map_err(|_| Reply::error(errors::NO_SUCH_MASTER))?;
    Ok(write(match session.last_lookup.revision(&name, view.now) {
        Some(seen) => Write::RemoveSeen { name, seen },
        None => Write::Command(Command::Remove { name }),
    }))
}

/// Returns the unknown-group error if the group does not exist, otherwise `refusal`.
fn unless_unknown(view: &View<'_>, name: &[u8], refusal: Reply) -> Reply {
    known_group(view, name).err().unwrap_or(refusal)
}

/// `FAILOVER name [COORDINATED | ALLOW-OLD-DATA] [TO host:port]`, in any order.
pub(super) fn failover(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    const ARGUMENTS_MAX: usize = 7;
    if args.len() > ARGUMENTS_MAX {
        return Err(errors::arity("sentinel|failover"));
    }
    let name = GroupName::new(&args[2]).map_err(|_| Reply::error(errors::NO_SUCH_MASTER))?;
    let group = view.state.group_named(name.as_str());
    let options = parse_failover_options(group.map(AsRef::as_ref), &args[3..]);
    let options = options.map_err(|refusal| unless_unknown(view, &args[2], refusal))?;
    if options == FailoverOptions::default() {
        return Ok(write(Write::Failover { name }));
    }
    Ok(write(Write::FailoverWith {
        name,
        coordinated: options.coordinated,
        to: options.to,
        old_data: options.allow_old_data,
    }))
}

fn parse_failover_options(group: Option<&Group>, mut words: &[Bytes]) -> Result<FailoverOptions, Reply> {
    let mut options = FailoverOptions::default();
    while let Some((option, rest)) = words.split_first() {
        words = rest;
        match option.to_ascii_lowercase().as_slice() {
            b"coordinated" if !options.coordinated && !options.allow_old_data => options.coordinated = true,
            b"allow-old-data" if !options.coordinated && !options.allow_old_data => options.allow_old_data = true,
            b"to" if options.to.is_none() => {
                let (target, behind) = parse_target(group, rest)?;
                (options.to, words) = (Some(target), behind);
            }
            _ => return Err(Reply::error(errors::UNKNOWN_FAILOVER_OPTION)),
        }
    }
    Ok(options)
}

/// Parses `host:port`, or host and port as separate arguments. A host name must belong to a member
/// of the group.
fn parse_target<'a>(group: Option<&Group>, words: &'a [Bytes]) -> Result<(Address, &'a [Bytes]), Reply> {
    let invalid_host = || Reply::error(errors::INVALID_HOST);
    let first = words.first().and_then(|word| std::str::from_utf8(word).ok());
    let first = first.ok_or(Reply::error(errors::UNKNOWN_FAILOVER_OPTION))?;
    if let Ok(place) = first.parse::<cfgserver_model::Endpoint>() {
        let given = place.host.is_none().then_some(place.address);
        let address = given.or_else(|| place.address_in(group?));
        return Ok((address.ok_or_else(invalid_host)?, &words[1..]));
    }
    let is_known = |host: &HostName| group.is_some_and(|group| group.hosts.values().any(|known| known == host));
    let named = HostName::new(first).ok().filter(is_known).map(Host::Name);
    let host = named.or_else(|| first.parse().ok().map(Host::Ip)).ok_or_else(invalid_host)?;
    let port = words.get(1).and_then(|port| parse_integer(port));
    let port = port.ok_or(Reply::error(errors::INVALID_PORT))?;
    let port = u16::try_from(port).map_err(|_| Reply::error(errors::INVALID_PORT_NUMBER))?;
    let address = match host {
        Host::Ip(ip) => Address::new(ip, port).map_err(|_| Reply::error(errors::INVALID_PORT_NUMBER))?,
        Host::Name(host) => group.and_then(|group| group.member_named(&host, port)).ok_or_else(invalid_host)?,
    };
    Ok((address, &words[2..]))
}

pub(super) fn reset(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(write(Write::Reset { pattern: args[2].to_vec() }))
}

pub(super) fn set(_: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    reject_control_characters(args, "SET")?;
    let name = GroupName::new(&args[2]).map_err(|_| Reply::error(errors::NO_SUCH_MASTER))?;
    let settings = settings::parse(view, &args[3..]);
    let settings = settings.map_err(|refusal| unless_unknown(view, &args[2], refusal))?;
    check_config_access(view, &name, &settings)?;
    check_start_fences(view, &name, &settings)?;
    Ok(write(Write::Command(Command::Set { name, settings })))
}

/// Refuses to turn `confirming-replicas` on for a group with an instance that is known to deny `CONFIG`.
fn check_config_access(view: &View<'_>, name: &GroupName, settings: &[Setting]) -> Result<(), Reply> {
    let turns_on = settings.iter().any(|setting| matches!(setting, Setting::ConfirmingReplicas(1..)));
    let group = view.state.group_named(name.as_str()).filter(|group| turns_on && !group.manages_minimum());
    let why = group.and_then(|group| config_denied(view.knowledge, group));
    why.map_or(Ok(()), |why| Err(errors::refused(why)))
}

/// Refuses to combine `confirming-replicas` with `config-rewrite no` while only some instances are under `cfgserver run`.
fn check_start_fences(view: &View<'_>, name: &GroupName, settings: &[Setting]) -> Result<(), Reply> {
    let Some(group) = view.state.group_named(name.as_str()).filter(|group| group.is_supervised) else {
        return Ok(());
    };
    let mut config = group.config.clone();
    for setting in settings {
        _ = cfgserver_model::settings::apply(&mut config, setting);
    }
    if !config.needs_supervision() || group.config.needs_supervision() {
        return Ok(());
    }
    unsupervised_instance(view.knowledge, group).map_or(Ok(()), |why| Err(errors::refused(why)))
}

/// Returns an effect that submits a write to the leader and replies as Sentinel does.
pub(super) fn write(write: Write) -> Effect {
    Effect::Write { write, render: Box::new(answer) }
}

/// Returns an effect that sends a request to the leader and replies with the document it returns.
pub(super) fn query_leader(write: Write) -> Effect {
    Effect::Write {
        write,
        render: Box::new(|result| match result {
            Ok(WriteReply::Told(lines)) => Reply::bulk(lines.concat()),
            other => answer(other),
        }),
    }
}

pub(super) fn answer(result: Result<WriteReply, WriteError>) -> Reply {
    match result {
        Ok(WriteReply::Accepted | WriteReply::Told(_)) => Reply::OK,
        Ok(WriteReply::Outcome { outcome, .. }) => match outcome {
            CommandOutcome::Done { .. } => Reply::OK,
            CommandOutcome::Count(count) => Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX)),
            CommandOutcome::Rejected(rejection) => rejected(&rejection),
        },
        Err(WriteError::NoLeader) => Reply::error(errors::NO_LEADER),
        Err(WriteError::Unknown) => Reply::error(errors::OUTCOME_UNKNOWN),
        Err(WriteError::NoGoodReplica(reasons)) => errors::no_good_replica(&reasons),
        Err(WriteError::NoGoodPrimary(why)) => errors::no_good_primary(&why),
        Err(WriteError::InProgress) => Reply::error(errors::FAILOVER_IN_PROGRESS),
        Err(WriteError::NoSuchGroup) => Reply::error(errors::NO_SUCH_MASTER),
        Err(WriteError::Unresolved) => Reply::error(errors::INVALID_HOST),
        Err(WriteError::Refused(reason)) => errors::refused(reason),
        Err(WriteError::RefusedWithCode(reason)) => Reply::error(reason),
    }
}

fn rejected(rejection: &Rejection) -> Reply {
    match rejection {
        Rejection::NoSuchGroup => Reply::error(errors::NO_SUCH_MASTER),
        Rejection::DuplicateName => Reply::error(errors::DUPLICATE_MASTER),
        Rejection::AddressTaken(group) => errors::address_taken(group),
        Rejection::InPool(pool) => errors::in_pool(pool),
        Rejection::InProgress => Reply::error(errors::FAILOVER_IN_PROGRESS),
        Rejection::Moved => Reply::error(errors::GROUP_CHANGED),
        Rejection::NoSuchFailover
        | Rejection::Invalid
        | Rejection::NotACandidate
        | Rejection::Outsider(_)
        | Rejection::ClusterNode(_)
        | Rejection::User(_)
        | Rejection::Conflict(_)
        | Rejection::Broken(_) => errors::refused(rejection),
    }
}
