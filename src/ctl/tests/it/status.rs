//! `cfgserver status`: what a node knows of a fleet, and how that is shown.

mod constructed;
mod metrics;
mod pictures;
