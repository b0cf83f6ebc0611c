//! The agent of a proxy, as a real process.

mod bad_nodes;
mod clients;
mod command_line;
mod fake_node;
mod follow;
mod hook_and_bdrp;
mod named_fleet;
mod netease;
mod packaged;
mod pool_options;
mod pools;
mod process;
mod proxy;
mod read_pools;
mod requests;

pub(crate) use fake_node::FakeNode;
pub(crate) use process::{Agent, runs_nutcracker, with_own_statistics};
