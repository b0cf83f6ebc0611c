//! Command table entries for SENTINEL.

use super::{ROW, cluster, counted, node};
use crate::commands::sent_addresses::ListKind;
use crate::commands::spec::Run::{List, Lookup, Plain};
use crate::commands::spec::{Spec, help};
use crate::commands::{config, debug, sentinel_read, sentinel_write};

/// The entry for SENTINEL itself, without its subcommands.
pub(super) const CONTAINER: Spec = Spec {
    name: "sentinel",
    flags: &["admin"],
    summary: "Requests of Redis Sentinel.",
    since: "2.8.4",
    group: "sentinel",
    ..ROW
};

const SENTINEL_ROW: Spec = Spec { keeps_list_line: true, ..CONTAINER };

/// Template for commands whose reply is correct even before the node has caught up.
const EARLY_ROW: Spec = Spec { may_run_early: true, ..SENTINEL_ROW };

pub(super) const REQUESTS: &[Spec] = &counted([
    Spec {
        name: "sentinel|ckquorum",
        usage: "<master-name>",
        summary: "Whether enough nodes are up for a failover of the group.",
        counts_nodes: true,
        run: Plain(sentinel_read::check_quorum),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|config",
        arity: -4,
        usage: "(GET <parameter> [<parameter> ...]|SET <parameter> <value> [<parameter> <value> ...])",
        summary: "Settings that are not of one group.",
        since: "6.2.0",
        changes: config::changes,
        run: Plain(config::config),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|debug",
        usage: "[<parameter> <value> [<parameter> <value> ...]]",
        summary: "Periods of this node in milliseconds; sets some until it ends.",
        since: "7.0.0",
        changes: debug::changes,
        run: Plain(debug::debug),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|failover",
        usage: "<master-name> [COORDINATED | ALLOW-OLD-DATA] [TO <host:port>]",
        summary: "Promotes a replica of the group now; COORDINATED: losing no write, or doing nothing; ALLOW-OLD-DATA: also one that was away for long.",
        changes: cluster,
        run: Plain(sentinel_write::failover),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|flushconfig",
        summary: "Does nothing: what is acknowledged is on disk.",
        run: Plain(sentinel_read::flush_config),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|get-master-addr-by-name",
        usage: "<master-name>",
        summary: "IP address and port of the group's primary.",
        run: Lookup(sentinel_read::get_master_address),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|get-primary-addr-by-name",
        usage: "<primary-name>",
        summary: "The name that Valkey has for GET-MASTER-ADDR-BY-NAME.",
        run: Lookup(sentinel_read::get_master_address),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|help",
        flags: &["loading", "stale"],
        summary: "This text.",
        since: "6.2.0",
        run: Plain(help),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|info-cache",
        usage: "<master-name> [<master-name> ...]",
        summary: "The last INFO of the group's instances, as this node got it.",
        since: "3.2.0",
        run: Plain(sentinel_read::info_cache),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|is-master-down-by-addr",
        usage: "<ip> <port> <current-epoch> <runid>",
        summary: "Whether this node sees the primary at that address down.",
        run: Plain(sentinel_read::is_master_down),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|is-primary-down-by-addr",
        usage: "<ip> <port> <current-epoch> <runid>",
        summary: "The name that Valkey has for IS-MASTER-DOWN-BY-ADDR.",
        run: Plain(sentinel_read::is_master_down),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|master",
        usage: "<master-name>",
        summary: "State and settings of the group.",
        run: Lookup(sentinel_read::master),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|masters",
        summary: "State and settings of every group.",
        run: List(ListKind::Maps, sentinel_read::masters),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|monitor",
        usage: "<name> <ip> <port> <quorum>",
        summary: "Watches a new group, on every node.",
        changes: cluster,
        run: Plain(sentinel_write::monitor),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|myid",
        summary: "The id of this node.",
        since: "6.2.0",
        run: Plain(sentinel_read::my_id),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|pending-scripts",
        summary: "The scripts that run or wait on this node.",
        run: Plain(sentinel_read::pending_scripts),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|primaries",
        summary: "The name that Valkey has for MASTERS.",
        run: List(ListKind::Maps, sentinel_read::masters),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|primary",
        usage: "<primary-name>",
        summary: "The name that Valkey has for MASTER.",
        run: Lookup(sentinel_read::master),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|remove",
        usage: "<master-name>",
        summary: "Stops watching the group.",
        changes: cluster,
        run: Plain(sentinel_write::remove),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|replicas",
        usage: "<master-name>",
        summary: "State of the group's replicas.",
        since: "5.0.0",
        run: Plain(sentinel_read::replicas),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|reset",
        usage: "<pattern>",
        summary: "Forgets unreachable replicas and open failovers of the groups that match.",
        changes: cluster,
        run: Plain(sentinel_write::reset),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|sentinels",
        usage: "<master-name>",
        summary: "The other nodes.",
        run: Plain(sentinel_read::sentinels),
        ..SENTINEL_ROW
    },
    Spec {
        name: "sentinel|set",
        usage: "<master-name> <option> <value> [<option> <value> ...]",
        summary: "Changes settings of the group, all or none.",
        changes: cluster,
        run: Plain(sentinel_write::set),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|simulate-failure",
        arity: -3,
        usage: "[CRASH-AFTER-ELECTION] [CRASH-AFTER-PROMOTION] [HELP]",
        summary: "Has this node end with status 99 in its next failover.",
        since: "3.2.0",
        changes: node,
        run: Plain(debug::simulate_failure),
        ..EARLY_ROW
    },
    Spec {
        name: "sentinel|slaves",
        usage: "<master-name>",
        summary: "The old name of REPLICAS.",
        since: "2.8.0",
        run: Plain(sentinel_read::replicas),
        ..SENTINEL_ROW
    },
]);
