//! Redis commands that cfgserver needs on the instances. An instance may refuse one to the user of the nodes (ACL), or
//! to all users because it is disabled or renamed.

use crate::Logins;

/// How an instance treats the nodes and its clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reception {
    /// What it refuses to the nodes.
    pub refused: Vec<Permission>,
    /// Who may log in; `None` if that was not asked, or may not be read.
    pub logins: Option<Logins>,
}

/// A Redis command that cfgserver needs on the instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// The command, with its subcommand.
    pub command: &'static str,
    /// A harmless request that shows whether the command is permitted.
    pub trial: &'static str,
    /// What does not work without the command, if that matters.
    pub loss: Option<&'static str>,
}

impl Permission {
    /// Orders are sent as transactions. Without MULTI no other command can be tried.
    pub const MULTI: Self = Self::new("MULTI", "MULTI", Some("orders are not atomic"));
    /// Without it no instance changes its role.
    pub const SLAVEOF: Self = Self::new("SLAVEOF", "SLAVEOF nobody nowhere", Some("no failover is possible"));
    /// Holds back writes before a planned failover.
    pub const PAUSE: Self = Self::new(
        "CLIENT PAUSE",
        "CLIENT PAUSE 0 WRITE",
        Some("a planned failover may lose acknowledged writes"),
    );
    /// Redis before 6.2 has no FAILOVER, and cfgserver does not need it there.
    pub const FAILOVER: Self = Self::new("FAILOVER", "FAILOVER ABORT", None);

    /// All but MULTI, the most important first.
    pub const TRIED: [Self; 12] = [
        Self::SLAVEOF,
        Self::PAUSE,
        Self::new(
            "CLIENT KILL",
            "CLIENT KILL ID 0",
            Some("clients stay connected to a primary that was replaced"),
        ),
        Self::new(
            "CONFIG REWRITE",
            "CONFIG REWRITE",
            Some("a restarted instance comes back in its former role"),
        ),
        Self::new(
            "CONFIG SET",
            "CONFIG SET timeout 0",
            Some("an instance that leaves its group goes on answering reads"),
        ),
        Self::new(
            "CONFIG GET",
            "CONFIG GET timeout",
            Some("nothing is known of min-replicas-to-write before a drain"),
        ),
        Self::new("CLIENT UNPAUSE", "CLIENT UNPAUSE", None),
        Self::new("CLIENT LIST", "CLIENT LIST", None),
        Self::new("CLIENT SETNAME", "CLIENT SETNAME cfgserver", None),
        Self::FAILOVER,
        Self::new("PUBSUB NUMSUB", "PUBSUB NUMSUB", None),
        Self::new("SCRIPT KILL", "SCRIPT KILL", None),
    ];

    const fn new(command: &'static str, trial: &'static str, loss: Option<&'static str>) -> Self {
        Self { command, trial, loss }
    }
}
