//! `cfgserver run`.

pub(crate) mod supervised;
