//! Tells the nodes of changed passwords. They mask the ones that they have, so an instance offers its own when they seem to lack it.

use anyhow::{Context, ensure};
use cfgserver_io::secret::Secret;
use tokio::sync::Mutex;
use tracing::{info, warn};

use crate::group::Group;
use crate::instance::Instance;
use crate::nodes::Nodes;
use crate::password::{as_word, user_name};
use crate::{LOG, RunConfig};

#[derive(Default)]
pub(super) struct PasswordRollout {
    stage: Stage,
    /// The last changed password for the nodes that they were asked to accept.
    for_nodes: Option<Secret>,
    was_warned: bool,
}

/// How far the nodes have taken this instance's password.
#[derive(Default, PartialEq, Eq)]
enum Stage {
    #[default]
    NotOffered,
    /// It is their `other-auth-pass`.
    Offered,
    /// It is their `auth-pass`.
    Settled,
}

impl PasswordRollout {
    /// Gives the nodes this instance's password as their second one, once. A wrong password thus locks them out of no other instance.
    pub(super) async fn offer(&mut self, config: &RunConfig, nodes: &Mutex<Nodes<'_>>) -> anyhow::Result<()> {
        let Some(password) = config.password.initial.as_ref().filter(|_| self.stage == Stage::NotOffered) else {
            return Ok(());
        };
        let offering = async {
            let mut nodes = nodes.lock().await;
            let theirs = nodes.auth_user().await?;
            ensure!(
                user_name(&theirs) == user_name(&config.user),
                "they log in as the user {}, whose password this process does not know",
                user_name(&theirs)
            );
            nodes.set(&["other-auth-pass", &as_word(password)]).await
        };
        let offered = offering.await;
        offered.context("the nodes may lack this instance's password, and it cannot become their other-auth-pass")?;
        info!(target: LOG, "the nodes have not seen this process: gave them its password as other-auth-pass");
        self.stage = Stage::Offered;
        Ok(())
    }

    pub(super) async fn advance(&mut self, config: &RunConfig, nodes: &Mutex<Nodes<'_>>, group: &Group) {
        let outcome = async {
            self.settle(config, nodes, group).await?;
            self.grant_on_nodes(config, nodes).await
        };
        let fault = outcome.await.err();
        if let Some(fault) = fault.as_ref().filter(|_| !self.was_warned) {
            warn!(target: LOG, "{fault:#}");
        }
        self.was_warned = fault.is_some();
    }

    /// Makes the offered password the only one once every member accepts it, so that the next change finds `other-auth-pass` free.
    async fn settle(&mut self, config: &RunConfig, nodes: &Mutex<Nodes<'_>>, group: &Group) -> anyhow::Result<()> {
        let is_due = self.stage == Stage::Offered && group.members().all(|member| member.is_up());
        let Some(password) = config.password.initial.as_ref().filter(|_| is_due) else {
            return Ok(());
        };
        for member in group.members() {
            let mut instance = Instance::at(config, member.place()).with_password(Some(password.clone()));
            if instance.info().await.is_err() {
                return Ok(());
            }
        }
        let mut nodes = nodes.lock().await;
        let settled = nodes.set(&["auth-pass", &as_word(password), "other-auth-pass", ""]).await;
        settled.context("cannot make this instance's password the group's auth-pass")?;
        // An empty override would show as drift from the fleet file. Without the permission, that is all that it costs.
        _ = nodes.inherit("other-auth-pass").await;
        self.stage = Stage::Settled;
        Ok(())
    }

    /// Adds a changed password of `--node-password-file` on the nodes while the old one is known: no instance could start otherwise.
    async fn grant_on_nodes(&mut self, config: &RunConfig, nodes: &Mutex<Nodes<'_>>) -> anyhow::Result<()> {
        let Some(password) = config.node_password.changed_since(self.for_nodes.as_ref()) else {
            return Ok(());
        };
        let granted = nodes.lock().await.grant_own_password(&password).await;
        if granted.context("the nodes do not take the changed password of --node-password-file")? {
            info!(target: LOG, "the password file for the nodes has changed: they accept the old and the new password");
        }
        self.for_nodes = Some(password);
        Ok(())
    }
}
