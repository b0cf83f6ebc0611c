//! `cfgserver status`: shows problems, and the pools, zones, hosts and nodes of a cluster.
//!
//! ```text
//! CFG STATUS --run--> FleetStatus --show--> tables --Screen--> wrapped and coloured text
//! ```
//!
//! Problems are detected by the node, in `cfgserver_api::status`.

mod columns;
mod group;
mod lists;
mod names;
mod redis_cluster;
mod run;
mod screen;
mod show;

use cfgserver_model::NodeId;
use clap::Args;
pub(super) use columns::{Column, ColumnAlign, table};
pub use group::show_group;
pub(super) use names::is_at;
pub use run::run;
pub use screen::Screen;
pub(crate) use screen::say_wrapped;
pub use show::show;

pub const HELP: &str = "\
Examples:
  cfgserver status             # overview: problems, groups, pools and zones
  cfgserver status --watch     # the same, refreshed until Ctrl-C
  cfgserver status hosts       # every host, starting with those that are down
  cfgserver status pools       # every pool
  cfgserver status replicas    # every replica, by replication lag
  cfgserver status one-copy    # groups with no healthy replica or no primary, and why
  cfgserver status one-place   # groups whose instances are all on one host or in one zone
  cfgserver status proxies     # every proxy, and whether it is up to date
  cfgserver status unused      # instances that no longer belong to any group
  cfgserver status zones       # every zone; likewise regions
  cfgserver status orders      # details of a group or Redis Cluster
  cfgserver status 10.0.0.1    # details of a pool, host, zone, region, instance or proxy

If a name is ambiguous, the group takes precedence.
On a terminal, the output is fitted to its width, and health is coloured unless NO_COLOR is set.

Exit codes: 0 healthy, 2 something needs attention, 1 no node responded, 64 invalid command line.";

#[derive(Debug, Default, Args)]
pub struct StatusOptions {
    /// A view, or the name of a group, pool, host, zone or region [default: the overview]
    #[arg(value_name = "VIEW|NAME")]
    pub about: Option<StatusView>,
    /// Show every row and every name
    #[arg(long)]
    pub full: bool,
    /// Print the node's full reply as JSON
    #[arg(long)]
    pub json: bool,
    /// Refresh every 2 seconds until interrupted
    #[arg(short, long)]
    pub watch: bool,
}

/// The view or object that `cfgserver status` shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatusView {
    /// The default view: problems, groups, pools and zones.
    Overview,
    Hosts,
    Pools,
    /// Groups that have no primary or no replica able to take over, with the reasons.
    OneCopy,
    /// Groups whose instances are all on one host or in one zone.
    OnePlace,
    /// The replication lag of each region.
    Regions,
    /// Every proxy, and whether it is up to date.
    Proxies,
    /// Instances that no longer belong to any group.
    Unused,
    /// Every replica, by replication lag.
    Replicas,
    Groups,
    Nodes,
    Zones,
    /// A group or, if no group has this name, any other object that does.
    Group(String),
    Pool(String),
    Region(String),
    Zone(String),
    /// A host, by IP address.
    Host(String),
    /// A proxy, by address.
    Proxy(String),
    Node(NodeId),
}

/// Parses the command-line argument. Anything but these view names is looked up later, first as a
/// group name.
impl From<String> for StatusView {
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
