//! Requests about the passwords and users of the instances: `CFG PASSWORD`, and what `cfgserver run` asks with `CFG START`.

use cfgserver_model::{Address, Credentials, GroupName, Password, Setting, StartReport};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct PasswordRequest {
    /// Groups, pools and Redis Clusters; empty means all.
    pub names: Vec<String>,
    pub action: PasswordAction,
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum PasswordAction {
    /// Makes a password valid beside the present one.
    Set(NewPassword),
    /// Leaves only the newest password valid.
    DropOld {
        /// Empty for the only user that has an old password.
        users: Vec<String>,
        /// Goes on although clients may still use the old password.
        force: bool,
        /// Closes the users' connections afterwards.
        reconnect: bool,
    },
    /// Tests whether the nodes could still log in with these settings.
    CheckLogin(Vec<Setting>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct NewPassword {
    /// Empty for the default user.
    pub user: String,
    /// Empty to change only the rules of a managed user.
    pub password: Password,
    /// ACL rules that declare the user; `None` keeps its rights.
    pub rules: Option<String>,
    pub origin: PasswordOrigin,
}

/// Where a new password comes from. A file may be outdated, so only an operator can bring a dropped password back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PasswordOrigin {
    Operator,
    /// A script that sends the password whether or not it has changed.
    Script,
    FleetFile,
    /// The password file of `cfgserver run`, which has to know a valid password.
    Run {
        proofs: Vec<Password>,
    },
}

/// The reply to a [`PasswordRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct PasswordReport {
    /// Blockers. If there are any, nothing has changed.
    pub refused: Vec<String>,
    /// The groups and Redis Clusters that the request has changed, or would.
    pub changed: Vec<GroupName>,
    /// Those that still accept an old password.
    pub rotating: Vec<GroupName>,
    /// Reachable instances that do not have the change yet, each with the reason.
    pub pending: Vec<(Address, String)>,
    /// Instances that get the change when they are back.
    pub unreachable: Vec<Address>,
    /// Instances that would start with their old passwords again.
    pub unsaved: Vec<Address>,
}

/// The passwords that a `cfgserver run` knows for its Redis user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunLogin {
    /// Empty for the default user.
    pub user: String,
    pub proofs: Vec<Password>,
}

/// The reply to a [`RunLogin`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunCredentials {
    /// The nodes do not manage that user's password, and tell the sender of no other users.
    Unmanaged,
    /// None of the passwords proves that the sender belongs to the group.
    Unproven,
    /// The managed users. Only the valid passwords of the sender's own user are more than hashes.
    Managed(Credentials),
}

/// The periodic report of a `cfgserver run`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunReport {
    pub instance: StartReport,
    /// Why it is not ready, unless the nodes see that themselves.
    pub fault: Option<String>,
    /// Whether it still waits to start Redis.
    #[serde(default)]
    pub is_starting: bool,
}
