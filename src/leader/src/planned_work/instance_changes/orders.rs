//! The settings and orders that a visit sends to a non-member instance, in that sequence and on one
//! connection.

use std::net::{IpAddr, Ipv4Addr};

use cfgserver_failover::planner::Order;
use cfgserver_model::{Address, InstanceInfo, Role, RunId};

use super::VisitOrder;

/// Whether a replica serves reads while it has no link to its primary (`replica-serve-stale-data`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaleReads {
    /// Stale reads are served. This is the Redis default.
    Served,
    /// Stale reads are refused.
    Refused,
}

impl StaleReads {
    /// The name of the setting.
    pub const SETTING: &'static str = InstanceInfo::STALE_READS;

    /// Parses the setting's value. Assumes the default if it could not be read.
    pub fn of(value: Option<&str>) -> Self {
        if value == Some("no") {
            Self::Refused
        } else {
            Self::Served
        }
    }
}

/// Returns an address at which nothing listens. Its replicas stay disconnected, even after a
/// restart. The IP address encodes the previous stale-reads setting.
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
    /// Returns the run id of the process to reconfigure; `None` if the visit only reads INFO.
    pub fn target_process(&self) -> Option<&RunId> {
        match self {
            Self::Look => None,
            Self::Copy { run_id, .. } | Self::Detach { run_id } => Some(run_id),
        }
    }

    /// Returns the value to give [`StaleReads::SETTING`] before the orders; `None` to leave it
    /// unchanged. A rejoining instance gets its previous value back, and others keep what their
    /// operators set. The detach order changes the setting itself.
    pub fn stale_reads(&self, facts: &InstanceInfo) -> Option<&'static str> {
        let served_before = || facts.primary_host.parse() == Ok::<Ipv4Addr, _>(InstanceInfo::DETACHED_SERVED);
        let joins_again = matches!(self, Self::Copy { .. }) && facts.is_detached();
        (joins_again && served_before()).then_some("yes")
    }

    /// The order for an instance with this INFO, whose stale-reads setting was `before` when the visit began.
    pub fn to_order(&self, facts: &InstanceInfo, before: StaleReads) -> Option<Order> {
        let (primary, leaves) = match self {
            Self::Look => return None,
            Self::Copy { from, .. } => (*from, false),
            Self::Detach { .. } => (nowhere(before), true),
        };
        Some(Order::ReplicaOf {
            primary,
            host: None,
            disconnect_clients: facts.role == Role::Primary || leaves,
        })
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, healthy_info};

    use super::*;

    #[test]
    fn only_the_clients_of_a_joining_master_are_disconnected() {
        let copy = VisitOrder::Copy {
            run_id: RunId::new("new"),
            from: ADDRESSES[0],
        };
        let order = |role| {
            copy.to_order(&healthy_info("new", role), StaleReads::Served)
                .map(|order| order.to_string())
        };
        let follow = format!("follow {}", ADDRESSES[0]);
        assert_eq!(order(Role::Primary), Some(format!("{follow}, disconnect clients")));
        assert_eq!(order(Role::Replica), Some(follow));
    }

    #[test]
    fn an_instance_that_joins_keeps_its_stale_reads_also_if_it_had_left_a_group() {
        let run_id = RunId::new("new");
        let copy = VisitOrder::Copy {
            run_id: run_id.clone(),
            from: ADDRESSES[0],
        };
        let detach = VisitOrder::Detach { run_id };
        let fresh = healthy_info("new", Role::Primary);
        assert_eq!(copy.stale_reads(&fresh), None);
        for (before, joined) in [(StaleReads::Served, Some("yes")), (StaleReads::Refused, None)] {
            assert_eq!(detach.stale_reads(&fresh), None);
            let followed = detach.to_order(&fresh, before).and_then(|order| match order {
                Order::ReplicaOf { primary, .. } => Some(primary),
                _ => None,
            });
            let mut detached = healthy_info("new", Role::Replica);
            (detached.primary, detached.primary_port) = (None, 0);
            detached.primary_host = followed.map(|address| address.ip.to_string()).unwrap_or_default();
            assert!(detached.is_detached());
            assert_eq!(copy.stale_reads(&detached), joined);
            let silenced = followed.is_some_and(InstanceInfo::is_detached_from_reads);
            assert_eq!(silenced, before == StaleReads::Served);
        }
    }
}
