//! `cfgserver status`: what a node knows of a fleet, and how that is shown.

mod constructed;
mod declared;
mod metrics;
mod pictures;
