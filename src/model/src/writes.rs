//! What the commands of a replication stream do to keys.
//!
//! ```text
//! Effect   whether a command is a write, and which keys it changes
//! Write    which parts of them it replaces, adds to or changes
//! ```

mod effect;
mod write;

pub use effect::Effect;
pub use write::{Kind, Part, Reach, Touch, WORDS_MAX, Way, Write, is_float_field};
