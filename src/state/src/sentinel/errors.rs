//! Every error text of the surface, in one place.
//!
//! Texts that Sentinel has are Sentinel's, byte for byte: clients and automation compare them. The own ones are
//! at the end.

mod kind;
mod users;

use std::fmt::Display;

use cfgserver_model::GroupConfig;
use cfgserver_model::resp::Reply;
pub use kind::{ReplyKind, split_code};
pub use users::*;

/// Longest part of a name or of arguments that an error repeats, in bytes.
const ECHO_BYTES_MAX: usize = 128;

/// How the error begins that [`unknown_object`] makes.
pub const UNKNOWN_OBJECT: &str = "ERR No group, pool, user or node is called";
/// Any name that is not a group, except in GET-MASTER-ADDR-BY-NAME.
pub const NO_SUCH_MASTER: &str = "ERR No such master with that name";
/// MONITOR: the quorum is not a number.
pub const INVALID_QUORUM: &str = "ERR Invalid quorum";
/// MONITOR: the port is not a number.
pub const INVALID_PORT: &str = "ERR Invalid port";
/// MONITOR: quorum 0 or below.
pub const QUORUM_TOO_SMALL: &str = "ERR Quorum must be 1 or greater.";
/// MONITOR: the host is not an IP address.
pub const INVALID_HOST: &str = "ERR Invalid IP address or hostname specified";
/// MONITOR: the port is out of range.
pub const INVALID_PORT_NUMBER: &str = "ERR Invalid port number.";
/// MONITOR: the name is taken.
pub const DUPLICATE_MASTER: &str = "ERR Duplicate master name.";
pub const NO_SUCH_REDIS_CLUSTER: &str = "ERR No such Redis Cluster with that name";
/// SET: scripts are never configured over the wire.
pub const SCRIPTS_DENIED: &str = "ERR Reconfiguration of scripts path is denied for security reasons. Check the \
                                  deny-scripts-reconfig configuration directive in your Sentinel configuration";
/// FAILOVER, RESET: one is in progress.
pub const FAILOVER_IN_PROGRESS: &str = "INPROG Failover already in progress";
/// FAILOVER COORDINATED: the primary cannot take part.
pub const NO_GOOD_PRIMARY: &str = "NOGOODPRIMARY Primary does not support FAILOVER command";
/// FAILOVER with something else behind the name.
pub const UNKNOWN_FAILOVER_OPTION: &str = "ERR Unknown failover option specified";
/// FAILOVER: no replica to promote.
pub const NO_GOOD_REPLICA: &str = "NOGOODSLAVE No suitable replica to promote";
pub const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
/// HELLO: the version is not a number.
pub const HELLO_VERSION: &str = "ERR Protocol version is not an integer or out of range";
/// HELLO: neither 2 nor 3.
pub const NO_PROTOCOL: &str = "NOPROTO unsupported protocol version";
/// A client name with a space or worse.
pub const CLIENT_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";
/// Options that make no sense.
pub const SYNTAX: &str = "ERR syntax error";
/// COMMAND GETKEYS of no request that there is.
pub const INVALID_COMMAND: &str = "ERR Invalid command specified";
/// COMMAND GETKEYS of a request without keys.
pub const NO_KEYS: &str = "ERR The command has no key arguments";
/// PUBLISH of anything but a hello.
pub const ONLY_HELLO: &str = "ERR Only HELLO messages are accepted by Sentinel instances.";
pub const NO_SHUTDOWN: &str = "ERR No shutdown in progress.";
/// CLIENT KILL of an address that no client has.
pub const NO_SUCH_CLIENT: &str = "ERR No such client";
/// CLIENT KILL ID with something else than a number from 1 up.
pub const CLIENT_ID_TOO_SMALL: &str = "ERR client-id should be greater than 0";
/// CLIENT PAUSE with another mode.
pub const PAUSE_MODE: &str = "ERR CLIENT PAUSE mode must be WRITE or ALL";
/// CLIENT PAUSE: the time is no number.
pub const TIMEOUT_NOT_AN_INTEGER: &str = "ERR timeout is not an integer or out of range";
/// CLIENT PAUSE: the time is below 0.
pub const TIMEOUT_NEGATIVE: &str = "ERR timeout is negative";
/// CLIENT UNBLOCK for another reason.
pub const UNBLOCK_REASON: &str = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
/// CLIENT CACHING without CLIENT TRACKING.
pub const CACHING_WITHOUT_TRACKING: &str = "ERR CLIENT CACHING can be called only when the client is in tracking mode \
                                            with OPTIN or OPTOUT mode enabled";
/// CLIENT CACHING YES in another mode.
pub const CACHING_YES_WITHOUT_OPTIN: &str =
    "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.";
/// CLIENT CACHING NO in another mode.
pub const CACHING_NO_WITHOUT_OPTOUT: &str =
    "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.";
/// CLIENT TRACKING REDIRECT twice.
pub const TRACKING_REDIRECTS_TWICE: &str = "ERR A client can only redirect to a single other client";
/// CLIENT TRACKING REDIRECT to an unknown client.
pub const TRACKING_REDIRECTS_NOWHERE: &str = "ERR The client ID you want redirect to does not exist";
/// CLIENT TRACKING PREFIX without BCAST.
pub const TRACKING_PREFIX_WITHOUT_BCAST: &str = "ERR PREFIX option requires BCAST mode to be enabled";
/// CLIENT TRACKING on again, with another choice of BCAST.
pub const TRACKING_SWITCHES_BCAST: &str = "ERR You can't switch BCAST mode on/off before disabling tracking for this \
                                           client, and then re-enabling it with a different mode.";
/// CLIENT TRACKING BCAST with OPTIN or OPTOUT.
pub const TRACKING_BCAST_WITH_OPT: &str = "ERR OPTIN and OPTOUT are not compatible with BCAST";
/// CLIENT TRACKING OPTIN OPTOUT.
pub const TRACKING_OPTIN_AND_OPTOUT: &str = "ERR You can't specify both OPTIN mode and OPTOUT mode";
/// CLIENT TRACKING on again, with OPTIN instead of OPTOUT or the other way round.
pub const TRACKING_SWITCHES_OPT: &str = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this \
                                         client, and then re-enabling it with a different mode.";
/// SENTINEL CONFIG that is neither GET nor SET.
pub const CONFIG_SHAPE: &str = "ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> \
                                [<param> <value> ...] are supported.";
/// SENTINEL SIMULATE-FAILURE of something else.
pub const UNKNOWN_FAILURE: &str = "ERR Unknown failure simulation specified";
/// CLIENT LIST ID with something else than a number.
pub const INVALID_CLIENT_ID: &str = "ERR Invalid client ID";

/// No request of that name.
pub fn unknown_command(args: &[impl AsRef<[u8]>]) -> Reply {
    let name = args.first().map(|name| echo(name.as_ref()));
    let mut shown = Vec::new();
    for argument in args.iter().skip(1) {
        if shown.len() >= ECHO_BYTES_MAX {
            break;
        }
        let room = ECHO_BYTES_MAX - shown.len();
        shown.push(b'\'');
        shown.extend_from_slice(cut(argument.as_ref(), room));
        shown.extend_from_slice(b"' ");
    }
    Reply::error(format!(
        "ERR unknown command '{}', with args beginning with: {}",
        name.unwrap_or_default(),
        String::from_utf8_lossy(&shown)
    ))
}

/// A container that has no such subcommand; `container` in upper case.
pub fn unknown_subcommand(container: &str, subcommand: &[u8]) -> Reply {
    let subcommand = echo(subcommand);
    Reply::error(format!("ERR unknown subcommand '{subcommand}'. Try {container} HELP."))
}

/// A known container with a shape that it does not have; `container` in upper case.
pub fn subcommand_shape(container: &str, subcommand: &[u8]) -> Reply {
    let subcommand = echo(subcommand);
    Reply::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP."
    ))
}

/// CFG HISTORY: nothing has this name.
pub fn unknown_object(name: &str, closest: Option<&str>) -> Reply {
    let name = echo(name.as_bytes());
    let hint = closest.map_or_else(String::new, |closest| format!(": did you mean '{closest}'?"));
    Reply::error(format!("{UNKNOWN_OBJECT} '{name}'{hint}"))
}

/// Too few or too many arguments; `name` as in `sentinel|set`.
pub fn arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// A RESP2 connection that subscribes may ask for little else; `name` as in `client|id`.
pub fn only_while_subscribed(name: &str) -> Reply {
    Reply::error(format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
         context"
    ))
}

/// HELLO with an option that it does not have, or without its value.
pub fn hello_option(option: &[u8]) -> Reply {
    let option = echo(option);
    Reply::error(format!("ERR Syntax error in HELLO option '{option}'"))
}

/// CLIENT SETINFO of something else than the library's name and version.
pub fn client_info_option(option: &[u8]) -> Reply {
    Reply::error(format!("ERR Unrecognized option '{}'", echo(option)))
}

/// CLIENT SETINFO with a value that would break CLIENT LIST.
pub fn client_info_value(option: &str) -> Reply {
    Reply::error(format!(
        "ERR {option} cannot contain spaces, newlines or special characters."
    ))
}

/// CLIENT LIST TYPE of an unknown type.
pub fn client_type(name: &[u8]) -> Reply {
    Reply::error(format!("ERR Unknown client type '{}'", echo(name)))
}

/// SET, DEBUG: the value does not fit the option.
pub fn wrong_value(value: &[u8], command: &str, option: &[u8]) -> Reply {
    let (value, option) = (echo(value), echo(option));
    Reply::error(format!(
        "ERR Invalid argument '{value}' for SENTINEL {command} '{option}'"
    ))
}

/// SET, DEBUG: a number that can only be meant as seconds.
pub fn too_few_ms(value: &[u8], command: &str, option: &[u8]) -> Reply {
    let (value, option) = (echo(value), echo(option));
    Reply::error(format!(
        "ERR Invalid argument '{value}' for SENTINEL {command} '{option}': the unit is milliseconds, and the least is {}",
        GroupConfig::DOWN_AFTER_MS_MIN
    ))
}

/// SET, DEBUG: no such option, or its value is missing.
pub fn unknown_option(command: &str, option: &[u8]) -> Reply {
    let option = echo(option);
    Reply::error(format!(
        "ERR Unknown option or number of arguments for SENTINEL {command} '{option}'"
    ))
}

/// A control character in the argument at `index` of a request, named as in `SET`.
pub fn control_character(index: usize, request: &str) -> Reply {
    Reply::error(format!(
        "ERR Invalid argument at index {index} for SENTINEL {request}: control characters are not allowed"
    ))
}

/// CONFIG SET: no such parameter.
pub fn config_argument(name: &[u8]) -> Reply {
    let name = echo(name);
    Reply::error(format!("ERR Invalid argument '{name}' to SENTINEL CONFIG SET"))
}

/// CONFIG SET: a parameter twice.
pub fn config_duplicate(name: &[u8]) -> Reply {
    let name = echo(name);
    Reply::error(format!("ERR Duplicate argument '{name}' to SENTINEL CONFIG SET"))
}

/// CONFIG SET: a parameter without a value.
pub fn config_missing(name: &[u8]) -> Reply {
    Reply::error(format!("ERR Missing argument '{}' value", echo(name)))
}

/// CONFIG SET: the value does not fit the parameter.
pub fn config_value(value: &[u8], name: &[u8]) -> Reply {
    let (value, name) = (echo(value), echo(name));
    Reply::error(format!("ERR Invalid value '{value}' to SENTINEL CONFIG SET '{name}'"))
}

/// CLIENT TRACKING: a prefix that begins as another one does, or the other way round. `which`: whether the connection has that
/// one, or the same request.
pub fn prefix_overlaps(prefix: &[u8], which: &str, other: &[u8]) -> Reply {
    let (prefix, other) = (echo(prefix), echo(other));
    Reply::error(format!(
        "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
    ))
}

/// CKQUORUM: not enough nodes.
pub fn no_quorum(usable: usize, quorum_missed: Missed, majority_missed: Missed) -> Reply {
    let mut reasons = Vec::new();
    if quorum_missed == Missed::Yes {
        reasons.push("Not enough available Sentinels to reach the specified quorum for this master");
    }
    if majority_missed == Missed::Yes {
        reasons.push("Not enough available Sentinels to reach the majority and authorize a failover");
    }
    Reply::error(format!("NOQUORUM {usable} usable Sentinels. {}", reasons.join(". ")))
}

/// CKQUORUM: enough nodes, but INFO of the primary cannot be used: no replica is known that could take its place.
pub fn no_info(usable: usize, fault: &str) -> Reply {
    Reply::error(format!(
        "NOQUORUM {usable} usable Sentinels. INFO of this master cannot be used to find its replicas: {fault}"
    ))
}

/// Whether a number of nodes was missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missed {
    /// There are fewer.
    Yes,
    /// There are enough.
    No,
}

impl From<bool> for Missed {
    fn from(missed: bool) -> Self {
        if missed { Self::Yes } else { Self::No }
    }
}

// From here on: texts that Sentinel does not have.

/// The node has not caught up: its answer could be old. Clients try another node after this error code.
pub const LOADING: &str = "LOADING This node has not caught up with its cluster yet";
/// To proxies whose ring is later than that of the backup from which the cluster was restored.
pub const OUTRUN: &str = "LOADING The cluster was restored from a backup that is older than the ring of this pool's proxies: keep that, and \
                          apply the present fleet file (cfgserver apply FILE --allow-key-moves POOL)";
/// MONITOR: the name is not one.
pub const INVALID_GROUP_NAME: &str = "ERR Invalid group name.";
/// CLIENT TRACKING with more prefixes than one connection may have.
pub const TRACKING_TOO_MANY_PREFIXES: &str = "ERR Too many prefixes on this connection";
/// A write without a leader.
pub const NO_LEADER: &str = "ERR No leader can be reached. Nothing was done";
/// A write that may or may not have been done.
pub const OUTCOME_UNKNOWN: &str =
    "ERR The outcome is unknown: it may or may not have been done, and it was not retried";
/// The group changed while a request about it was decided.
pub const MOVED: &str = "ERR The group changed meanwhile. Nothing was done";
/// Peers' requests on a connection that has not done their handshake.
pub const PEERS_ONLY: &str = "ERR RAFT requests need the handshake of a peer";
pub const CLIENT_TEXT_TOO_LONG: &str = "ERR Client names and library fields are limited to 1024 bytes";
/// More subscriptions than one connection may have.
pub const TOO_MANY_SUBSCRIPTIONS: &str = "ERR Too many subscriptions on this connection";
/// CFG STATUS ONLY with another word.
pub const UNKNOWN_STATE: &str = "ERR CFG STATUS ONLY takes no-primary, one-copy, unknown or no-pool";
/// CFG POOL, CFG LOCATE: no pool of that name.
pub const NO_SUCH_POOL: &str = "ERR No such pool. CFG POOLS lists them";
/// CFG GET: neither a group, a pool nor `defaults`.
pub const NO_SUCH_SCOPE: &str = "ERR No such group or pool. CFG GET DEFAULTS shows what all groups inherit";
/// CFG LOCATE in a pool with the distribution `random`.
pub const KEYS_ANYWHERE: &str = "ERR A key of this pool may be on any server: its distribution is random";
/// CFG PROXY REPORT: an address or a kind that is none.
pub const INVALID_REPORT: &str =
    "ERR Invalid report: address and kind are 1 to 128 bytes of printable ASCII without space";
/// The beginning of the error for a host that is not known.
pub const UNKNOWN_HOST: &str = "ERR No instance has the host name";
/// CFG DRAIN, CFG UNDRAIN, CFG STATUS: neither an IP address nor the name of a host with instances.
pub fn no_such_host(host: &[u8]) -> Reply {
    let host = echo(host);
    Reply::error(format!("{UNKNOWN_HOST} '{host}': an IP address is needed"))
}

/// CFG REPLICA: no address.
pub const INVALID_INSTANCE: &str = "ERR Invalid instance: ip:port is needed";
/// CFG CHANGES, CFG DRAIN: the client is on another machine and knows no password.
pub const PLANNED_WORK_NEEDS_USER: &str =
    "NOAUTH Planned work is for users who have logged in with a password, or for clients on the machine of the node";
/// CFG CHANGES CANCEL: a split of the group is past the point from which it can go back.
pub const HALVES_HAVE_PARTED: &str =
    "ERR The group has become two, and both take writes: that cannot be cancelled, and goes on by itself";
/// CFG CHANGES CANCEL: the name of one part of a group that is split into several.
pub fn is_one_of_several_parts(part: &[u8], whole: &[u8]) -> Reply {
    let (part, whole) = (echo(part), echo(whole));
    Reply::error(format!(
        "ERR '{part}' is one of several parts of {whole}, which can only be cancelled together: cfgserver changes cancel {whole}"
    ))
}

/// CFG CHANGES CANCEL: the address of a drained host.
pub fn drains_end_otherwise(host: &[u8]) -> Reply {
    let host = echo(host);
    Reply::error(format!("ERR {host} is drained; to end that: cfgserver undrain {host}"))
}

/// CFG BACKUP: the client is on another machine and knows no password.
pub const BACKUP_NEEDS_USER: &str = "NOAUTH A backup has passwords: it is for users who have logged in with one, or for clients on the machine of the node";
/// CFG LOST: the client is on another machine and knows no password.
pub const LOST_NEEDS_USER: &str =
    "NOAUTH Lost writes are for users who have logged in with a password, or for clients on the machine of the node";
/// CFG BACKUP: there is nothing to save yet.
pub const NO_CLUSTER: &str = "ERR This node does not belong to a cluster yet";
/// CFG READS: no such member, or the primary.
pub const NO_SUCH_REPLICA: &str = "ERR No such replica. CFG READS with the group alone lists them";
/// CFG READS FOR: no length of time.
pub const INVALID_TIME: &str = "ERR Invalid time: a number and s, m, h or d is needed, such as 30m";
/// CFG HISTORY: the cluster was upgraded, and may still go back.
pub const NO_HISTORY: &str =
    "ERR There is no history yet: it begins an hour after all nodes of an older cluster run this version";
/// CFG BY: too long, or not plain text.
pub const INVALID_OPERATOR: &str = "ERR Invalid name: up to 128 bytes of text without control characters are needed";
/// CFG BY and CFG READS, REASON: too long, or not plain text.
pub const INVALID_REASON: &str = "ERR Invalid reason: up to 512 bytes of text without control characters are needed";
/// CFG TOPOLOGY: a version is a number from 0 up.
pub const INVALID_VERSION: &str = "ERR Invalid version";
/// CFG PROXY REPORT: requests per second.
pub const INVALID_REQUESTS: &str = "ERR Invalid number of requests";
/// CFG: a node id is a number from 1 up.
pub const INVALID_NODE_ID: &str = "ERR Invalid node id";
/// CFG NODE ADD: not host:port.
pub const INVALID_NODE_ADDRESS: &str = "ERR Invalid node address, host:port is needed";

/// A change, or a peer, on the port for old proxies; `listen` is where the node takes both.
pub fn questions_only(listen: &str) -> Reply {
    let port = listen.rsplit_once(':').map_or("", |(_, port)| port);
    Reply::error(format!(
        "ERR This port (proxy-listen) answers questions only. Send this request to port {port} of this node"
    ))
}

/// MONITOR: another group has this instance.
pub fn address_taken(group: impl Display) -> Reply {
    Reply::error(format!("ERR Address already belongs to group '{group}'."))
}

/// REMOVE: a pool uses the group.
pub fn in_pool(pool: impl Display) -> Reply {
    Reply::error(format!(
        "ERR Pool '{pool}' uses this group. Take the server out of the pool first, with cfgserver apply"
    ))
}

/// FAILOVER: no replica to promote, with the reason against each.
pub fn no_good_replica(reasons: &[(String, String)]) -> Reply {
    if reasons.is_empty() {
        return Reply::error(NO_GOOD_REPLICA);
    }
    let reasons: Vec<_> = reasons.iter().map(|(who, why)| format!("{who} {why}")).collect();
    Reply::error(format!("{NO_GOOD_REPLICA}: {}", reasons.join(", ")))
}

/// FAILOVER COORDINATED: the primary cannot take part; why, or nothing when its version says it.
pub fn no_good_primary(why: &str) -> Reply {
    if why.is_empty() {
        return Reply::error(NO_GOOD_PRIMARY);
    }
    Reply::error(format!(
        "NOGOODPRIMARY Primary cannot take part in a coordinated failover: {why}"
    ))
}

/// Any other refusal, as text for people.
pub fn refused(reason: impl Display) -> Reply {
    Reply::error(format!("ERR {reason}"))
}

/// What C's `%.*s` prints: at most `bytes_max` bytes, up to the first NUL.
fn cut(text: &[u8], bytes_max: usize) -> &[u8] {
    let text = &text[..text.len().min(bytes_max)];
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn echo(text: &[u8]) -> String {
    String::from_utf8_lossy(cut(text, ECHO_BYTES_MAX)).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(reply: &Reply) -> &str {
        match reply {
            Reply::Error(text) => text,
            other => panic!("not an error: {other:?}"),
        }
    }

    #[test]
    fn unknown_command_repeats_at_most_128_bytes_of_name_and_arguments() {
        let long = "x".repeat(200);
        let reply = unknown_command(&[long.as_bytes(), "a".repeat(100).as_bytes(), "b".repeat(100).as_bytes()]);
        let expected = format!(
            "ERR unknown command '{}', with args beginning with: '{}' '{}' ",
            "x".repeat(128),
            "a".repeat(100),
            "b".repeat(25)
        );
        assert_eq!(text(&reply), expected);
    }

    #[test]
    fn missing_quorum_and_majority_are_joined_by_a_full_stop() {
        let reply = no_quorum(1, Missed::Yes, Missed::Yes);
        let expected = "NOQUORUM 1 usable Sentinels. Not enough available Sentinels to reach the specified quorum for \
                        this master. Not enough available Sentinels to reach the majority and authorize a failover";
        assert_eq!(text(&reply), expected);
    }
}
