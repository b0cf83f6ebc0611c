//! The table of the kinds of finding. The order of its rows is the order of the problems, and of the notes, in a status.
//!
//! A new kind is a row here, a condition that builds its finding, and an entry in `docs/operations/troubleshooting.md`.

use std::collections::BTreeMap;

use cfgserver_model::text::{count, count_with_verb};
use serde::{Deserialize, Serialize};

use self::Severity::{Degraded, Doubtful, DoubtfulNote, Failing, Note};
use self::Subject::{
    Client, Cluster, Colocated, Group, Host, Instance, Joined, Keeper, Node, Pool, Proxy, RedisCluster, Region,
    Replica, Unhealthy,
};
use self::Wording::{Brief, Label, Verbs};
use super::GroupHealth;

/// What a finding means for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Severity {
    /// Clients get errors, or no reply.
    Failing,
    /// Clients may get errors, and the nodes cannot tell.
    Doubtful,
    /// An operator needs to act, but clients are served.
    Degraded,
    /// A note, although clients may get errors.
    DoubtfulNote,
    /// Intended, or harmless for now.
    Note,
}

/// What a finding is about. The web UI links the names accordingly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    Client,
    Cluster,
    /// Groups that `one-place` lists, so that the finding has no names.
    Colocated,
    Group,
    Host,
    Instance,
    Joined,
    Keeper,
    Node,
    Pool,
    Proxy,
    RedisCluster,
    Region,
    Replica,
    /// Groups that `attention` lists with this health, so that the finding has no names.
    Unhealthy(GroupHealth),
}

impl Subject {
    pub(super) fn noun(self) -> &'static str {
        match self {
            Client => "client",
            Cluster => "cluster",
            Colocated | Group | Unhealthy(_) => "group",
            Host => "host",
            Instance => "instance",
            Joined => "joined",
            Keeper => "keeper",
            Node => "node",
            Pool => "pool",
            Proxy => "proxy",
            RedisCluster => "redis cluster",
            Region => "region",
            Replica => "replica",
        }
    }
}

enum Wording {
    /// The `brief` is the number of subjects and a verb phrase, for one and for several: `2 hosts are down`.
    Verbs(&'static str, &'static str),
    /// The `brief` itself, in which `{what}` stands for the subject and `{count}` for the number of subjects.
    Brief(&'static str),
    /// A note has no `brief`, and this word as its `what`.
    Label(&'static str),
}

/// A step that the web UI proposes: some words and a command, each for one subject and for several.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Remedy {
    words: [&'static str; 2],
    /// The arguments of `cfgserver`, in which `{}` stands for the only subject's name.
    commands: [&'static str; 2],
    /// The commands are whole lines for the subject's host instead.
    is_on_host: bool,
}

const fn step(words: [&'static str; 2], commands: [&'static str; 2]) -> Remedy {
    Remedy { words, commands, is_on_host: false }
}

const fn run(words: &'static str, command: &'static str) -> Remedy {
    step([words; 2], [command; 2])
}

const fn on_host(words: [&'static str; 2], line: &'static str) -> Remedy {
    Remedy { words, commands: [line; 2], is_on_host: true }
}

const WHY: Remedy = step(["Why:"; 2], ["status {}", "status --full"]);
const WHY_UNHEALTHY: Remedy = step(["Why:"; 2], ["status {}", "status one-copy"]);
const WHICH_GROUPS: Remedy = run("Which groups:", "region");
const START: [&str; 2] = ["Start it. Details:", "Start them. Details:"];
const CHECK_AGENT: Remedy = step(["Check its agent. Details:", "Check their agents. Details:"], ["status proxies"; 2]);
const CLOSE_SLOTS: Remedy = step(["Close the slots:", "Details:"], ["redis-cluster close {}", "status --full"]);

#[derive(Serialize)]
struct Row {
    severity: Severity,
    subject: Subject,
    #[serde(skip)]
    wording: Wording,
    remedy: &'static [Remedy],
}

macro_rules! kinds {
    ($($kind:ident = $name:literal, $severity:expr, $subject:expr, $wording:expr $(, $remedy:expr)*;)+) => {
        /// The kind of a finding, ordered worst first.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum Kind {
            $($kind,)+
            /// A kind that only the node of another release knows.
            Unlisted(String),
        }

        impl Kind {
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// Returns the name in JSON, metrics, alerts and the manual.
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$kind => $name,)+
                    Self::Unlisted(name) => name,
                }
            }

            fn row(&self) -> &'static Row {
                match self {
                    $(Self::$kind => const {
                        &Row { severity: $severity, subject: $subject, wording: $wording, remedy: &[$($remedy),*] }
                    },)+
                    Self::Unlisted(_) => &Row { severity: Degraded, subject: Cluster, wording: Brief(""), remedy: &[] },
                }
            }
        }
    };
}

kinds! {
    OnlyWatches = "only-watches", Degraded, Cluster, Brief("the cluster does not manage its instances"),
        run("Stop the other nodes, or take over:", "maintenance resume");

    // What clients notice now.
    PrimaryPaused = "primary-paused", Failing, Group,
        Verbs("has a primary whose writes are paused", "have primaries whose writes are paused"), WHY;
    NoPrimary = "no-primary", Failing, Unhealthy(GroupHealth::NoPrimary), Verbs("has no primary", "have no primary"),
        WHY_UNHEALTHY;
    PrimarySilent = "primary-silent", Doubtful, Group,
        Verbs("has a primary that does not reply", "have primaries that do not reply"), WHY;
    PrimaryLoading = "primary-loading", Failing, Group,
        Verbs("has a primary that is loading", "have primaries that are loading"), WHY;
    RefusesWrites = "refuses-writes", Failing, Group, Verbs("refuses writes", "refuse writes"), WHY;
    RefusesNodes = "refuses-nodes", Doubtful, Instance, Verbs("refuses the nodes", "refuse the nodes"), WHY;
    WritesToReplica = "writes-to-replica", Failing, Instance,
        Verbs("is a replica that receives writes", "are replicas that receive writes"), WHY;
    LoopbackAddress = "loopback-address", Doubtful, Instance,
        Verbs("is known by a loopback address", "are known by loopback addresses"), WHY;
    NoOutsideAddress = "no-outside-address", Degraded, Instance,
        Verbs("has no outside address", "have no outside address"), WHY;

    // What clients will notice soon.
    NearlyFull = "nearly-full", Degraded, Group, Verbs("is near its maxmemory", "are near their maxmemory"), WHY;

    // Machines.
    NodeDown = "node-down", Degraded, Node, Verbs("is down", "are down"),
        on_host(["Start it with:", "Start them with:"], "systemctl start cfgserver"),
        step(["If its data is lost:", "Details:"], ["node replace {}", "node list"]);
    DiskFull = "disk-full", Degraded, Node, Verbs("has a full disk", "have a full disk"),
        run("Free up disk space. Details:", "node list");
    HostDown = "host-down", Degraded, Host, Verbs("is down", "are down"), step(START, ["status {}", "status hosts"]);
    DrainOverdue = "drain-overdue", Degraded, Host, Verbs("is drained for too long", "are drained for too long"),
        step(["When it is back:", "When each is back:"], ["undrain {}", "undrain HOST"]);

    // What endangers the next failover.
    InstanceDown = "instance-down", Degraded, Instance, Verbs("is down", "are down"),
        step(START, ["status {}", "status --full"]);
    PasswordIgnored = "password-ignored", Degraded, Instance,
        Verbs("ignores its requirepass", "ignore their requirepass"), WHY;
    PasswordNotSet = "password-not-set", Degraded, Instance,
        Verbs("has other passwords than its group", "have other passwords than their groups"), WHY;
    RunNotReady = "run-not-ready", Degraded, Instance,
        Verbs("has a cfgserver run that is not ready", "have a cfgserver run that is not ready"), WHY;
    RunSilent = "run-silent", Degraded, Instance,
        Verbs("has a cfgserver run that has lost the nodes", "have a cfgserver run that has lost the nodes"), WHY;
    CannotRejoin = "cannot-rejoin", Degraded, Instance,
        Verbs("lacks the right masterauth", "lack the right masterauth"), WHY;
    ReplicaStuck = "replica-stuck", Degraded, Instance, Verbs("cannot sync", "cannot sync"), WHY;
    UnknownReplica = "unknown-replica", Degraded, Group,
        Verbs("has a replica that is not monitored", "have replicas that are not monitored"), WHY;
    MissingInstance = "missing-instance", Degraded, Group,
        Verbs("has fewer instances than declared", "have fewer instances than declared"), WHY;
    SecondMaster = "second-master", Degraded, Instance, Verbs("is a second master", "are second masters"), WHY;
    Unmanaged = "unmanaged", Degraded, Group,
        Verbs("has nothing that would fail it over", "have nothing that would fail them over"), WHY;
    OneCopy = "one-copy", Degraded, Unhealthy(GroupHealth::OneCopy),
        Verbs("has no healthy replica", "have no healthy replica"), WHY_UNHEALTHY;
    ConfirmingReplicas = "confirming-replicas", Degraded, Group,
        Verbs("has less protection than asked", "have less protection than asked"), WHY;
    PromotedElsewhere = "promoted-elsewhere", Doubtful, Instance, Verbs("is a second primary", "are second primaries"),
        WHY;
    OnlyKeys = "only-keys", Degraded, Instance, Verbs("has keys but an empty primary", "have keys but empty primaries"),
        WHY;
    MissingKeys = "missing-keys", Degraded, Replica, Verbs("has dropped keys", "have dropped keys"), WHY;
    Quarantined = "quarantined", Degraded, Instance, Verbs("is quarantined", "are quarantined"), WHY;
    MissingUsers = "missing-users", Degraded, Group,
        Verbs("has a replica that lacks users or rights", "have replicas that lack users or rights"), WHY;
    WouldRefuseWrites = "would-refuse-writes", Degraded, Instance,
        Verbs("would refuse writes after a failover", "would refuse writes after a failover"), WHY;
    WouldRefuseClients = "would-refuse-clients", Degraded, Instance,
        Verbs("would fail clients after a failover", "would fail clients after a failover"), WHY;
    UnsavedRole = "unsaved-role", Degraded, Instance, Verbs("could not save its role", "could not save their roles"),
        WHY;
    InstanceCertificate = "instance-certificate", Degraded, Instance, EXPIRES, step(
        ["Renew it, and reload it in Redis. Details:", "Renew them, and reload them in Redis. Details:"],
        ["status --full"; 2]);
    QuorumTooHigh = "quorum-too-high", Degraded, Group,
        Verbs("has a quorum that is too high", "have a quorum that is too high"), step(
        ["Start more nodes, or lower its quorum:", "Start more nodes, or lower each quorum:"],
        ["group set {} quorum=N", "group set GROUP quorum=N"]);
    RefusesOrders = "refuses-orders", Degraded, Group, Verbs("refuses SLAVEOF", "refuse SLAVEOF"), WHY;
    UnknownState = "unknown", Doubtful, Unhealthy(GroupHealth::Unknown),
        Verbs("is in an unknown state", "are in an unknown state"), WHY_UNHEALTHY;
    NodeSeesOtherwise = "node-sees-otherwise", Degraded, Node, Verbs("sees otherwise", "see otherwise"),
        run("Which nodes:", "node list");
    ProtectionDiffers = "protection-differs", Degraded, Node, Verbs("is not protected", "are not protected"),
        step(["Start it with --protected yes. Details:", "Start them with --protected yes. Details:"], ["node list"; 2]);

    // Redis Clusters. The status of one has some of these as notes, while they are expected or past.
    ClusterMerged = "cluster-merged", Failing, RedisCluster, Brief("Redis Clusters have merged"), WHY;
    ClusterNoMajority = "cluster-no-majority", Failing, RedisCluster, Brief("no majority"),
        step(["Start the nodes. If they are lost:", START[1]], ["redis-cluster takeover {}", "status --full"]);
    ClusterPrimaryDown = "cluster-primary-down", Failing, RedisCluster, Brief("a primary is down"), WHY;
    ClusterSlotsUncovered = "cluster-slots-uncovered", Failing, RedisCluster, Brief("slots are uncovered"), CLOSE_SLOTS;
    ClusterSlotsDisputed = "cluster-slots-disputed", Doubtful, RedisCluster, Brief("slots are disputed"), CLOSE_SLOTS;
    ClusterNewAddresses = "cluster-new-addresses", Degraded, RedisCluster, Brief("nodes have new addresses"), WHY;
    ClusterRefusesClients = "cluster-refuses-clients", Failing, RedisCluster, Brief("clients are refused"), WHY;
    ClusterRefusesWrites = "cluster-refuses-writes", Failing, RedisCluster, Brief("shards refuse writes"), WHY;
    ClusterKeysLost = "cluster-keys-lost", Degraded, RedisCluster, Brief("shards lost keys"), WHY;
    ClusterNodeUnknown = "cluster-node-unknown", Doubtful, RedisCluster, Brief("nodes cannot be queried"), WHY;
    ClusterNodeDown = "cluster-node-down", Degraded, RedisCluster, Brief("nodes are down"), WHY;
    ClusterOneCopy = "cluster-one-copy", Degraded, RedisCluster, Brief("shards have no healthy replica"), WHY;
    ClusterMissingKeys = "cluster-missing-keys", Degraded, RedisCluster, Brief("replicas are missing keys"), WHY;
    ClusterTooFewReplicas = "cluster-too-few-replicas", Degraded, RedisCluster, Brief("shards have too few replicas"),
        WHY;
    ClusterReplicaStrayed = "cluster-replica-strayed", Degraded, RedisCluster, Brief("replicas point to old addresses"),
        WHY;
    ClusterNodesDisagree = "cluster-nodes-disagree", Doubtful, RedisCluster, Brief("nodes disagree"), WHY;
    ClusterSlotsOpen = "cluster-slots-open", Degraded, RedisCluster, Brief("slots are open"), CLOSE_SLOTS;
    ClusterChangeGivenUp = "cluster-change-given-up", Degraded, RedisCluster, Brief("a change was aborted"),
        step(["Fix the cause, then:", "Fix the causes. Details:"], ["maintenance resume {}", "maintenance"]);
    ClusterFormerNode = "cluster-former-node", Degraded, RedisCluster, Brief("a replaced node is still running"), WHY;
    ClusterMajorityInOnePlace = "cluster-majority-in-one-place", Degraded, RedisCluster,
        Brief("one host or zone has the majority"), run("Rebalance the primaries:", "balance");

    // Regions, recent events and maintenance.
    LostRegion = "lost-region", Degraded, Region, Verbs("is unreachable", "are unreachable"), WHICH_GROUPS;
    RegionNotReady = "region-not-ready", Degraded, Region,
        Verbs("is not ready for a takeover", "are not ready for a takeover"), WHICH_GROUPS;
    RegionBehind = "region-behind", Degraded, Region, Verbs("is lagging", "are lagging"), WHICH_GROUPS;
    LostWrites = "lost-writes", Degraded, Group, Verbs("has lost writes", "have lost writes"),
        step(["Which writes:"; 2], ["lost {}", "lost"]);
    GivenUp = "given-up", Degraded, Group, Verbs("had an aborted primary change", "had aborted primary changes"),
        step(["Why:"; 2], ["history {}", "history"]);
    MaintenanceWaiting = "maintenance-waiting", Degraded, Group, Brief("changes to {count} are waiting"),
        run("To let them run:", "maintenance resume");

    // The nodes and their clients.
    NoLogin = "no-login", Degraded, Client, Verbs("has no login", "have no login"),
        run("The commands that create their users:", "status");
    NoOutsideNodeAddress = "no-outside-node-address", Degraded, Node,
        Verbs("has no outside address", "have no outside address"),
        run("Give each node an outside-address of its own. Details:", "node list");
    StartedAlone = "started-alone", Degraded, Node, Verbs("is a cluster of one", "are clusters of one"),
        on_host(["Before you start over, save its state:"; 2], "cfgserver backup --output cluster.backup");
    LeaderStuck = "leader-stuck", Degraded, Node, Verbs("leads but cannot fail over", "lead but cannot fail over"),
        run("Check its disk and network, or restart it. Details:", "node list");
    NodeNotReady = "node-not-ready", Degraded, Node, Verbs("is not answering lookups", "are not answering lookups"),
        on_host(["The reason is in its log:", "The reasons are in their logs:"], "journalctl -u cfgserver");
    Stalled = "stalled", Degraded, Node, Verbs("stalls", "stall"), step(
        ["Give it more CPU or a faster disk. Details:", "Give them more CPU or faster disks. Details:"],
        ["node list"; 2]);
    ManyClients = "many-clients", Degraded, Node,
        Verbs("is at or near the connection limit", "are at or near the connection limit"),
        on_host(["On that node, this shows the clients:"; 2], "cfgserver call CLIENT LIST");
    SlowSubscribers = "slow-subscribers", Degraded, Node,
        Verbs("has disconnected subscribers", "have disconnected subscribers"),
        on_host(["The node log lists them:"; 2], "journalctl -u cfgserver");
    LoginsDenied = "logins-denied", Degraded, Node,
        Verbs("has had many authentication failures", "have had many authentication failures"),
        on_host(["On that node, this shows the clients:"; 2], "cfgserver call ACL LOG");
    Certificate = "certificate", Degraded, Node, EXPIRES,
        step(["Replace the file. Details:", "Replace the files. Details:"], ["node list"; 2]);
    HttpPortTaken = "http-port-taken", Degraded, Node, Verbs("has no HTTP port", "have no HTTP port"),
        on_host(["To see which program:"; 2], "ss -ltnp");

    // What only the leader knows.
    ProxyFails = "proxy-fails", Failing, Proxy, Verbs("is failing", "are failing"), CHECK_AGENT;
    ProxyUnrouted = "proxy-unrouted", Failing, Proxy, Verbs("is not routing all servers", "are not routing all servers"),
        step(["Run cfgserver agent status on its host. Details:", "Run cfgserver agent status on their hosts. Details:"],
        ["status {}", "status proxies"]);
    ProxyAhead = "proxy-ahead", Degraded, Proxy, Verbs("is ahead of the backup", "are ahead of the backup"),
        run("Apply the current fleet file. Details:", "status proxies");
    ProxyBehind = "proxy-behind", Doubtful, Proxy, Verbs("is outdated", "are outdated"), CHECK_AGENT;
    ProxySilent = "proxy-silent", Doubtful, Proxy, Verbs("is not reporting", "are not reporting"),
        step(["Start its agent. Details:", "Start their agents. Details:"], ["status proxies"; 2]);
    ProxyDeaf = "proxy-deaf", Doubtful, Proxy, Verbs("is not subscribed", "are not subscribed"),
        run("Restart BDRP with the -A and -S of a running node. Details:", "status proxies");
    ProxyRefused = "proxy-refused", Doubtful, Proxy, Verbs("is not allowed to report", "are not allowed to report"),
        step(["Give its agent a user:", "Give their agents a user:"], ["user add NAME --role agent"; 2]);
    ManyRequests = "many-requests", Degraded, Pool, Verbs("receives too many requests", "receive too many requests"),
        step(["Its load:", "Their load:"], ["status {}", "status pools"]);
    RolloutStopped = "rollout-stopped", Degraded, Instance, Brief("a settings rollout stopped"),
        run("Fix the value and apply again. Details:", "maintenance");
    KeeperFails = "keeper-fails", Degraded, Keeper, Brief("{what} is failing"),
        run("INFO keeper on the keeper shows the reason. Details:", "region");
    KeeperDisk = "keeper-disk", Degraded, Keeper, Brief("{what} has a disk error"),
        run("Free up disk space. Details:", "region");
    KeeperSilent = "keeper-silent", Degraded, Keeper, Brief("{what} is unreachable"), step(START, ["region"; 2]);
    JoinedUndecided = "joined-undecided", Degraded, Joined, Brief("{what} needs a decision"),
        run("Inspect both sides, then choose one:", "joined {}");
    JoinedStopped = "joined-stopped", Degraded, Joined, Brief("{what} is stopped"), run("Why:", "joined {}");
    JoinedBehind = "joined-behind", Degraded, Joined, Brief("{what} is lagging"), run("Replication lag:", "joined {}");
    JoinedSyncRepeated = "joined-sync-repeated", Degraded, Joined, Brief("{what} has restarted its sync"),
        run("Restart no keeper and move no primary until the sync has ended. Details:", "joined");
    JoinedUnsettled = "joined-unsettled", Degraded, Joined, Brief("{what} has unsettled keys"),
        run("Which keys:", "joined {}");
    JoinedUnsupported = "joined-unsupported", Degraded, Joined, Brief("{what} gets unsupported writes"),
        run("Which commands:", "joined {}");
    JoinedDiffers = "joined-differs", Degraded, Joined, Brief("{what} had diverged keys"),
        run("Which keys:", "joined {}");
    JoinedClock = "joined-clock", Degraded, Joined, Brief("{what} has clock skew"),
        run("Fix the clock. Conflicts so far:", "joined {}");
    LeaderSilent = "leader-silent", Degraded, Node, Brief("the leader is not responding"),
        run("If that repeats, check its host. Details:", "node list");

    // Notes. A note that is the mild form of a problem has that problem's name and remedy.
    Drained = "drained", Note, Host, Label("drain");
    OneCopyAnnounced = "one-copy-announced", Note, Group, Label("drain");
    InstanceCertificateSoon = "instance-certificate", Note, Instance, EXPIRES;
    FailoverOff = "failover-off", Note, Group, Label("override"),
        step(["Turn it on with:", "Turn it on for each with:"], ["group resume {}", "group resume GROUP"]);
    OldPassword = "old-password", Note, Group, Label("password"), step(
        ["Once the clients have moved:"; 2], ["password drop-old {}", "password drop-old GROUP"]);
    Observed = "observed", Note, Group, Label("override");
    ForeignSentinel = "foreign-sentinel", Note, Group, NOTE;
    Warning = "warning", Note, Group, NOTE;
    SuccessorDiffers = "successor-differs", Note, Instance,
        Verbs("differs from its primary", "differ from their primaries");
    NodeAway = "node-away", Note, Node, Label("drain");
    TwoNodes = "two-nodes", Note, Node, NOTE;
    NodesInOneZone = "nodes-in-one-zone", Note, Node, NOTE;
    Versions = "versions", Note, Node, Label("upgrade");
    Open = "open", Note, Node, Label("access");
    CertificateSoon = "certificate", Note, Node, EXPIRES;
    StalledOnce = "stalled", Note, Node, NOTE;
    OneHost = "one-host", Note, Colocated, NOTE;
    OneZone = "one-zone", Note, Colocated, NOTE;
    AwayFromHome = "away-from-home", Note, Group, NOTE;
    RegionIneligible = "region-ineligible", Note, Group, NOTE;
    MaintenancePaused = "maintenance-waiting", Note, Group, NOTE;
    RedisClusterNotes = "redis-cluster-notes", Note, RedisCluster, NOTE;
    ProxyAway = "proxy-away", Note, Proxy, Label("drain");
    ProxyUntracked = "proxy-untracked", DoubtfulNote, Proxy, NOTE, step(
        ["Run cfgserver agent check on its host. Details:", "Run cfgserver agent check on their hosts. Details:"],
        ["status {}", "status proxies"]);
    ProxyUnsubscribed = "proxy-unsubscribed", Note, Proxy, NOTE,
        run("Start BDRP with the -A and -S of a running node. Details:", "status proxies");
    Rollout = "rollout", Note, Instance, Label("settings");
    SettingsDiffer = "settings-differ", Note, Instance, Label("settings");
    SettingsUnsaved = "settings-unsaved", Note, Instance, Label("settings");
    JoinedFilling = "joined-filling", Note, Joined, NOTE;
    JoinedOutdated = "joined-outdated", Note, Joined, NOTE;
    JoinedUnfit = "joined-unfit", Note, Joined, NOTE;
    KeeperLeftOut = "keeper-left-out", Note, Keeper, NOTE;

    // Notes that only the status of a Redis Cluster has. It lists its notes by the slots, nodes and shards that they are about.
    ClusterSlotsMove = "cluster-slots-move", Note, RedisCluster, NOTE;
    ClusterChangeCancelled = "cluster-change-cancelled", Note, RedisCluster, NOTE;
    ClusterNodeSilent = "cluster-node-silent", Note, RedisCluster, NOTE;
    ClusterNodeDrained = "cluster-node-drained", Note, RedisCluster, NOTE;
    ClusterNodeIdle = "cluster-node-idle", Note, RedisCluster, NOTE;
    ClusterSettingsDiffer = "cluster-settings-differ", Note, RedisCluster, NOTE;
    ClusterSetting = "cluster-setting", Note, RedisCluster, NOTE;
    ClusterSpareUnfit = "cluster-spare-unfit", Note, RedisCluster, NOTE;
    ClusterWorkHeld = "cluster-work-held", Note, RedisCluster, NOTE;
}

const NOTE: Wording = Label("note");
const EXPIRES: Wording = Verbs("has a certificate that expires", "have certificates that expire");

impl Kind {
    /// A kind that was read from JSON cannot tell, because some notes have the name of a problem: there, its list decides.
    pub fn is_note(&self) -> bool {
        matches!(self.row().severity, Note | DoubtfulNote)
    }

    pub fn subject(&self) -> Subject {
        self.row().subject
    }

    /// Returns the `brief` of a finding about `what`, which are `number` subjects.
    pub(super) fn brief(&self, what: &str, number: u64) -> String {
        let noun = self.subject().noun();
        match self.row().wording {
            Verbs(one, several) => count_with_verb(number, noun, [one, several]),
            Brief(brief) => brief.replace("{count}", &count(number, noun)).replace("{what}", what),
            Label(_) => String::new(),
        }
    }

    /// Returns the verb phrase for so many subjects; empty if the kind is worded otherwise.
    pub(super) fn verb(&self, number: usize) -> &'static str {
        match self.row().wording {
            Verbs(one, _) if number == 1 => one,
            Verbs(_, several) => several,
            Brief(_) | Label(_) => "",
        }
    }

    /// Returns the `what` of a note.
    pub(super) fn label(&self) -> &'static str {
        match self.row().wording {
            Label(label) => label,
            Verbs(..) | Brief(_) => "note",
        }
    }

    /// Returns the table as a JavaScript module for the web UI.
    pub(crate) fn script() -> String {
        // Of two rows with one name, the first remains.
        let rows: BTreeMap<&str, &Row> = Self::ALL.iter().rev().map(|kind| (kind.as_str(), kind.row())).collect();
        format!("export const KINDS = {};\n", serde_json::to_string(&rows).unwrap_or_default())
    }
}

impl Default for Kind {
    fn default() -> Self {
        Self::Unlisted(String::new())
    }
}

impl From<String> for Kind {
    fn from(name: String) -> Self {
        Self::ALL.iter().find(|kind| kind.as_str() == name).cloned().unwrap_or(Self::Unlisted(name))
    }
}

impl From<Kind> for String {
    fn from(kind: Kind) -> Self {
        kind.as_str().to_owned()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::status::Finding;

    #[test]
    fn every_problem_has_a_brief_a_remedy_and_a_name_of_its_own() {
        for kind in Kind::ALL.iter().filter(|kind| !kind.is_note()) {
            assert!(!kind.brief("it", 1).is_empty() && !kind.row().remedy.is_empty(), "{kind:?}");
            assert_eq!(&Kind::from(kind.as_str().to_owned()), kind);
        }
    }

    #[test]
    fn a_kind_of_another_release_is_read_and_written_unchanged() {
        let text = r#"{"kind":"new-trouble","what":"group a","text":"is odd","brief":"1 group is odd","count":1}"#;
        let finding: Finding = serde_json::from_str(text).unwrap();
        assert_eq!(finding.kind, Kind::Unlisted("new-trouble".to_owned()));
        assert_eq!(serde_json::to_string(&finding).unwrap(), text);
    }
}
