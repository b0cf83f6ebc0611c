//! Users and what they may do, in the syntax of Redis 7.
//!
//! ```text
//! ACL SETUSER arguments -> merge -> Rule (no cleartext) -> User::apply -> Users
//! request + User -> User::check -> allowed, or the Denial
//! ```
//!
//! Permissions are an ordered list of rules in text form. They are evaluated against the commands of the node that asks,
//! so that nodes of different versions hold the same state.
//! What does not live here: the table of commands (`cfgserver_api::commands`), and the log entries that change users (`cfgserver_state`).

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
