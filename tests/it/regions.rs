//! Regions, keepers and joined pools.

mod keeper;
mod local_reads;
mod two_regions;
