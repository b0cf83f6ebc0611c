//! The checkers that judge a run in network namespaces, with tests on literal histories.

pub mod reach;
#[cfg(test)]
mod reach_rules;
pub mod register;
#[cfg(test)]
mod register_rules;
pub mod two_primaries;
#[cfg(test)]
mod two_primaries_rules;
pub mod writes;
#[cfg(test)]
mod writes_rules;
