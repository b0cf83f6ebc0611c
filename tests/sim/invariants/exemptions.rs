//! The four situations in which a rule is not enforced. Each is recognised by what happened in the world, and a sweep counts it. A seed
//! that fits none of them shows a fault of the product. Inside the fault model, only a race counts.

use super::Scene;

/// The leader acts on INFO that may be this old, its way included.
pub(super) const KNOWN_MS: u64 = 3_500;
/// The same while nothing is going on: the manual says that INFO is read every ten seconds.
pub(super) const READ_MS: u64 = 10_000 + KNOWN_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exemption {
    /// The instance changed after the last INFO that the order could rest on.
    Race,
    /// Nothing proves that an unrelated server is not the member. It counts as the member, with another disk.
    Lookalike,
    /// A member seems unrelated by the manual's proofs, was promoted in another region, or has the only keys; and `status` shows it.
    OperatorsCase,
    /// An operator sent `REPLICAOF` during a failover or a split.
    ByHand,
}

impl Exemption {
    /// Counts the exemption if it applies, and returns whether it does.
    pub(super) fn applies(self, scene: &dyn Scene, applies: bool) -> bool {
        let applies = applies && (self == Self::Race || !scene.keeps_model());
        if applies {
            scene.judges(match self {
                Self::Race => "exemption: race",
                Self::Lookalike => "exemption: lookalike",
                Self::OperatorsCase => "exemption: operator's case",
                Self::ByHand => "exemption: by hand",
            });
        }
        applies
    }
}
