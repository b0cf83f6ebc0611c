//! The group as a node reports it.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, anyhow};
use cfgserver_client::ask::parse_document;
use cfgserver_client::replies::Fields;
use cfgserver_io::net;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Address, HostPort, StartReport};
use serde::Deserialize;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) address: Address,
    /// Empty if the member is known only by its address.
    pub(crate) host_name: String,
    /// The run id of the process that the node last saw there.
    pub(crate) run_id: String,
    pub(crate) is_down: bool,
    pub(crate) is_connected: bool,
    pub(crate) last_error: String,
    /// Why a replica could not be promoted; empty if it could.
    pub(crate) unfit: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) primary: Member,
    pub(crate) replicas: Vec<Member>,
    /// Whether a failover has started and has not yet changed the primary.
    pub(crate) is_promoting: bool,
    /// Whether a failover is in any stage, including the repointing of replicas.
    pub(crate) has_failover: bool,
}

/// The parts of `CFG STATUS group` that Sentinel's replies lack.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Status {
    instances: Vec<StatusRow>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct StatusRow {
    address: String,
    #[serde(default)]
    unfit: String,
}

impl Member {
    fn read(entry: &Reply) -> anyhow::Result<Self> {
        let fields = Fields::parse(entry)?;
        let text = |name| fields.get(name).unwrap_or_default().to_owned();
        let has_flag = |flag| text("flags").split(',').any(|found| found == flag);
        Ok(Self {
            address: fields.address().context("an instance has no address")?,
            host_name: text("host-name"),
            run_id: text("runid"),
            is_down: has_flag("s_down"),
            is_connected: !has_flag("disconnected"),
            last_error: text("last-error"),
            unfit: String::new(),
        })
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_connected && !self.is_down
    }

    pub(crate) fn place(&self) -> HostPort {
        HostPort {
            host: self.address.ip.to_string(),
            port: self.address.port,
        }
    }
}

impl Group {
    /// Reads the replies to `SENTINEL MASTER`, `SENTINEL REPLICAS` and `CFG STATUS`.
    pub(crate) fn read(primary: &Reply, replicas: &Reply, status: &Reply) -> anyhow::Result<Self> {
        let status: Status = parse_document(Ok(status.clone()))?.map_err(|refusal| anyhow!(refusal))?;
        let with_status = |entry| {
            let member = Member::read(entry)?;
            let row = status
                .instances
                .iter()
                .find(|row| row.address == member.address.to_string());
            let unfit = row.map_or("it has no status yet", |row| &row.unfit).to_owned();
            anyhow::Ok(Member { unfit, ..member })
        };
        let replicas = cfgserver_client::replies::list(replicas, "the replicas are not a list")?;
        let stage = Fields::parse(primary)?.get("failover-state");
        Ok(Self {
            primary: Member::read(primary)?,
            replicas: replicas.iter().map(with_status).collect::<anyhow::Result<_>>()?,
            is_promoting: stage.is_some_and(|stage| stage != "reconf_slaves"),
            has_failover: stage.is_some(),
        })
    }
}

impl Member {
    pub(crate) fn is(&self, instance: &StartReport) -> bool {
        instance.is_at(self.address, Some(&*self.host_name).filter(|name| !name.is_empty()))
    }
}

/// Describes this instance by its name and the addresses to which that resolves.
pub(crate) async fn identify(name: &HostPort) -> anyhow::Result<StartReport> {
    let ips = resolve(&name.host).await.ok().filter(|ips| !ips.is_empty());
    Ok(StartReport {
        host: name.host.clone(),
        port: name.port,
        ips: ips.with_context(|| format!("this instance's name, {}, does not resolve", name.host))?,
        saved_ms: None,
        waited_ms: 0,
    })
}

/// Returns the addresses of a host: none if DNS says that it does not exist, and an error if DNS fails.
pub(crate) async fn resolve(host: &str) -> std::io::Result<Vec<IpAddr>> {
    match net::resolve(host.to_owned(), RESOLVE_TIMEOUT).await {
        Err(error) if net::is_unknown_host(&error) => Ok(Vec::new()),
        found => found,
    }
}
