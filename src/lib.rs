//! cfgserver: a Sentinel-compatible control plane for fleets of Redis replication groups.
//!
//! This library serves the program, its tests and its benchmarks. It is no public API.
//!
//! ```text
//! core/               every decision, as pure code: no clock, socket, disk, task or random number
//!   access/           users, and what they may do
//!   model/            the nouns: group, address, facts of an instance, event
//!   resp/             the RESP codec
//!   settings/         the table of group settings
//!   fleet/            a fleet file, compared with what is there
//!   pools/            what proxies route by: servers, and the document that they get
//!   proxies/          which proxies there are, and what they run
//!   redis_settings/   settings of Redis instances that a fleet may have, and their values
//!   ring/             where a key goes, as the proxies compute it
//!   state/            the replicated state: a log entry in, a new state and events out
//!   detection/        failure detector of one instance, vote table of the leader
//!   probing/          when to probe an instance, and what its answers mean to this node
//!   failover_planner/ what happens next to one group
//!   redis_clusters/   the picture of a Redis Cluster, and what happens next there
//!   planned_work/     planned work: what speaks against it, and its next steps
//!   keepers/          what keepers follow and report, and where they go on in a history
//!   writes/           what the commands of a replication stream do to keys
//!   joined/           the relay between two groups that clients write in two regions
//!   leadership/       what a leader does with the plans of all groups
//!   conversations/    what the leader says to Redis instances, step by step
//!   commands/         what a client's command means
//!   sentinel/         the exact bytes of Sentinel's replies and events
//!   http/             paths for monitoring, and the requests that they stand for; the page for browsers
//!   metrics/          the text that Prometheus reads
//!   scripts/          which script runs when
//!   rollout/          how instances get the settings that are wanted of them
//!   status/           what one node knows of the whole fleet
//!   text/             files as people write them, numbers in words, misspelt words
//!   view/             the node as one request sees it
//! platform/           one door each to sockets, time, tasks, random numbers and the log
//! testing/            fail points, a simulated network and its hosts
//! redis/              connections and orders to Redis instances
//!   replication/      the stream of commands that replicas get
//! cluster/            what makes several nodes one cluster
//!   consensus/        Raft
//!   storage/          the disk
//!   peers/            connections between nodes
//! node/               the services of one running node
//!   board/            what the services share
//!   server/           client connections
//!   probe/            watches Redis instances
//!   leader/           carries out plans while this node leads
//!   events/           publishes events to subscribers
//!   script_runner/    runs scripts
//! tools/              programs beside the node
//!   agent/            keeps the file of a proxy up to date
//!   fleet_file/       the file of a fleet: plan, apply, export
//!   history/          shows who changed what
//!   keeper/           keeps replication histories for other regions
//!   lost/             shows what failovers have lost
//!   proxy_file/       reads and edits the files of proxies
//!   redis_config/     shows where Redis instances differ in a setting
//!   import/           moves groups from Redis Sentinel, and back
//!   fake_fleet/       simulates thousands of Redis instances
//!   split/            writes the servers that give a pool more groups
//!   status/           shows what needs attention
//!   changes/          shows, pauses and begins planned work
//!   backup/           the state as a file, and the way back when nodes are lost
//! cli/                arguments, environment, configuration file
//! ```
//!
//! Imports go up in this picture only: `tests/it/layers.rs` holds that, and the picture. `docs/architecture.md` has more.

pub mod cli;
#[cfg(test)]
#[path = "../tests/golden/file.rs"]
mod golden;
pub mod tools;

pub use cfgserver_node::{cluster, core, node, platform, redis, testing};
