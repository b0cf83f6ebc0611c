//! What a visit does at an instance that is no member: its settings, and then its orders, on one connection.

use std::net::{IpAddr, Ipv4Addr};

use cfgserver_failover::planner::Order;
use cfgserver_model::{Address, Age, InstanceInfo, Role, RunId};

use super::VisitOrder;

/// For so long at most clients of an instance that joins cannot write, while its last keys are looked for.
const PAUSE_MS: Age = 1_000;

/// Whether a replica serves reads while it has no link to its primary (`replica-serve-stale-data`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleReads {
    /// It does. That is the default of Redis.
    Served,
    /// It does not.
    Refused,
}

impl StaleReads {
    /// The name of the setting.
    pub const SETTING: &'static str = InstanceInfo::STALE_READS;

    /// The value of the setting; the default if it cannot be read.
    pub fn of(value: Option<&str>) -> Self {
        if value == Some("no") {
            Self::Refused
        } else {
            Self::Served
        }
    }
}

/// Nothing listens there: an instance that follows it stays a replica without a link, also after a restart.
fn nowhere(before: StaleReads) -> Address {
    let host = match before {
        StaleReads::Served => InstanceInfo::DETACHED_SERVED,
        StaleReads::Refused => InstanceInfo::DETACHED_SILENT,
    };
    Address {
        ip: IpAddr::V4(host),
        port: 0,
    }
}

impl VisitOrder {
    /// The process that is turned; `None` if it is only looked at.
    pub fn turns(&self) -> Option<&RunId> {
        match self {
            Self::Look => None,
            Self::Copy { run_id, .. } | Self::Detach { run_id } => Some(run_id),
        }
    }

    /// The value that [`StaleReads::SETTING`] gets before the orders; `None` if it stays as it is. One that joins again gets back
    /// what it had; others keep what their operators have set. The order that detaches an instance changes the setting itself.
    pub fn stale_reads(&self, facts: &InstanceInfo) -> Option<&'static str> {
        let served_before = || facts.primary_host.parse() == Ok::<Ipv4Addr, _>(InstanceInfo::DETACHED_SERVED);
        let joins_again = matches!(self, Self::Copy { .. }) && facts.is_detached();
        (joins_again && served_before()).then_some("yes")
    }

    /// The orders, one after the other, for an instance with this INFO, which had `before` when it was asked. Writes are held
    /// back before the last look at its keys, where Redis can do that (6.2).
    pub fn orders(&self, facts: &InstanceInfo, before: StaleReads) -> Vec<Order> {
        let (primary, leaves) = match self {
            Self::Look => return Vec::new(),
            Self::Copy { from, .. } => (*from, false),
            Self::Detach { .. } => (nowhere(before), true),
        };
        let was_primary = facts.role == Role::Primary;
        let pause = Order::Pause { ms: PAUSE_MS };
        let follow = Order::Follow {
            primary,
            host: None,
            disconnect_clients: was_primary || leaves,
        };
        let mut orders = vec![follow];
        if was_primary && facts.failing_over.is_some() {
            orders.insert(0, pause);
        }
        if was_primary {
            // The pause would hold the first writes of its new primary back.
            orders.push(Order::Unpause);
        }
        orders
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, facts};

    use super::*;

    #[test]
    fn writes_are_held_back_only_on_a_master_that_can() {
        let copy = VisitOrder::Copy {
            run_id: RunId::new("new"),
            from: ADDRESSES[0],
        };
        let orders = |facts: &InstanceInfo| {
            let orders = copy.orders(facts, StaleReads::Served);
            orders.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
        };
        let follow = format!("follow {}", ADDRESSES[0]);
        let mut new = facts("new", Role::Primary);
        new.failing_over = Some(false);
        assert_eq!(
            orders(&new),
            format!("pause writes 1000 ms; {follow}, disconnect clients; unpause")
        );
        new.failing_over = None;
        assert_eq!(orders(&new), format!("{follow}, disconnect clients; unpause"));
        assert_eq!(orders(&facts("new", Role::Replica)), follow);
    }

    #[test]
    fn an_instance_that_joins_keeps_its_stale_reads_also_if_it_had_left_a_group() {
        let run_id = RunId::new("new");
        let copy = VisitOrder::Copy {
            run_id: run_id.clone(),
            from: ADDRESSES[0],
        };
        let detach = VisitOrder::Detach { run_id };
        let fresh = facts("new", Role::Primary);
        assert_eq!(copy.stale_reads(&fresh), None);
        for (before, joined) in [(StaleReads::Served, Some("yes")), (StaleReads::Refused, None)] {
            assert_eq!(detach.stale_reads(&fresh), None);
            let orders = detach.orders(&fresh, before);
            let followed = orders.iter().find_map(|order| match order {
                Order::Follow { primary, .. } => Some(*primary),
                _ => None,
            });
            let mut detached = facts("new", Role::Replica);
            (detached.primary, detached.primary_port) = (None, 0);
            detached.primary_host = followed.map(|address| address.ip.to_string()).unwrap_or_default();
            assert!(detached.is_detached());
            assert_eq!(copy.stale_reads(&detached), joined);
            let silenced = followed.is_some_and(InstanceInfo::is_detached_from_reads);
            assert_eq!(silenced, before == StaleReads::Served);
        }
    }
}
