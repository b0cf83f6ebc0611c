//! Names of commands in the golden files.

use crate::core::state::Command;

/// A command that is new here belongs into [`commands`](super::values::commands), too.
pub(super) fn command_name(command: &Command) -> &'static str {
    match command {
        Command::Noop => "no-op",
        Command::Raise { .. } => "raise",
        Command::Monitor { .. } => "monitor",
        Command::Remove { .. } => "remove",
        Command::Set { .. } => "set",
        Command::Share { .. } => "share",
        Command::Reset { .. } => "reset",
        Command::Learn { .. } => "learn",
        Command::Outage { .. } => "outage",
        Command::OutageOver { .. } => "outage over",
        Command::OpenFailover { .. } => "open failover",
        Command::CompletePromotion { .. } => "complete promotion",
        Command::OpenSplit { .. } => "open split",
        Command::CompleteSplit { .. } => "complete split",
        Command::AbortFailover { .. } => "abort failover",
        Command::UndoFailover { .. } => "undo failover",
        Command::Reconfigured { .. } => "reconfigured",
        Command::EndFailover { .. } => "end failover",
        Command::Adopt { .. } => "adopt",
        Command::Repaired { .. } => "repaired",
        Command::Bridge { .. } => "bridge",
        Command::Keep { .. } => "keep",
        Command::LoseWrites { .. } => "lose writes",
        Command::Nodes { .. } => "nodes",
        Command::Found { .. } => "found",
        Command::Configure { .. } => "configure",
        Command::Name { .. } => "name",
        Command::Prove { .. } => "prove",
        Command::Stand { .. } => "stand",
        Command::CountOnce { .. } => "count once",
        Command::Readdress { .. } => "readdress",
        Command::SetUser { .. } => "set user",
        Command::DeleteUsers { .. } => "delete users",
        Command::ApplyFleet { .. } => "apply fleet",
        Command::SetReadable { .. } => "set readable",
        Command::OverrideReads { .. } => "override reads",
        Command::Planned { .. } => "planned work",
        Command::RedisCluster { .. } => "redis cluster",
        Command::Joined(_) => "joined",
        Command::RollOut(_) => "roll out",
    }
}
