//! ACL users and their permissions, in Redis 7 syntax.
//!
//! ```text
//! ACL SETUSER arguments -> merge_selectors -> AclRule (no cleartext) -> User::apply -> Users
//! request + User -> User::check -> allowed, or a Denial
//! ```
//!
//! Permissions are stored as an ordered list of rules in text form. Each node evaluates them
//! against its own command table, so that nodes of different versions hold the same state.
//!
//! The command table is in `cfgserver_api::commands`, and the log entries that change users are in
//! `cfgserver_state`.

mod denial_log;
mod login;
mod name;
mod password;
mod rule;
mod selector;
mod user;
mod users;

pub use denial_log::{Denial, DenialLog, LoggedDenial, Reason};
pub use login::{Identity, Login, Proof};
pub use name::{InvalidUserName, UserName};
pub use password::PasswordHash;
pub use rule::{AnyVersion, CommandKind, Rule, RuleFault, Unmatched, Vocabulary, merge};
pub use selector::{CommandSpec, KeyAccess, KeyPattern, Patterns, Selector, Subject};
pub use user::{Payload, User};
pub use users::{AclRefusal, Users};
