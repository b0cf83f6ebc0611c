//! Release versions. Nodes exchange them, so that operators can follow the progress of an upgrade.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A released version: major, minor and patch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Release(u16, u16, u16);

impl Release {
    /// The version of this build.
    pub const CURRENT: Self = Self(
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    );
    /// The oldest release whose nodes may share a cluster with this one.
    pub const OLDEST_PEER: Self = Self(0, 8, 0);
}

impl fmt::Display for Release {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(major, minor, patch) = self;
        write!(out, "{major}.{minor}.{patch}")
    }
}

const fn number(text: &str) -> u16 {
    match u16::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("versions in Cargo.toml have three numbers"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operators read there from which versions they can upgrade, and until when they can go back.
    #[test]
    fn the_manual_describes_the_upgrade_to_this_version() {
        let manual = include_str!("../../../docs/operations/membership.md");
        let (_, releases) = manual.split_once("\n## Releases\n").unwrap_or_default();
        let sentence = format!("The current release is {}.", Release::CURRENT);
        assert!(releases.trim_start().starts_with(&sentence), "{releases}");
        assert_eq!(Release::CURRENT.to_string(), env!("CARGO_PKG_VERSION"));
    }
}
