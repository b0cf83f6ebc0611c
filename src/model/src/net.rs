//! Addresses, host names and networks.

pub(crate) mod address;
pub(crate) mod certificate_expiry;
pub(crate) mod endpoint;
pub(crate) mod host_name;
pub(crate) mod host_port;
pub(crate) mod http_target;
pub(crate) mod network;
pub(crate) mod outside;
