//! Writes BDRP's client allowlist from the `clients` of the pools that its config tracks.
//!
//! BDRP loads the list with `-w FOLDER/FILE` and applies it to all pools of the process
//! (`nc_whitelist.c`, `nc_proxy.c`):
//!
//! - Each line is an IPv4 address, a space, and `r`, `w` or `rw`. Ranges are not supported. `#`
//!   starts a comment, and a line is split after 99 bytes. Only the first 10,000 addresses are
//!   used.
//! - A file named `bns` must exist next to it; otherwise no list is ever loaded and all clients are
//!   refused. BDRP passes that file's lines to a shell command that queries Baidu's service
//!   directory, so the agent creates an empty one and leaves an existing one alone.
//! - Every two seconds BDRP checks the mtime of both files, in whole seconds, and reloads both on a
//!   change. No restart is needed.
//! - A client's permissions are looked up when it connects, so open connections keep theirs.

use std::fmt::Write;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cfgserver_client::pending_file::{self, PendingFile};
use cfgserver_model::pools::PoolAllowlist;
use cfgserver_model::text::count;
use tracing::{info, warn};

use crate::config::BDRP_SERVICES;
use crate::{ProxyConfig, ProxyKind, RestartMethod, TrackedTopology};

const HEAD: &str = "# Written by cfgserver agent: change clients in the fleet file.\n";

/// The client allowlist of one BDRP process.
#[derive(Debug)]
pub(super) struct BdrpAllowlist {
    proxy: ProxyConfig,
    /// Why the proxy does not admit exactly the clients configured for its pools.
    fault: Option<String>,
}

impl BdrpAllowlist {
    pub(super) fn new(proxy: &ProxyConfig) -> Self {
        Self { proxy: proxy.clone(), fault: None }
    }

    /// Rewrites the allowlist if the pools' clients have changed. On error the old list stays in
    /// place.
    pub(super) fn update(&mut self, pools: Result<Vec<&TrackedTopology>, String>) {
        let fault = match &self.proxy.clients_file {
            None => remarks(&self.proxy, pools).pop(),
            Some(file) => {
                let written = common(pools).and_then(|clients| write(file, clients, &self.proxy.template));
                written.err().map(|fault| stays(file, &fault))
            }
        };
        if let Some(fault) = fault.as_ref().filter(|fault| self.fault.as_ref() != Some(fault)) {
            warn!(target: "cfgserver::agent", fault, "cannot apply the client allowlist from the fleet file to the proxy");
        }
        self.fault = fault;
    }

    /// Returns why the allowlist is out of date. Always `None` if no `clients-file` is configured.
    pub(super) fn fault(&self) -> Option<&String> {
        self.fault.as_ref().filter(|_| self.proxy.clients_file.is_some())
    }
}

fn stays(file: &Path, fault: &str) -> String {
    format!("{} is left unchanged: {fault}", file.display())
}

/// Returns the clients shared by all pools of the process. Fails if a pool tracks no cluster pool,
/// because it would lose its current clients.
fn common(pools: Result<Vec<&TrackedTopology>, String>) -> Result<&PoolAllowlist, String> {
    let pools = pools.map_err(|fault| format!("{fault}, and BDRP has one list for all pools of a process"))?;
    let first = *pools.first().ok_or("the proxy's file has no pool")?;
    if let Some(other) = pools.iter().find(|other| other.clients != first.clients) {
        return Err(format!(
            "pools {} and {} have different clients in the fleet file, but BDRP has one list for all pools of a process",
            first.pool, other.pool
        ));
    }
    if first.clients.is_empty() {
        return Err(format!(
            "pool {} has no clients in the fleet file. To let BDRP accept all clients, start it without -w and remove clients-file",
            first.pool
        ));
    }
    first.clients.check().map_err(|fault| format!("pool {}: {fault}", first.pool))?;
    Ok(&first.clients)
}

fn text(clients: &PoolAllowlist) -> String {
    let mut text = HEAD.to_owned();
    for (address, rights) in clients.addresses() {
        // Writing to a String cannot fail.
        _ = writeln!(text, "{address} {}", rights.word());
    }
    text
}

/// Replaces the allowlist if it differs. New files get the owner and mode of `model`.
fn write(file: &Path, clients: &PoolAllowlist, model: &Path) -> Result<(), String> {
    let services = file.with_file_name(BDRP_SERVICES);
    if !services.exists() {
        let new = PendingFile::write(&services, b"", model);
        let cannot = |error| format!("cannot write {}, which BDRP needs: {error}", services.display());
        new.and_then(PendingFile::install).map_err(cannot)?;
    }
    let text = text(clients);
    if pending_file::read(file).is_ok_and(|present| present == text.as_bytes()) {
        return Ok(());
    }
    let replace = || {
        let new = PendingFile::write(file, text.as_bytes(), model)?;
        set_later_date(new.path(), file)?;
        new.install()
    };
    replace().map_err(|error: io::Error| format!("cannot write the file: {error}"))?;
    info!(target: "cfgserver::agent", file = %file.display(), clients = text.lines().count() - 1, "client allowlist written");
    Ok(())
}

/// Makes the new file's mtime later than the old one's, because BDRP would miss a second change
/// within the same second.
fn set_later_date(new: &Path, old: &Path) -> io::Result<()> {
    let Ok(old) = fs::metadata(old) else { return Ok(()) };
    let new = File::open(new)?;
    if new.metadata()?.mtime() <= old.mtime() {
        new.set_modified(old.modified()? + Duration::from_secs(1))?;
    }
    Ok(())
}

/// Returns the `agent check` findings about the clients of these pools.
pub(super) fn remarks(proxy: &ProxyConfig, pools: Result<Vec<&TrackedTopology>, String>) -> Vec<String> {
    let Some(file) = &proxy.clients_file else {
        let mut known = pools.iter().flatten();
        let Some(pool) = known.find(|pool| !pool.clients.is_empty()) else {
            return Vec::new();
        };
        let why = match proxy.kind {
            ProxyKind::Bdrp => "it requires clients-file in [proxy], and BDRP's -w option with the same path",
            ProxyKind::Nutcracker | ProxyKind::Netease => "only BDRP can refuse clients",
        };
        return vec![format!("the client allowlist of pool {} is not enforced here: {why}", pool.pool)];
    };
    let shown = file.display();
    let mut remarks = vec![match common(pools) {
        Ok(clients) => format!("{shown} will list {}", count(clients.addresses().len() as u64, "client")),
        Err(fault) => stays(file, &fault),
    }];
    let name = file.file_name().map(|name| name.to_string_lossy());
    if let (RestartMethod::Run(words), Some(name)) = (&proxy.process, name)
        && !words.iter().any(|word| word.contains(name.as_ref()))
    {
        remarks.push(format!("run is missing \"-w\", \"{shown}\": without it BDRP accepts all clients"));
    }
    remarks
}
