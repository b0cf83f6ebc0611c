//! Command table entries for CFG.

use super::{ROW, cluster, counted};
use crate::commands::sent_addresses::ListKind;
use crate::commands::spec::Run::{List, Plain};
use crate::commands::spec::{Spec, help};
use crate::commands::{
    author, backup, balance, cfg, changes, explain, fleet, groups, history, inherited, joined, keeper, lost, metrics,
    pools, proxies, reads, redis_cluster, redis_settings, region, replica, sentinel_write, status, topology,
};

/// The entry for CFG itself, without its subcommands.
pub(super) const CONTAINER: Spec = Spec {
    name: "cfg",
    flags: &["admin", "loading", "stale"],
    summary: "Requests about the cluster of cfgserver nodes.",
    since: "0.1.0",
    group: "cfgserver",
    ..ROW
};

const CFG_ROW: Spec = CONTAINER;

const EARLY_ROW: Spec = Spec {
    may_run_early: true,
    ..CFG_ROW
};

/// Template for commands that read the replicated state, which may be stale until the node has
/// caught up.
const STATE_ROW: Spec = Spec {
    flags: &["admin"],
    ..CFG_ROW
};

pub(super) const REQUESTS: &[Spec] = &counted([
    Spec {
        name: "cfg|apply",
        usage: "<document> [<document> ...]",
        summary: "Applies a fleet file, as cfgserver apply sends it.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(fleet::apply),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|backup",
        summary: "The whole state as a file, with all passwords, for cfgserver backup.",
        since: "0.2.0",
        is_private: true,
        run: Plain(backup::backup),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|balance",
        arity: -2,
        usage: "[CHECK] [REASON <text>]|CANCEL",
        summary: "Spreads the primaries over hosts and zones again. With CHECK it only tells which would move.",
        since: "0.3.0",
        changes: cluster,
        run: Plain(balance::balance),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|by",
        usage: "<operator> [REASON <text>]",
        summary: "Names the operator, and why, for the changes that follow on this connection: the history shows both.",
        since: "0.2.0",
        run: Plain(author::by),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|changes",
        usage: "[[JSON] [<group>]|PAUSE [FOR <time>]|RESUME [<group>]|CANCEL <group>]",
        summary: "Planned work that is left to do; or pauses all of it, lets it go on, or gives up the changes of a group.",
        since: "0.2.0",
        changes: changes::changes,
        run: Plain(changes::planned),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|config",
        usage: "[<pattern>]",
        summary: "Where the Redis instances differ in any setting, as JSON for cfgserver config. Secrets are not shown.",
        since: "0.2.0",
        // The leader connects to all instances.
        changes: cluster,
        run: Plain(redis_settings::config),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|drain",
        arity: -5,
        usage: "<host> [<host> ...] FOR <time> [REASON <text>] [PARTLY] [FULL-COPIES] [ALLOW-WRITE-LOSS] \
                [IGNORE-PROXY <address> ...] [CHECK]",
        summary: "Moves the primaries away from hosts before a reboot. With CHECK it only tells what speaks against it.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(changes::drain),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|explain",
        usage: "<group>",
        summary: "Why a group is not failed over, or how far its failover is: votes, replicas, what holds it back.",
        run: Plain(explain::group),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|fleet",
        usage: "[APPLIED] [NAMES]",
        summary: "The pools and groups as JSON, for cfgserver export. Passwords are not shown.",
        since: "0.2.0",
        run: Plain(fleet::fleet),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|get",
        usage: "(DEFAULTS|<pool>|<group>) [<pattern>]",
        summary: "The settings of a group, or those that groups inherit, and where each value comes from.",
        since: "0.2.0",
        run: Plain(inherited::get),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|groups",
        flags: &["admin"],
        summary: "The groups with their settings, named as SENTINEL SET does. Passwords are not shown.",
        run: List(ListKind::Settings, groups::groups),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|help",
        summary: "This text.",
        run: Plain(help),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|history",
        usage: "[<object>] [COUNT <n>] [BEFORE <revision>] [AFTER <revision>] [SINCE <ms>] [FULL] [JSON]",
        summary: "Who changed what, when and why, and how long each change of a primary took; the latest at the end.",
        since: "0.2.0",
        is_private: true,
        run: Plain(history::history),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|inherit",
        usage: "<group> <option> [<option> ...]",
        summary: "Takes own settings of a group back: it inherits them again.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(inherited::inherit),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|joined",
        usage: "[<name> [COMPARE|BIG|FLUSH|FILL <pool>|CHECK [<time>]]]",
        summary: "How far joined pools are, with their conflicts. Or compares them, copies big keys, fills a side, counts what does not fit. JSON.",
        since: "0.4.0",
        is_private: true,
        changes: joined::changes,
        run: Plain(joined::joined),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|keeper",
        arity: -3,
        usage: "(LIST|GROUPS <ip:port> SINCE <digest>|REPORT <document>)",
        summary: "All keepers. Or the groups that one follows, with their passwords, and how it is: for cfgserver keeper.",
        since: "0.3.0",
        is_private: true,
        run: Plain(keeper::keeper),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|leader",
        usage: "TRANSFER [<node-id>]",
        summary: "Hands leadership over.",
        changes: cluster,
        run: Plain(cfg::leader),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|locate",
        usage: "<pool> <key> [<key> ...]",
        summary: "The server, the group and the primary that have a key, as proxies compute it.",
        since: "0.2.0",
        run: Plain(pools::locate),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|lost",
        usage: "[<group> [<file> <offset>]]",
        summary: "The writes that failovers have lost, as JSON; or the saved commands of one of them, a part at a time.",
        since: "0.3.0",
        is_private: true,
        run: Plain(lost::lost),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|metrics",
        summary: "What this node knows and does, as text for Prometheus.",
        since: "0.2.0",
        run: Plain(metrics::metrics),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|monitor",
        usage: "<group> <ip> <port> <quorum> [<option> <value> ...]",
        summary: "SENTINEL MONITOR and SENTINEL SET at once. A group that is there gets the settings that differ.",
        changes: cluster,
        run: Plain(sentinel_write::configure),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|node",
        arity: -3,
        usage: "(ADD <node-id> <host:port>|MOVE <node-id> <host:port>|REMOVE <node-id>)",
        summary: "Adds a node that waits to join, takes over the new address of a node, or removes one.",
        changes: cluster,
        run: Plain(cfg::node),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|nodes",
        summary: "The nodes of the cluster.",
        run: Plain(cfg::nodes),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|plan",
        usage: "<document> [<document> ...]",
        summary: "What a fleet file would change, as cfgserver plan asks it. Nothing is done.",
        since: "0.2.0",
        // The leader connects to the instances that the file names.
        changes: cluster,
        run: Plain(fleet::plan),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|pool",
        usage: "<pool>",
        summary: "A pool with its servers, their groups and primaries.",
        since: "0.2.0",
        run: Plain(pools::pool),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|pools",
        summary: "The pools that proxies route by.",
        since: "0.2.0",
        run: Plain(pools::pools),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|proxies",
        usage: "[<pool>]",
        summary: "The proxies that the nodes know, and the version of each pool that they run.",
        since: "0.2.0",
        run: Plain(proxies::list),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|proxy",
        arity: -4,
        usage: "(REPORT <address> <kind> (runs|waits|fails) [<pool> <version> ...]|FORGET <address>|\
                GROUPS <ip:port> [<ip:port> ...])",
        summary: "What a proxy runs, as its agent reports it; one that waits to restart gets go or wait. Or that it is gone.",
        since: "0.2.0",
        changes: proxies::changes,
        run: Plain(proxies::proxy),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|reads",
        usage: "<group> [<host:port> (on|off|auto) [FOR <time>] [REASON <text>]]",
        summary: "Which replicas of a group may serve reads, and what an operator has decided about them.",
        since: "0.2.0",
        changes: reads::changes,
        run: Plain(reads::reads),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|redis-cluster",
        arity: -4,
        usage: "PROMOTE <ip:port> [FORCE]|REPLACE <ip:port> [BY <ip:port>]|TAKEOVER <name> [AT <ip:port> ...]|CLOSE <name> [KEEP <ip:port>]|RESHARD <name> [BY MEMORY|LOAD] [RATE <size>] [KEY-BY-KEY]|ABANDON <ip:port>|FORGET <ip:port>|FORGET <name>|RELEASE <ip:port> [REASON <text>] [CHECK]",
        summary: "Moves a primary of a Redis Cluster, replaces or removes a node, brings a lost majority or shard back, or moves slots.",
        since: "0.4.0",
        changes: cluster,
        run: Plain(redis_cluster::redis_cluster),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|region",
        arity: -3,
        usage: "((SWITCH <region>|HOME) [POOL <pool> ...] [GROUP <group> ...] [PARTLY] [CHECK] [REASON <text>]|\
                TAKEOVER <region> LOST <region> [CHECK] [REASON <text>])",
        summary: "Moves primaries to another region or home, or has a region take over those of a lost one. With CHECK it only tells what happens.",
        since: "0.3.0",
        changes: cluster,
        run: Plain(region::region),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|replica",
        arity: -4,
        usage: "(ADD <group> <host:port> [DISCARD-DATA]|REMOVE <group> <host:port>|FORGET <host:port>)",
        summary: "Instances join or leave a group by plan, without losing data. FORGET gives the address of one that left free.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(replica::replica),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|rollout",
        summary: "How far the roll-out of Redis settings is, and which instances are not as wanted. JSON.",
        since: "0.2.0",
        run: Plain(redis_settings::rollout),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|status",
        usage: "[<group>|FIND <text>|HOST <host>|POOL <pool>|ONLY <state>|ROWS <n>|MAP <picture>|LOAD <of> [<name>]]",
        summary: "What needs attention, with pools, zones, hosts and nodes; or one group, or those found. JSON.",
        since: "0.2.0",
        run: Plain(status::status),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|topology",
        usage: "[<pool>] [SINCE <version> [READS <version>]|SIDES]",
        summary: "The document that the proxies of a pool route by, if it is newer than a version. SIDES: the pool of each region, for joined ones.",
        since: "0.2.0",
        keeps_list_line: true,
        run: Plain(topology::topology),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|undrain",
        usage: "<host> [FORGET]",
        summary: "Ends a drain: the host gets its primaries back. With FORGET they stay where they are.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(changes::undrain),
        ..STATE_ROW
    },
]);
