//! Names the maintenance operation that moves a primary, for the history.

use std::net::IpAddr;

use cfgserver_model::{Address, Group};
use cfgserver_state::{Regions, State};

use super::placement::PlacementGoal;

/// Returns the operation for which planned work moves a group's primary to `to`.
pub fn cause_of_move(state: &State, group: &Group, to: Address) -> String {
    let primary = group.primary;
    match PlacementGoal::highest_priority(state, group) {
        Some(PlacementGoal::Leave) => format!("the removal of {primary} from the group"),
        Some(PlacementGoal::Drain) => {
            let host = drained_host(state, group, primary);
            format!("the drain of {host}{}", drain_request(state, host))
        }
        Some(PlacementGoal::Return(back)) if back == to => {
            let host = drained_host(state, group, back);
            format!("the end of the drain of {host}{}", drain_request(state, host))
        }
        Some(PlacementGoal::Spread(wanted)) if wanted == to => {
            let reason = group.wish.as_ref().map_or("", |wish| &wish.reason);
            let regions = Regions::of(state).map(|regions| [primary, to].map(|address| regions.of_ip(address.ip)));
            match regions {
                Some([left, entered]) if left != entered => format!("the move to region {entered}{}", quoted(reason)),
                _ => format!("a rebalancing{}", quoted(reason)),
            }
        }
        // Only a split moves a primary without a placement goal.
        _ => SPLIT_CAUSE.to_owned(),
    }
}

pub const SPLIT_CAUSE: &str = "a split of the group";

/// Returns the address by which the host of a member was drained. A host may have several.
fn drained_host(state: &State, group: &Group, member: Address) -> IpAddr {
    let mut hosts = state.drains().map(|(host, _)| *host);
    hosts.find(|host| group.is_on_host(member, |ip| ip == *host)).unwrap_or(member.ip)
}

/// Says who started or ended a drain, and why.
fn drain_request(state: &State, host: IpAddr) -> String {
    let by = state.history().last_drain_by(host).map_or_else(String::new, |by| format!(" by {by}"));
    by + &quoted(state.drain(host).map_or("", |drain| &drain.reason))
}

fn quoted(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(", \"{reason}\"") }
}
