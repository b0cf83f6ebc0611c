//! Names the maintenance operation that moves a primary, for the history.

use std::net::IpAddr;

use cfgserver_model::{Address, Group};
use cfgserver_state::{Regions, State};

/// The operation for which a primary moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveCause {
    /// The primary is leaving its group.
    Removal,
    Drain(IpAddr),
    DrainEnd(IpAddr),
    /// A rebalancing, or a move to another region.
    Wish,
    Split,
}

impl MoveCause {
    /// Describes the operation that moves a group's primary to `to`.
    pub fn describe(self, state: &State, group: &Group, to: Address) -> String {
        match self {
            Self::Removal => format!("the removal of {} from the group", group.primary),
            Self::Drain(host) => format!("the drain of {host}{}", drain_request(state, host)),
            Self::DrainEnd(host) => format!("the end of the drain of {host}{}", drain_request(state, host)),
            Self::Wish => {
                let reason = quoted(group.wish.as_ref().map_or("", |wish| &wish.reason));
                let regions =
                    Regions::of(state).map(|regions| [group.primary, to].map(|address| regions.of_ip(address.ip)));
                match regions {
                    Some([left, entered]) if left != entered => format!("the move to region {entered}{reason}"),
                    _ => format!("a rebalancing{reason}"),
                }
            }
            Self::Split => "a split of the group".to_owned(),
        }
    }
}

/// Says who started or ended a drain, and why.
fn drain_request(state: &State, host: IpAddr) -> String {
    let by = state.history().last_drain_by(host).map_or_else(String::new, |by| format!(" by {by}"));
    by + &quoted(state.drain(host).map_or("", |drain| &drain.reason))
}

fn quoted(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(", \"{reason}\"") }
}
