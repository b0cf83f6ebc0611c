//! Proxies, their agent, and splits of pools.

pub(crate) mod agent;
mod agent_output;
mod merging;
mod proxy_listen;
mod ring;
mod sentinel_aware;
mod splitting;
mod topology;
