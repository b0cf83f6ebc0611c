//! Direct requests to this instance and to other members of its group.

use std::time::Duration;

use anyhow::{Context, bail};
use cfgserver_client::ask::request;
use cfgserver_client::replies::Info;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, HostPort};
use cfgserver_redis::{Link, LinkError, auth_request};
use cfgserver_state::sentinel::errors::ErrorReplyKind;

use crate::RunConfig;

const TIMEOUT: Duration = Duration::from_secs(1);

/// The parts of an instance's `INFO` that decide about roles.
#[derive(Clone, Debug, Default)]
pub(crate) struct InstanceInfo {
    pub(crate) run_id: String,
    pub(crate) is_primary: bool,
    pub(crate) is_loading: bool,
    pub(crate) has_keys: bool,
    /// What a replica replicates from, if that is an IP address.
    pub(crate) source: Option<Address>,
    pub(crate) is_link_up: bool,
    pub(crate) offset: u64,
    /// Whether this process has ever been connected to its primary.
    pub(crate) was_linked: bool,
    pub(crate) priority: Option<u64>,
    /// The announced addresses of the connected replicas.
    pub(crate) replicas: Vec<HostPort>,
}

/// A connection to an instance, which is opened again after a failure.
pub(crate) struct Instance<'a> {
    config: &'a RunConfig,
    place: HostPort,
    link: Option<Link>,
}

impl<'a> Instance<'a> {
    pub(crate) fn at(config: &'a RunConfig, place: HostPort) -> Self {
        Self {
            config,
            place,
            link: None,
        }
    }

    /// The supervised process. It is not reached by its name, which may still lead to its predecessor.
    pub(crate) fn own(config: &'a RunConfig) -> Self {
        let host = match config.redis.get("bind").map(|bind| bind.trim_start_matches('-')) {
            None | Some("*" | "0.0.0.0") => "127.0.0.1",
            Some("::*" | "::") => "::1",
            Some(bind) => bind,
        };
        let (host, port) = (host.to_owned(), config.redis.port());
        Self::at(config, HostPort { host, port })
    }

    /// Sends a request that is safe to repeat. A kept connection may have been closed by a change of role.
    pub(crate) async fn call(&mut self, words: &[&str]) -> anyhow::Result<Reply> {
        if let Some(link) = self.link.take()
            && let Ok(reply) = self.exchange(link, words).await
        {
            return Ok(reply);
        }
        let RunConfig {
            user, password, tls, ..
        } = self.config;
        let mut outcome = Ok(Reply::Null);
        for password in password.candidates() {
            let login = password.and_then(|password| auth_request(user, password.bytes()));
            let link = Link::dial(&self.place, tls.as_ref(), login, TIMEOUT).await?;
            outcome = self.exchange(link, words).await;
            if !outcome.as_ref().is_err_and(is_auth_error) {
                break;
            }
        }
        outcome
    }

    async fn exchange(&mut self, mut link: Link, words: &[&str]) -> anyhow::Result<Reply> {
        match link.call(&[request(words)], TIMEOUT).await?.pop().context("no reply")? {
            Reply::Error(refusal) => bail!(refusal),
            reply => {
                self.link = Some(link);
                Ok(reply)
            }
        }
    }

    pub(crate) async fn info(&mut self) -> anyhow::Result<InstanceInfo> {
        let reply = self.call(&["INFO"]).await?;
        let info = Info::parse(&reply)?;
        let is_link_up = info.get("master_link_status") == Some("up");
        let is_keyspace = |line: &str| line.starts_with("db") && line.contains(":keys=");
        Ok(InstanceInfo {
            run_id: info.get("run_id").unwrap_or_default().to_owned(),
            is_primary: info.get("role") == Some("master"),
            is_loading: info.number("loading") == Some(1),
            has_keys: reply.as_text().is_some_and(|text| text.lines().any(is_keyspace)),
            source: info
                .get("master_host")
                .zip(info.get("master_port"))
                .and_then(|(ip, port)| Address::parse(ip, port).ok()),
            is_link_up,
            offset: info.number("master_repl_offset").unwrap_or(0),
            // Redis reports -1 for a link that was never up.
            was_linked: is_link_up || info.number("master_link_down_since_seconds").is_some(),
            priority: info.number("slave_priority"),
            replicas: (0..)
                .map_while(|index| info.get(&format!("slave{index}")))
                .filter_map(replica_address)
                .collect(),
        })
    }
}

/// Reads a line such as `ip=10.0.0.2,port=6379,state=online`.
fn replica_address(line: &str) -> Option<HostPort> {
    let field = |name| line.split(',').find_map(|field| field.strip_prefix(name));
    let (host, port) = (field("ip=")?.to_owned(), field("port=")?.parse().ok()?);
    Some(HostPort { host, port })
}

pub(crate) fn is_auth_error(fault: &anyhow::Error) -> bool {
    matches!(fault.downcast_ref(), Some(LinkError::Auth(_))) || ErrorReplyKind::of(&fault.to_string()).requires_auth()
}
