//! The verbs of `group`, `replica`, `node`, `password` and `user`.

use cfgserver_ctl::manage::{ListOptions, group, node, password, replica, user};
use clap::Subcommand;

use crate::nodes::{MutationArgs, QueryArgs};
use crate::prepare::PrepareArgs;
use crate::{EnvVars, Invocation, UsageError};

#[derive(Debug, Subcommand)]
pub(super) enum GroupVerb {
    /// Monitor a primary and its replicas, and fail them over
    Add(Box<MutationArgs<group::AddOptions>>),
    /// Stop monitoring a group; its instances keep running
    Remove(Box<MutationArgs<group::RemoveOptions>>),
    /// List the groups
    List(Box<QueryArgs<group::ListOptions>>),
    /// Show a group's settings, and what cfgserver status GROUP shows
    Show(Box<QueryArgs<group::ShowOptions>>),
    /// Change a group's settings
    Set(Box<MutationArgs<group::SetOptions>>),
    /// Disable a group's automatic failover. To pause drains and migrations instead: cfgserver maintenance pause
    Pause(Box<MutationArgs<group::PauseOptions>>),
    /// Enable a group's automatic failover again
    Resume(Box<MutationArgs<group::ResumeOptions>>),
    /// Forget a group's unreachable replicas, like SENTINEL RESET
    Reset(Box<MutationArgs<group::RemoveOptions>>),
}

#[derive(Debug, Subcommand)]
pub(super) enum ReplicaVerb {
    /// Make an empty instance a replica of a group, and wait until it is in sync
    Add(Box<MutationArgs<replica::AddOptions>>),
    /// Detach a replica from its group; it keeps its data, but refuses reads and writes
    Remove(Box<MutationArgs<replica::RemoveOptions>>),
    /// Allow an instance that has left a group to be used in another
    Forget(Box<MutationArgs<replica::ForgetOptions>>),
}

#[derive(Debug, Subcommand)]
pub(super) enum NodeVerb {
    /// List the nodes
    List(Box<QueryArgs<ListOptions>>),
    /// Add a node: prints what to start, and waits for it
    Add(Box<MutationArgs<node::AddOptions>>),
    /// On the host of a new node: create its data directory, so that it waits to be added
    Prepare(PrepareArgs),
    /// Remove a node for good
    Remove(Box<MutationArgs<node::RemoveOptions>>),
    /// Replace a node that has lost its data or its host: prints what to start, and waits for it
    Replace(Box<MutationArgs<node::ReplaceOptions>>),
    /// Record the new address of a node that has kept its data
    Move(Box<MutationArgs<node::MoveOptions>>),
    /// Transfer leadership to another node
    Transfer(Box<MutationArgs<node::TransferOptions>>),
}

#[derive(Debug, Subcommand)]
pub(super) enum PasswordVerb {
    /// Make the instances accept a new password beside the old one
    Set(Box<MutationArgs<password::SetOptions>>),
    /// Make the instances stop accepting the old password
    DropOld(Box<MutationArgs<password::DropOptions>>),
}

#[derive(Debug, Subcommand)]
pub(super) enum UserVerb {
    /// Create a user with a role
    Add(Box<MutationArgs<user::AddOptions>>),
    /// Delete a user, and close its connections
    Remove(Box<MutationArgs<user::RemoveOptions>>),
    /// Replace a user's password. If nobody can log in any more: cfgserver reset-password
    Password(Box<MutationArgs<user::PasswordOptions>>),
    /// Refuse new logins of a user; with default, of all clients that do not log in
    Disable(Box<MutationArgs<user::RemoveOptions>>),
    /// Allow logins of a disabled user again
    Enable(Box<MutationArgs<user::EnableOptions>>),
    /// Make the accounts on the nodes' hosts read-only until they log in, except root
    ProtectLocal(Box<MutationArgs<user::ProtectLocalOptions>>),
    /// List the users and their roles
    List(Box<QueryArgs<ListOptions>>),
}

impl GroupVerb {
    pub(super) fn read(self, variables: EnvVars) -> Result<Invocation, UsageError> {
        match self {
            Self::Add(line) => line.read(variables, group::add),
            Self::Remove(line) => line.read(variables, group::remove),
            Self::List(line) => line.read(variables, group::list),
            Self::Show(line) => line.read(variables, group::show),
            Self::Set(line) => line.read(variables, group::set),
            Self::Pause(line) => line.read(variables, group::pause),
            Self::Resume(line) => line.read(variables, group::resume),
            Self::Reset(line) => line.read(variables, group::reset),
        }
    }
}

impl ReplicaVerb {
    pub(super) fn read(self, variables: EnvVars) -> Result<Invocation, UsageError> {
        match self {
            Self::Add(line) => line.read(variables, replica::add),
            Self::Remove(line) => line.read(variables, replica::remove),
            Self::Forget(line) => line.read(variables, replica::forget),
        }
    }
}

impl NodeVerb {
    pub(super) fn read(self, variables: EnvVars) -> Result<Invocation, UsageError> {
        match self {
            Self::List(line) => line.read(variables, node::list),
            Self::Add(line) => line.read(variables, node::add),
            Self::Prepare(line) => Ok(Invocation::tool(move || line.run())),
            Self::Remove(line) => line.read(variables, node::remove),
            Self::Replace(line) => line.read(variables, node::replace),
            Self::Move(line) => line.read(variables, node::record_move),
            Self::Transfer(line) => line.read(variables, node::transfer),
        }
    }
}

impl PasswordVerb {
    pub(super) fn read(self, variables: EnvVars) -> Result<Invocation, UsageError> {
        match self {
            Self::Set(line) => line.read(variables, password::set),
            Self::DropOld(line) => line.read(variables, password::drop_old),
        }
    }
}

impl UserVerb {
    pub(super) fn read(self, variables: EnvVars) -> Result<Invocation, UsageError> {
        match self {
            Self::Add(line) => line.read(variables, user::add),
            Self::Remove(line) => line.read(variables, user::remove),
            Self::Password(line) => line.read(variables, user::password),
            Self::Disable(line) => line.read(variables, user::disable),
            Self::Enable(line) => line.read(variables, user::enable),
            Self::ProtectLocal(line) => line.read(variables, user::protect_local),
            Self::List(line) => line.read(variables, user::list),
        }
    }
}
