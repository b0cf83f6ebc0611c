//! The codes with which a plan is refused.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The first word of the error reply to a refused `apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum RefusalCode {
    Invalid,
    CannotChange,
    CannotJoin,
    CannotSplit,
    Conflict,
    MovesKeys,
    TooLarge,
    UnknownGroup,
    Watched,
    WrongCluster,
    /// A code introduced by a later release.
    Unknown(String),
}

impl RefusalCode {
    const KNOWN: [Self; 10] = [
        Self::Invalid,
        Self::CannotChange,
        Self::CannotJoin,
        Self::CannotSplit,
        Self::Conflict,
        Self::MovesKeys,
        Self::TooLarge,
        Self::UnknownGroup,
        Self::Watched,
        Self::WrongCluster,
    ];

    fn as_str(&self) -> &str {
        match self {
            Self::Invalid => "ERR",
            Self::CannotChange => "CANNOTCHANGE",
            Self::CannotJoin => "CANNOTJOIN",
            Self::CannotSplit => "CANNOTSPLIT",
            Self::Conflict => "CONFLICT",
            Self::MovesKeys => "MOVESKEYS",
            Self::TooLarge => "TOOLARGE",
            Self::UnknownGroup => "UNKNOWNGROUP",
            Self::Watched => "WATCHED",
            Self::WrongCluster => "WRONGCLUSTER",
            Self::Unknown(code) => code,
        }
    }
}

impl From<String> for RefusalCode {
    fn from(code: String) -> Self {
        let known = Self::KNOWN.into_iter().find(|known| known.as_str() == code);
        known.unwrap_or(Self::Unknown(code))
    }
}

impl From<RefusalCode> for String {
    fn from(code: RefusalCode) -> Self {
        code.as_str().to_owned()
    }
}

impl fmt::Display for RefusalCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn known_and_unknown_codes_are_plain_strings_in_json() {
        for code in RefusalCode::KNOWN.into_iter().chain([RefusalCode::Unknown("LATER".to_owned())]) {
            let json = serde_json::to_string(&code).unwrap();
            assert_eq!(json, format!("\"{code}\""));
            assert_eq!(serde_json::from_str::<RefusalCode>(&json).unwrap(), code);
        }
    }
}
