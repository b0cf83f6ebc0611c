//! `cfgserver backup`, `restore` and `recover`: saving the cluster state to a file, and disaster
//! recovery after nodes are lost.
//!
//! The file format is in `cfgserver_state::backup`. The data directory of a restored node is built
//! in `cfgserver_raft::consensus`.

pub(crate) mod owner;
mod sealed;

use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, block_on};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::pending_file::PendingFile;
use cfgserver_client::terminal::{confirm, say};
use cfgserver_io::clock::Clock;
use cfgserver_io::secret::Secret;
use cfgserver_io::{complain, files, random};
use cfgserver_model::NodeId;
use cfgserver_model::resp::Reply;
use cfgserver_model::text::{count, shell};
use cfgserver_raft::consensus::{self, Survivor};
use cfgserver_raft::storage::RocksStore;
use cfgserver_state::backup::Backup;
use clap::Args;
use owner::{OwnershipGuard, is_owned_by_root};
use rustix::fs::{FileType, Mode, fchmod, fstat};

pub(crate) const RECOVER_HELP: &str = "\
Use this when a cluster has permanently lost its majority. Stop the surviving node and run this command as its user. If several nodes
survive, pick the one with the highest last-applied in the output of cfgserver call CFG NODES.

  cfgserver recover --data-dir /var/lib/cfgserver
  cfgserver serve ...                                        # with the node's previous options
  cfgserver node add 10.0.0.2                                # add new nodes, with new IDs and empty data directories

Changes that only the lost nodes had are gone. Never restart those nodes with their old data. Groups with a quorum above 1 do not fail
over until enough nodes have been added. If no node has survived, use cfgserver restore with a backup.

Exit codes: 0 done, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub(crate) struct RecoverOptions {
    /// Data directory of the surviving node, which must be stopped
    #[arg(long, value_name = "FOLDER")]
    data_dir: PathBuf,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
}

const BACKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a backup file. A node never sends more.
const FILE_BYTES_MAX: u64 = 1 << 30;
const STANDARD_STREAM: &str = "-";

/// Writes a backup to `output` or to stdout, encrypted if a key is given. Returns the exit code.
pub(crate) fn back_up(output: Option<&Path>, key: Option<&Secret>, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let output = output.filter(|path| *path != Path::new(STANDARD_STREAM));
    match output {
        // Renaming would replace a link, or a device such as /dev/null.
        Some(path) if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) => {
            bail!("--output {} is not a regular file", path.display())
        }
        Some(_) => {}
        None => prepare_standard_output()?,
    }
    let file = match block_on(nodes.query_with_timeout(BACKUP_TIMEOUT, &["CFG", "BACKUP"]))? {
        Ok(Reply::Bulk(file)) => file,
        Ok(_) => bail!("unexpected reply from the node"),
        Err(refusal) => bail!(refusal),
    };
    let backup = Backup::read(&file).context("the backup that the node sent")?;
    let file = match key {
        Some(key) => sealed::seal(file.to_vec(), key)?.into(),
        None => file,
    };
    if let Some(path) = output {
        PendingFile::write_private(path, &file)
            .and_then(PendingFile::install)
            .with_context(|| format!("cannot write the backup to {}", path.display()))?;
    } else {
        let mut out = io::stdout().lock();
        out.write_all(&file).and_then(|()| out.flush()).context("cannot write the backup")?;
    }
    complain!("{}", described(&backup));
    Ok(EXIT_OK)
}

fn prepare_standard_output() -> anyhow::Result<()> {
    let out = io::stdout();
    if out.is_terminal() {
        bail!("a backup is binary data: redirect it to a file, or add --output FILE");
    }
    // The shell created the output file, and may have made it world-readable.
    if fstat(&out).is_ok_and(|metadata| FileType::from_raw_mode(metadata.st_mode) == FileType::RegularFile) {
        fchmod(&out, Mode::RUSR | Mode::WUSR).context("cannot restrict the file's permissions")?;
    }
    Ok(())
}

fn described(backup: &Backup) -> String {
    let (state, (date, time)) = (&backup.state, backup.taken.date_and_time());
    format!(
        "Backup of cluster {} from {date} {time} UTC: {}, {}, revision {}.",
        backup.cluster,
        count(state.group_count() as u64, "group"),
        count(state.pool_count() as u64, "pool"),
        state.revision()
    )
}

/// Creates a data directory from the backup at `path` (`-` for stdin). `key` decrypts an encrypted
/// backup. Returns the exit code.
pub(crate) fn restore(path: &Path, key: Option<&Secret>, dir: &Path, id: NodeId, by: &Operator) -> anyhow::Result<u8> {
    let name = path.display();
    let mut file = read_file(path).with_context(|| format!("cannot read {name}"))?;
    if sealed::is_sealed(&file) {
        let Some(key) = key else {
            bail!("{name} is encrypted: specify its key with --key-file");
        };
        let opened = sealed::open(&file, key);
        file = opened.with_context(|| format!("{name} was encrypted with a different key, or is corrupt"))?;
    }
    let backup = Backup::read(&file).with_context(|| format!("{name} cannot be restored"))?;
    let described = described(&backup);
    let quorums: Vec<u32> = backup.state.groups().map(|group| group.config.quorum).collect();
    let header = backup.state.header();
    let protection = if header.is_closed() || header.protected || header.shared.protect_local {
        "The cluster is protected: remote clients are read-only until they authenticate."
    } else {
        "The backup does not record protected mode. To make remote clients read-only, start each node with --protected yes."
    };
    let (incarnation, now) = (random::hex::<16>()?, Clock::start().wall());
    let node = (id, incarnation.clone());
    let owner = OwnershipGuard(dir);
    RocksStore::create(dir, &incarnation, |store| {
        consensus::restore(store, backup, node, (now, Some(by.author().into())))
    })?;
    drop(owner);
    let of_root = match is_owned_by_root(dir) {
        true => format!(
            "The directory is owned by root. If the node runs as another user: chown -R USER {}\n",
            shell::path(dir)
        ),
        false => String::new(),
    };
    say(&format!(
        "{described}\nRestored to {}. Start the node with --data-dir {}; it is node {id} of a single-node cluster, and \
         maintenance is paused.\nIf its configuration has node-id or advertise, they must be {id} and an address of this host.\n{}{protection}\nNever restart a node of the old cluster with its old data.\n{of_root}",
        dir.display(),
        shell::path(dir),
        quorum_warning(&quorums)
    ));
    Ok(EXIT_OK)
}

/// Returns a line about the groups that a single node cannot fail over, or nothing if there are none.
fn quorum_warning(quorums: &[u32]) -> String {
    let too_high = quorums.iter().filter(|quorum| **quorum > 1);
    let Some(highest) = too_high.clone().max() else {
        return String::new();
    };
    format!(
        "No automatic failover for {} with a quorum above 1: add nodes until there are {highest}, or run: cfgserver group set GROUP quorum=1\n",
        count(too_high.count() as u64, "group")
    )
}

/// Reads a backup. Of any other file it returns only the first bytes, which are enough to refuse it.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    const FRONT_BYTES: u64 = 64;
    let mut source: Box<dyn Read> =
        if path == Path::new(STANDARD_STREAM) { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut file = Vec::new();
    source.by_ref().take(FRONT_BYTES).read_to_end(&mut file)?;
    if Backup::may_begin_with(&file) {
        source.take(FILE_BYTES_MAX + 1 - FRONT_BYTES).read_to_end(&mut file)?;
    }
    if file.len() as u64 > FILE_BYTES_MAX {
        return Err(files::too_large(FILE_BYTES_MAX));
    }
    Ok(file)
}

/// Turns a surviving node into a single-node cluster after the majority is permanently lost.
/// Returns the exit code.
pub(crate) fn recover(options: &RecoverOptions) -> anyhow::Result<u8> {
    let dir = &options.data_dir;
    if !RocksStore::exists(dir)? {
        bail!("{} is not a cfgserver data directory", dir.display());
    }
    let _owner = OwnershipGuard(dir);
    let store = RocksStore::open(dir, &random::hex::<16>()?)?;
    let survivor =
        consensus::inspect_survivor(&store).with_context(|| format!("cannot recover from {}", dir.display()))?;
    if survivor.lost.is_empty() {
        say(&format!(
            "Node {} is already a single-node cluster: start it.\n{}",
            survivor.node,
            quorum_warning(&survivor.quorums)
        ));
        return Ok(EXIT_OK);
    }
    say(&warning(&survivor));
    if !options.yes && !confirm("Continue with only this node?")? {
        return Ok(EXIT_FAILED);
    }
    consensus::force_single_node(&store, Clock::start().wall())?;
    say(&format!(
        "Start node {} with its previous options.\nAt first it may only observe, and fail nothing over: Redis can keep the connections of \
         the lost nodes open, and they count as another cluster until they have been idle for a minute. To end that wait: cfgserver \
         maintenance resume\n",
        survivor.node
    ));
    Ok(EXIT_OK)
}

fn warning(survivor: &Survivor) -> String {
    let lost: Vec<String> = survivor.lost.iter().map(|(id, address)| format!("node {id} ({address})")).collect();
    format!(
        "Node {} has {} and will become a single-node cluster.\nLost: {}, and any changes that only those nodes had. Never \
         restart them with their old data: two clusters would promote replicas of the same groups.\nKept: {} that may never \
         have been confirmed.\n{}",
        survivor.node,
        count(survivor.quorums.len() as u64, "group"),
        lost.join(", "),
        count(survivor.unconfirmed, "change"),
        quorum_warning(&survivor.quorums)
    )
}
