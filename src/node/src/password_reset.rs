//! Replaces a lost password on a running cluster.
//!
//! ```text
//! cfgserver reset-password --> CFGSERVER.password-request --> node: removes it, and changes the user
//!                          <-- CFGSERVER.password-reply   <--
//! ```
//!
//! Only root and the owner of the data directory can write there. The request contains only a hash
//! of the password.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use cfgserver_io::clock::Clock;
use cfgserver_io::random;
use cfgserver_model::access::{AclRule, PasswordHash, UserName};
use cfgserver_model::{Author, DurationMs, RequestedBy, Timestamp};
use cfgserver_protocol::{Requester, Write, WriteError};
use cfgserver_state::Command;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::Node;
use crate::directory_file::{put, take};
use crate::first_setup::ADMIN;

const REQUEST: &str = "CFGSERVER.password-request";
const REPLY: &str = "CFGSERVER.password-reply";
const MARKER: &str = "CFGSERVER";
/// Interval at which the node polls for a request file.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which `reset-password` polls for the reply file.
const REPLY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time within which a running node picks up a request.
const PICKUP_TIMEOUT_MS: DurationMs = 5_000;
const REPLY_TIMEOUT_MS: DurationMs = 30_000;
/// Maximum age of a request. An older one was left by a command that has exited, so its password is
/// unknown.
const REQUEST_MS_MAX: DurationMs = 60_000;

#[derive(Debug, Serialize, Deserialize)]
struct PasswordResetRequest {
    /// Random id, echoed in the reply.
    id: String,
    at: Timestamp,
    user: UserName,
    password: PasswordHash,
    #[serde(default)]
    by: RequestedBy,
}

#[derive(Debug, Serialize, Deserialize)]
struct PasswordResetReply {
    id: String,
    fault: Option<String>,
}

/// Why `reset_password` failed.
#[derive(Debug, thiserror::Error)]
pub enum PasswordResetError {
    /// The path is not a cfgserver data directory.
    #[error("{} is not a cfgserver data directory: pass the node's --data-dir", .0.display())]
    NoDataDirectory(PathBuf),
    /// The request file cannot be written.
    #[error("cannot write to {}: {error} (run this as the node's user, or as root)", dir.display())]
    Unwritable { dir: PathBuf, error: io::Error },
    /// No node picked up the request.
    #[error("no node is running with data directory {}: nothing was changed", .0.display())]
    NotRunning(PathBuf),
    /// The node picked up the request but did not reply, so the outcome is unknown.
    #[error("the node did not reply: the password may or may not have been reset, run the command again")]
    NoReply,
    #[error("{0}")]
    Refused(String),
}

/// Makes the node running on this data directory replace a user's password, and waits for the
/// result. A user that does not exist is created with all permissions.
pub fn reset_password(
    dir: &Path,
    user: UserName,
    password: PasswordHash,
    by: Author,
) -> Result<(), PasswordResetError> {
    let unwritable = |error| PasswordResetError::Unwritable { dir: dir.to_owned(), error };
    match fs::metadata(dir.join(MARKER)) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(unwritable(error)),
        Err(_) => return Err(PasswordResetError::NoDataDirectory(dir.to_owned())),
    }
    let clock = Clock::start();
    let request = PasswordResetRequest {
        id: random::hex::<16>().map_err(unwritable)?,
        at: clock.wall(),
        user,
        password,
        by: Some(by.into()),
    };
    put(dir, REQUEST, &request).map_err(unwritable)?;
    let asked_at = clock.now();
    loop {
        std::thread::sleep(REPLY_POLL_INTERVAL);
        if let Ok(Some(reply)) = take::<PasswordResetReply>(dir, REPLY)
            && reply.id == request.id
        {
            return reply.fault.map_or(Ok(()), |fault| Err(PasswordResetError::Refused(fault)));
        }
        let waited_ms = clock.now().since(asked_at);
        // Removing the request succeeds only if no node has picked it up.
        if waited_ms > PICKUP_TIMEOUT_MS && fs::remove_file(dir.join(REQUEST)).is_ok() {
            return Err(PasswordResetError::NotRunning(dir.to_owned()));
        }
        if waited_ms > REPLY_TIMEOUT_MS {
            return Err(PasswordResetError::NoReply);
        }
    }
}

/// Polls the data directory for password reset requests and executes them while the node runs.
pub async fn serve_requests(node: &Node, dir: &Path) -> Infallible {
    let clock = node.clock();
    loop {
        clock.sleep_until_tick(REQUEST_POLL_INTERVAL).await;
        let place = dir.to_owned();
        // Use a blocking thread: a hung disk must not keep the node from stopping.
        let taken = tokio::task::spawn_blocking(move || take::<PasswordResetRequest>(&place, REQUEST)).await;
        let request = match taken {
            Ok(Ok(Some(request))) => request,
            Ok(Err(error)) => {
                warn!(target: "cfgserver::app", %error, "cannot read the password reset request");
                continue;
            }
            Ok(Ok(None)) | Err(_) => continue,
        };
        if clock.wall().0.abs_diff(request.at.0) > REQUEST_MS_MAX {
            warn!(target: "cfgserver::app", user = %request.user, "ignored an expired password reset request");
            continue;
        }
        let fault = replace(node, &request).await.err();
        warn!(target: "cfgserver::app", user = %request.user, fault, "reset-password: password reset requested");
        let (place, reply) = (dir.to_owned(), PasswordResetReply { id: request.id, fault });
        let replied = tokio::task::spawn_blocking(move || put(&place, REPLY, &reply)).await;
        if let Ok(Err(error)) = replied {
            warn!(target: "cfgserver::app", %error, "cannot reply to the password reset request");
        }
    }
}

async fn replace(node: &Node, request: &PasswordResetRequest) -> Result<(), String> {
    let password = format!("#{}", request.password.as_str());
    let mut rules = vec!["on", "resetpass", &password];
    let state = node.board().state();
    let users = state.users();
    if request.user.as_str() == UserName::DEFAULT && users.default_user().is_open() && users.get(ADMIN).is_some() {
        return Err(format!(
            "user default has no password, and giving it one would lock out the applications: nothing was changed. \
             For the administrator's password, pass --user {ADMIN}"
        ));
    }
    if users.get(request.user.as_str()).is_none() {
        rules.extend(["allkeys", "allchannels", "+@all"]);
    }
    let rules: Result<Vec<AclRule>, _> = rules.into_iter().map(|rule| AclRule::new(rule.as_bytes())).collect();
    let command = Command::SetUser { name: request.user.clone(), rules: rules.map_err(|fault| fault.to_string())? };
    let requester = Requester { users: None, by: request.by.clone() };
    match node.handle().write_for(Write::Command(command), requester).await {
        Ok(reply) => reply.rejection().map_or(Ok(()), |rejection| Err(rejection.to_string())),
        Err(WriteError::NoLeader) => {
            Err("the cluster has no leader, because too few nodes are running: nothing was changed".to_owned())
        }
        Err(WriteError::Unknown) => {
            Err("the password may or may not have been reset: run the command again".to_owned())
        }
        Err(error) => Err(error.to_string()),
    }
}
