//! Command table entries for CFG.

use super::{ROW, cluster, counted, node};
use crate::commands::sent_addresses::ListKind;
use crate::commands::spec::Run::{List, Plain};
use crate::commands::spec::{Spec, help};
use crate::commands::{
    author, backup, balance, cfg, changes, explain, fleet, groups, history, inherited, joined, keeper, local, lost,
    metrics, migration, node as this_node, password, pools, proxies, reads, redis_cluster, redis_settings, region,
    replica, sentinel_write, start, status, topology,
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

const EARLY_ROW: Spec = Spec { may_run_early: true, ..CFG_ROW };

/// Template for commands that read the replicated state, which may be stale until the node has
/// caught up.
const STATE_ROW: Spec = Spec { flags: &["admin"], ..CFG_ROW };

pub(super) const REQUESTS: &[Spec] = &counted([
    Spec {
        name: "cfg|apply",
        usage: "<document> [<document> ...]",
        summary: "Applies a fleet file. Used by cfgserver apply.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(fleet::apply),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|backup",
        summary: "Returns the entire state, including all passwords. Used by cfgserver backup.",
        since: "0.2.0",
        is_private: true,
        run: Plain(backup::backup),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|balance",
        arity: -2,
        usage: "[CHECK] [REASON <text>]|CANCEL",
        summary: "Rebalances primaries across hosts and zones. CHECK is a dry run that lists which would move.",
        since: "0.3.0",
        changes: cluster,
        run: Plain(balance::balance),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|by",
        usage: "<operator> [REASON <text>]",
        summary: "Sets the operator and reason that the history records for subsequent changes on this connection.",
        since: "0.2.0",
        run: Plain(author::by),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|changes",
        usage: "[[JSON] [<group>|<host>]|PAUSE [FOR <time>]|RESUME [<group>]|CANCEL <group>]",
        summary: "Lists pending maintenance operations, pauses or resumes maintenance, or cancels the changes of a group.",
        since: "0.2.0",
        changes: changes::changes,
        run: Plain(changes::planned),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|check",
        usage: "<group> [REWRITE]",
        summary: "Checks how a group's instances are configured; REWRITE also tries CONFIG REWRITE on each. Used by cfgserver group add.",
        since: "0.7.0",
        arity: -3,
        changes: cluster,
        run: Plain(redis_settings::check),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|config",
        usage: "[<pattern>]",
        summary: "Returns the settings that differ between Redis instances, as JSON for cfgserver redis-config. Secrets are not shown.",
        since: "0.2.0",
        // The command only reads, but is restricted like a change: it makes the leader connect to all instances.
        changes: cluster,
        run: Plain(redis_settings::config),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|drain",
        arity: -5,
        usage: "<host> [<host> ...] FOR <time> [UNTIL-UNDRAIN] [REASON <text>] [PARTLY] [FULL-COPIES] \
                [ALLOW-WRITE-LOSS] [IGNORE-PROXY <address> ...] [CHECK]",
        summary: "Moves primaries off hosts before a reboot. CHECK is a dry run that lists any blockers.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(changes::drain),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|explain",
        usage: "<group>",
        summary: "Explains why a group is not failing over, or the progress of its failover: votes, replicas and blockers.",
        run: Plain(explain::group),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|fleet",
        usage: "[APPLIED] [NAMES]",
        summary: "Returns the pools and groups as JSON, for cfgserver export. Passwords are not shown.",
        since: "0.2.0",
        run: Plain(fleet::fleet),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|get",
        usage: "(DEFAULTS|<pool>|<group>) [<pattern>]",
        summary: "Returns the settings of a group, or those that groups inherit, with the source of each value.",
        since: "0.2.0",
        run: Plain(inherited::get),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|groups",
        flags: &["admin"],
        summary: "Lists the groups and their settings, using the option names of SENTINEL SET. Passwords are not shown.",
        run: List(ListKind::Settings, groups::groups),
        ..CFG_ROW
    },
    Spec { name: "cfg|help", summary: "This text.", run: Plain(help), ..EARLY_ROW },
    Spec {
        name: "cfg|history",
        usage: "[<object>] [COUNT <n>] [BEFORE <revision>] [AFTER <revision>] [SINCE <ms>] [UNTIL <ms>] [FULL] [JSON]",
        summary: "Shows who changed what, when and why, and the timing, cause and lost writes of each switch, newest last.",
        since: "0.2.0",
        is_private: true,
        run: Plain(history::history),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|inherit",
        usage: "<group> <option> [<option> ...]",
        summary: "Removes a group's own settings, so that it inherits them again.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(inherited::inherit),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|joined",
        usage: "[<name> [COMPARE|BIG|FLUSH|FILL <pool>|CHECK [<time>]]]",
        summary: "Returns lag and conflicts of joined pools as JSON; or compares them, copies big keys, starts an initial sync, \
                  or counts incompatible writes.",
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
        summary: "Lists all keepers. GROUPS (a keeper's groups, with passwords) and REPORT (its state) are used by cfgserver keeper.",
        since: "0.3.0",
        is_private: true,
        run: Plain(keeper::keeper),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|leader",
        usage: "TRANSFER [<node-id>]",
        summary: "Transfers leadership to another node.",
        changes: cluster,
        run: Plain(cfg::leader),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|locate",
        usage: "<pool> <key> [<key> ...]",
        summary: "Returns the server, group and primary that own a key, as proxies compute them.",
        since: "0.2.0",
        run: Plain(pools::locate),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|local",
        usage: "[<proof>]",
        summary: "Proves that a client on the node's host can read its data directory. Used by the command line in place of a password.",
        since: "0.7.0",
        flags: &["loading", "stale", "no_auth"],
        run: Plain(local::local),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|lost",
        usage: "[<group> [<file> <offset>]]",
        summary: "Returns the writes lost in failovers as JSON, or the saved commands of one failover, in chunks.",
        since: "0.3.0",
        is_private: true,
        run: Plain(lost::lost),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|metrics",
        summary: "Returns the metrics of this node in the Prometheus text format.",
        since: "0.2.0",
        run: Plain(metrics::metrics),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|migration",
        usage: "[<group> <lines>]",
        summary: "Shows or records the lines of a sentinel.conf that must be settled before mode manage. Used by cfgserver import.",
        since: "0.9.0",
        // Reading is restricted like a change, because the reply names the users.
        changes: cluster,
        run: Plain(migration::migration),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|monitor",
        usage: "<group> <ip> <port> <quorum> [<option> <value> ...]",
        summary: "Combines SENTINEL MONITOR and SENTINEL SET. If the group exists, updates the settings that differ.",
        changes: cluster,
        run: Plain(sentinel_write::configure),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|node",
        arity: -3,
        usage: "(ADD <node-id> <host:port>|MOVE <node-id> <host:port>|REMOVE <node-id>)",
        summary: "Adds a node that is waiting to join, changes the address of a node, or removes a node.",
        changes: cluster,
        run: Plain(cfg::node),
        ..EARLY_ROW
    },
    Spec { name: "cfg|nodes", summary: "Lists the nodes of the cluster.", run: Plain(cfg::nodes), ..EARLY_ROW },
    Spec {
        name: "cfg|password",
        arity: -4,
        usage: "CHANGE <document>|CHECK <group> <option> <value> [<option> <value> ...]",
        summary: "Changes passwords and users of the instances, or tests a changed login of the nodes. Used by cfgserver password and group.",
        since: "0.9.0",
        changes: cluster,
        run: Plain(password::password),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|plan",
        usage: "<document> [<document> ...]",
        summary: "Returns what a fleet file would change, without applying it. Used by cfgserver plan.",
        since: "0.2.0",
        // The command only reads, but is restricted like a change: the leader connects to the file's instances.
        changes: cluster,
        run: Plain(fleet::plan),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|pool",
        usage: "<pool>",
        summary: "Returns a pool with its servers, their groups and primaries.",
        since: "0.2.0",
        run: Plain(pools::pool),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|pools",
        summary: "Lists the pools that proxies use for routing.",
        since: "0.2.0",
        run: Plain(pools::pools),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|proxies",
        usage: "[<pool>]",
        summary: "Lists the known proxies and the version of each pool that they run.",
        since: "0.2.0",
        run: Plain(proxies::list),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|proxy",
        arity: -4,
        usage: "(REPORT <address> <kind> (runs|waits|fails) [<pool> <version> ...]|FORGET <address>|\
                GROUPS <ip:port> [<ip:port> ...]|SUBSCRIBERS <node-id>)",
        summary: "Records an agent's report on its proxy; a proxy waiting to restart gets the reply go or wait. FORGET removes a proxy.",
        since: "0.2.0",
        changes: proxies::changes,
        run: Plain(proxies::proxy),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|reads",
        usage: "<group> [<host:port> (on|off|auto) [FOR <time>] [REASON <text>]]",
        summary: "Shows which replicas of a group may serve reads, and shows or sets operator overrides.",
        since: "0.2.0",
        changes: reads::changes,
        run: Plain(reads::reads),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|redis-cluster",
        arity: -4,
        usage: "PROMOTE <ip:port> [FORCE]|REPLACE <ip:port> [BY <ip:port>]|TAKEOVER <name> [AT <ip:port> ...]|CLOSE <name> [KEEP <ip:port>]|RESHARD <name> [BY MEMORY|LOAD] [RATE <size>] [ATOMIC|KEY-BY-KEY]|ABANDON <ip:port>|FORGET <ip:port>|FORGET <name>|RELEASE <ip:port> [REASON <text>] [CHECK]",
        summary: "Moves a primary of a Redis Cluster, replaces or removes a node, recovers a lost majority or shard, or migrates slots.",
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
        summary: "Switches primaries over to another region or their home region, or takes over from a lost region. CHECK is a dry run.",
        since: "0.3.0",
        changes: cluster,
        run: Plain(region::region),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|release",
        summary: "Declares the silent nodes down, so that the primaries which this node has paused take writes. Needs no leader.",
        since: "0.9.0",
        changes: node,
        run: Plain(this_node::release),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|replica",
        arity: -4,
        usage: "(ADD <group> <host:port> [DISCARD-DATA] [CHECK]|REMOVE <group> <host:port>|FORGET <host:port>)",
        summary: "Adds an instance to a group or removes one, without data loss. FORGET releases the address of a removed instance.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(replica::replica),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|rollout",
        summary: "Returns the progress of the Redis settings rollout, and the instances whose settings differ, as JSON.",
        since: "0.2.0",
        run: Plain(redis_settings::rollout),
        ..CFG_ROW
    },
    Spec {
        name: "cfg|start",
        arity: -4,
        usage: "<group> [LOGIN|ROTATE|REPORT] <document>",
        summary: "For cfgserver run: returns the role in which an instance starts, and replaces a primary that would start with less data. \
                  The options return the group's passwords, start a rotation, and report readiness.",
        since: "0.6.0",
        changes: cluster,
        run: Plain(start::start),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|status",
        usage: "[<group>|FIND <text>|HOST <host>|POOL <pool>|ONLY <state>|ROWS <n>|MAP <picture>|LOAD <of> [<name>]]",
        summary: "Returns the status as JSON: problems, pools, zones, hosts and nodes; or one group; or search results.",
        since: "0.2.0",
        run: Plain(status::status),
        ..EARLY_ROW
    },
    Spec {
        name: "cfg|topology",
        usage: "[<pool>] [SINCE <version> [READS <version>]|SIDES]",
        summary: "Returns the routing topology of a pool if it is newer than the given version. SIDES: the pool of each \
                  region, for joined pools.",
        since: "0.2.0",
        keeps_list_line: true,
        run: Plain(topology::topology),
        ..STATE_ROW
    },
    Spec {
        name: "cfg|undrain",
        usage: "<host> [FORGET]",
        summary: "Ends a drain and moves the host's primaries back. With FORGET they stay where they are.",
        since: "0.2.0",
        changes: cluster,
        run: Plain(changes::undrain),
        ..STATE_ROW
    },
]);
