//! The integration tests: one binary, because RocksDB makes every extra link expensive.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod agent;
mod agent_output;
#[cfg(feature = "rocksdb")]
mod archives;
mod backup;
mod badinput;
mod chain;
mod clients;
mod control;
mod coordinated_real;
mod denied;
mod failover_real;
mod fake_redis;
mod fixtures;
mod fleet_file;
mod formation;
mod fuzzed;
#[cfg(feature = "rocksdb")]
#[path = "../golden/mod.rs"]
#[allow(dead_code, reason = "the library's own tests use the rest")]
mod golden;
mod history;
mod host_names;
mod hosts;
mod http;
mod import;
mod interface;
mod joining;
mod keeper;
mod layers;
mod leaks;
mod linear;
mod local_reads;
mod locked;
mod log_fields;
mod logins;
mod lost_writes;
mod machine;
mod machine_random;
mod maintenance;
mod memory_store;
mod node_dials;
mod one_down;
mod open_files;
mod operations;
mod other_servers;
mod page;
mod probe;
mod protection;
mod proxies;
mod proxy_listen;
mod raft;
mod read_policy;
mod real_sentinel;
mod redis_clusters;
mod redis_link;
mod refusals;
mod regions;
#[cfg(feature = "rocksdb")]
mod released_state;
mod removal;
mod renamed;
mod ring;
mod safety;
mod scenarios;
mod scripts;
mod secrets;
mod server;
mod servers;
#[cfg(feature = "rocksdb")]
mod service_manager;
mod slow_restart;
mod splitting;
mod status;
mod store;
#[cfg(feature = "rocksdb")]
mod store_damage;
#[cfg(feature = "rocksdb")]
mod store_process;
#[cfg(feature = "rocksdb")]
mod store_ruin;
mod tables;
mod tls;
mod topology;
mod transcripts;
mod typed;
mod upgrades;
mod users;
mod watched;
mod world;
