//! Models of both twemproxy forks, without I/O: bytes in, actions out.

pub mod bdrp;
pub mod double;
pub mod host;
pub mod netease;
pub mod reply;

pub use bdrp::Bdrp;
pub use double::{Action, Double};
pub use netease::Netease;
