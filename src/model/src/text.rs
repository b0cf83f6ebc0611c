//! Text that people write and read: decoder of their files, numbers in words, and what a misspelt word was meant to be.

mod file;
mod phrases;
mod spelling;

pub use file::{NotUtf8, decode, has_placeholder, overlooked, read};
pub use phrases::{
    amount, are, count, count_that, data_size, day_and_time, have, lost, part_of, shortened, span, until,
};
pub use spelling::closest;
