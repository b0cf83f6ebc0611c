//! The writes that joined pools cannot replicate correctly. `--dry-run`, the plan of a join and `status` all use this list.

use crate::replies::successful_calls;

/// A kind of write that joined pools cannot replicate correctly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsupportedWrite {
    /// The command that stands for it in keepers' reports.
    pub name: &'static str,
    pub why: &'static str,
    /// Whether the manual describes a correct way to use it, so that it is no problem by itself.
    pub is_tolerated: bool,
}

impl UnsupportedWrite {
    pub const OTHER_DATABASE: Self = Self::refused("SELECT", "writes to databases other than 0 are not relayed");
    pub const SWAPDB: Self = Self::refused("SWAPDB", "it is not relayed, and a resync undoes it");
    pub const INCREX: Self =
        Self::refused("INCREX", "Redis replicates the result, so the regions' increments do not add up; use INCRBY");
    /// Only on Valkey, and only in a hash with field TTLs.
    pub const HINCRBY: Self = Self::refused(
        "HINCRBY",
        "in a hash with field TTLs Valkey replicates the result, so the regions' increments do not add up",
    );
    pub const INCRBYFLOAT: Self = Self::tolerated("INCRBYFLOAT", LAST_RESULT);
    pub const HINCRBYFLOAT: Self = Self::tolerated("HINCRBYFLOAT", LAST_RESULT);
    pub const FUNCTION: Self = Self::tolerated("FUNCTION", "it is not relayed; load functions in both regions");

    pub const ALL: [Self; 7] = [
        Self::OTHER_DATABASE,
        Self::SWAPDB,
        Self::INCREX,
        Self::HINCRBY,
        Self::INCRBYFLOAT,
        Self::HINCRBYFLOAT,
        Self::FUNCTION,
    ];

    const fn refused(name: &'static str, why: &'static str) -> Self {
        Self { name, why, is_tolerated: false }
    }

    const fn tolerated(name: &'static str, why: &'static str) -> Self {
        Self { name, why, is_tolerated: true }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|write| write.name.eq_ignore_ascii_case(name))
    }

    /// Returns the command's name with the reason. A command that is not on the list is one that a relay's script could not run.
    pub fn describe(name: &str) -> String {
        let why = Self::named(name).map_or("scripts may not run it, so it is not relayed", |write| write.why);
        format!("{name}: {why}")
    }

    /// Returns how often clients have run the command, according to `INFO commandstats`.
    pub fn calls(self, stats: &str) -> u64 {
        successful_calls(stats, &self.name.to_ascii_lowercase())
    }
}

const LAST_RESULT: &str =
    "Redis replicates the result, so concurrent increments of one key in both regions do not add up";
