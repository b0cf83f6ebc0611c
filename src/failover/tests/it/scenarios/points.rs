//! Names of the moments at which a scenario can interfere.

use cfgserver_failover::planner::Order;
use cfgserver_state::Command;

pub(super) fn commit_point(command: &Command) -> Option<&'static str> {
    match command {
        Command::OpenFailover { .. } => Some("commit-1"),
        Command::CompletePromotion { .. } => Some("commit-2"),
        Command::EndFailover { .. } => Some("end"),
        Command::UndoFailover { .. } => Some("undo"),
        _ => None,
    }
}

pub(super) fn order_point(order: &Order) -> &'static str {
    match order {
        Order::Promote => "promote",
        Order::ReplicaOf { .. } => "follow",
        Order::Hold => "hold",
        Order::Pause { .. } => "pause",
        Order::Unpause => "unpause",
        Order::CloseClients => "close-clients",
        Order::BlockWrites { .. } => "block-writes",
        Order::StepDown { .. } => "step-down",
        Order::Yield { .. } => "yield",
        Order::TakeBack => "take-back",
        Order::Disconnect => "disconnect",
        Order::Require { .. } => "require",
        Order::SaveFence(_) => "save-fence",
    }
}
