//! Classifies the commands of a replication stream by their effect on keys.
//!
//! ```text
//! CommandEffect   whether a command is a write, and which keys it modifies
//! WriteCommand    which parts of those keys it replaces, adds to or modifies
//! ```

mod effect;
mod write;

pub use effect::Effect;
pub use write::{Kind, Part, Reach, Touch, WORDS_MAX, Way, Write, is_float_field};
