//! `cfgserver group`, `replica`, `node`, `password` and `user`: daily tasks, each a thin client of one command of the nodes.

pub mod group;
pub mod node;
pub mod password;
pub mod replica;
pub mod user;

use anyhow::ensure;
use cfgserver_client::ask::{CALL_TIMEOUT, EXIT_OK, NodeClient};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::replies::Info;
use cfgserver_client::terminal::say;
use cfgserver_model::HostPort;
use cfgserver_model::resp::Reply;
use clap::Args;
use serde_json::Value;

use crate::changes::{CommandRefused, is_confirmed};

#[derive(Debug, Args)]
pub struct ListOptions {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The options of every change.
#[derive(Debug, Args)]
pub struct ChangeOptions {
    /// Only show what would be done
    #[arg(long, alias = "check")]
    pub dry_run: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
struct Confirmation {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

fn refused(why: impl AsRef<str>) -> anyhow::Error {
    CommandRefused(why.as_ref().to_owned()).into()
}

pub(crate) async fn query(nodes: &ClusterClient, words: &[&str]) -> anyhow::Result<Reply> {
    nodes.query(words).await?.map_err(refused)
}

/// Like `query`, for the commands that a node also answers before it has joined its cluster, from an empty state.
async fn query_member(nodes: &ClusterClient, words: &[&str]) -> anyhow::Result<Reply> {
    let ask = async |place: &HostPort| {
        let mut node = NodeClient::connect_to(nodes, place).await?;
        let info = node.query_optional(&["INFO", "raft"], CALL_TIMEOUT).await?;
        let cluster = info.ok().map(|info| anyhow::Ok(Info::parse(&info)?.cluster_id()?));
        let has_joined = cluster.transpose()?.is_none_or(|id| !id.is_empty());
        ensure!(has_joined, "it has not joined a cluster yet: see its log");
        node.query(words, CALL_TIMEOUT).await
    };
    nodes.try_each(ask).await?.map_err(refused)
}

/// One run of a command that changes something.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    options: &'a ChangeOptions,
    operator: &'a Operator,
    nodes: &'a ClusterClient,
}

impl ChangeOptions {
    pub(crate) fn begin<'a>(&'a self, operator: &'a Operator, nodes: &'a ClusterClient) -> Change<'a> {
        Change { options: self, operator, nodes }
    }
}

impl Change<'_> {
    fn is_dry_run(self) -> bool {
        self.options.dry_run
    }

    /// Whether to go on. A dry run needs no confirmation.
    fn confirm(self, confirmation: &Confirmation, command: &str, question: &str) -> anyhow::Result<bool> {
        is_confirmed(confirmation.yes || self.is_dry_run(), command, question)
    }

    /// Sends the request, unless this is a dry run.
    async fn send(self, words: &[&str]) -> anyhow::Result<()> {
        if !self.is_dry_run() {
            self.nodes.send_change(self.operator, words).await?.map_err(refused)?;
        }
        Ok(())
    }

    /// Prints a line for a person. With `--json` it goes to standard error, so that the output stays one document.
    fn tell(self, text: &str) {
        match self.options.json {
            true => self.nodes.print_error(text),
            false => self.nodes.print(&format!("{text}\n")),
        }
    }

    /// Prints the result: `document`, or the verb for what was or would be done, and its object.
    pub(crate) fn report(self, mut document: Value, [done, to_do]: [&str; 2], what: &str) -> u8 {
        if let Some(fields) = document.as_object_mut().filter(|_| self.options.json) {
            fields.insert("dry-run".to_owned(), self.is_dry_run().into());
            say(&format!("{document}\n"));
        } else if self.is_dry_run() {
            self.tell(&format!("Would {to_do} {what}, unless the nodes refuse it."));
        } else {
            self.tell(&format!("{done} {what}."));
        }
        EXIT_OK
    }
}
