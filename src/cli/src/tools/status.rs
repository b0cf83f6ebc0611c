//! `cfgserver status`: what needs attention, and the pools, zones, hosts and nodes of a cluster.
//!
//! ```text
//! CFG STATUS --run--> FleetStatus --show--> tables
//! ```
//!
//! What does not live here: what needs attention (`cfgserver_api::status`). The node decides that.

mod columns;
mod group;
mod lists;
mod names;
mod redis_cluster;
mod run;
mod show;

use cfgserver_model::NodeId;
use clap::Args;
pub(super) use columns::{Column, Side, table};
pub use group::show_group;
pub(super) use names::is_at;
pub use run::run;
pub use show::show;

pub const HELP: &str = "\
Examples:
  cfgserver status             # what needs attention, pools and zones
  cfgserver status hosts       # every host, those that are down first
  cfgserver status pools       # every pool
  cfgserver status one-copy    # groups that cannot fail over or have no primary, and why
  cfgserver status one-place   # groups whose instances all stand on one host, or in one zone
  cfgserver status proxies     # every proxy, and whether it follows
  cfgserver status unused      # instances that belong to no group any more
  cfgserver status nodes       # also groups, zones and regions
  cfgserver status orders-17   # all about one group, or one Redis Cluster
  cfgserver status 10.1.0.7    # the same of a pool, a host, a zone, a region, an instance or a proxy

A group wins over other things of its name.

Exit codes: 0 all is well, 2 something needs attention, 1 no node answered, 64 invalid command line.";

#[derive(Debug, Args)]
pub struct StatusOptions {
    /// What to show: a view, or the name of a group, pool, host, zone or region [default: what needs attention]
    #[arg(value_name = "VIEW|NAME")]
    pub about: Option<About>,
    /// Show every row and every name
    #[arg(long)]
    pub full: bool,
    /// Print all that the node replies, as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum About {
    /// What needs attention, pools and zones.
    Everything,
    Hosts,
    Pools,
    /// The groups that are not ok, and why.
    OneCopy,
    /// The groups whose instances all stand on one host, or in one zone.
    OnePlace,
    /// How far behind each region is.
    Regions,
    /// Every proxy, and whether it follows.
    Proxies,
    /// Instances that belong to no group any more.
    Unused,
    Groups,
    Nodes,
    Zones,
    /// One group, or what else is called so.
    Group(String),
    Pool(String),
    Region(String),
    Zone(String),
    /// By its IP address.
    Host(String),
    /// By its address.
    Proxy(String),
    Node(NodeId),
}

/// What a word on the command line means. Every other word is a name, first of all that of a group.
impl From<String> for About {
    fn from(word: String) -> Self {
        match word.as_str() {
            "hosts" => Self::Hosts,
            "pools" => Self::Pools,
            "one-copy" => Self::OneCopy,
            "one-place" => Self::OnePlace,
            "proxies" => Self::Proxies,
            "unused" => Self::Unused,
            _ => Self::Group(word),
        }
    }
}
