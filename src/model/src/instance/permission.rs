//! The Redis commands that cfgserver needs on the instances. An instance may deny one to
//! cfgserver's user through its ACL, or to all users because the command is disabled or renamed.

use std::collections::BTreeMap;

use crate::{Address, Group, InstanceSetup};

/// The result of checking access to an instance: the commands that it denies to cfgserver, and its
/// setup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceAccess {
    /// The commands that the instance denies to the nodes.
    pub refused: Vec<RequiredCommand>,
    pub setup: InstanceSetup,
    /// Whether the users were queried, and the instance denied that.
    pub denies_user_list: bool,
}

/// A Redis command that cfgserver needs on the instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequiredCommand {
    /// The command, with its subcommand.
    pub command: &'static str,
    /// A harmless request that shows whether the command is permitted.
    pub probe: &'static str,
    /// What stops working without the command, if that matters.
    pub consequence: Option<&'static str>,
}

impl RequiredCommand {
    /// Needed because orders are sent as transactions. Without `MULTI` no other command can be
    /// probed.
    pub const MULTI: Self = Self::new("MULTI", "MULTI", Some("reconfiguration is not atomic"));
    /// Needed to change an instance's role.
    pub const SLAVEOF: Self = Self::new("SLAVEOF", "SLAVEOF nobody nowhere", Some("no failover is possible"));
    /// Needed to pause writes before a switchover.
    pub const PAUSE: Self = Self::new(
        "CLIENT PAUSE",
        "CLIENT PAUSE 0 WRITE",
        Some("a switchover needs FAILOVER instead, and fails without both"),
    );
    /// Redis before 6.2 has no FAILOVER, and cfgserver does not need it there.
    pub const FAILOVER: Self = Self::new("FAILOVER", "FAILOVER ABORT", None);
    pub const CONFIG_REWRITE: Self =
        Self::new("CONFIG REWRITE", "CONFIG REWRITE", Some("a restarted instance comes back in its former role"));
    pub const CONFIG_SET: Self = Self::new(
        "CONFIG SET",
        "CONFIG SET timeout 0",
        Some("an instance that leaves its group goes on answering reads"),
    );
    pub const CONFIG_GET: Self =
        Self::new("CONFIG GET", "CONFIG GET timeout", Some("nothing is known of min-replicas-to-write before a drain"));
    /// What the leader needs on a primary with `confirming-replicas`.
    pub const FOR_MINIMUM: [Self; 2] = [Self::CONFIG_GET, Self::CONFIG_SET];

    /// All required commands except `MULTI`, most important first.
    pub const PROBED: [Self; 12] = [
        Self::SLAVEOF,
        Self::PAUSE,
        Self::new("CLIENT KILL", "CLIENT KILL ID 0", Some("clients stay connected to a primary that was replaced")),
        Self::CONFIG_REWRITE,
        Self::CONFIG_SET,
        Self::CONFIG_GET,
        Self::new("CLIENT UNPAUSE", "CLIENT UNPAUSE", None),
        Self::new("CLIENT LIST", "CLIENT LIST", None),
        Self::new("CLIENT SETNAME", "CLIENT SETNAME cfgserver", None),
        Self::FAILOVER,
        Self::new("PUBSUB NUMSUB", "PUBSUB NUMSUB", None),
        Self::new("SCRIPT KILL", "SCRIPT KILL", None),
    ];

    /// Returns why a switchover would fail, given the commands that each member denies.
    pub fn switchover_blocker(group: &Group, refused: &BTreeMap<Address, Vec<Self>>) -> Option<String> {
        let denies = |address: Address, command: Self| refused.get(&address).is_some_and(|all| all.contains(&command));
        let primary = group.primary;
        if denies(primary, Self::PAUSE) && denies(primary, Self::FAILOVER) {
            return Some(format!(
                "{primary} denies the nodes CLIENT PAUSE and FAILOVER (NOPERM), so it cannot hand over. Grant their user +client|pause \
                 +client|unpause +failover"
            ));
        }
        Self::promotion_blocker(group, refused)
    }

    /// Returns why even a failover would fail, which needs nothing of the primary.
    pub fn promotion_blocker(group: &Group, refused: &BTreeMap<Address, Vec<Self>>) -> Option<String> {
        let first = group.successors().next()?;
        let denies = |address: Address| refused.get(&address).is_some_and(|all| all.contains(&Self::SLAVEOF));
        let all_deny = group.successors().all(denies);
        all_deny
            .then(|| format!("{first} denies the nodes SLAVEOF, so it cannot be promoted. Grant their user +slaveof"))
    }

    const fn new(command: &'static str, trial: &'static str, loss: Option<&'static str>) -> Self {
        Self { command, probe: trial, consequence: loss }
    }
}
