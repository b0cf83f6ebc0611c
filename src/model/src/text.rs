//! Helpers for human-facing text: decoding of configuration files, formatting of quantities, and
//! spelling suggestions.

mod file;
mod phrases;
mod spelling;

pub use file::{NotUtf8, decode, has_placeholder, overlooked, read};
pub use phrases::{
    amount, are, count, count_that, data_size, day_and_time, have, lost, part_of, shortened, span, until,
};
pub use spelling::closest;
