//! Options and help of `cfgserver backup` and `restore`.

use std::path::{Path, PathBuf};

use cfgserver_io::secret::Secret;
use cfgserver_model::NodeId;
use clap::Args;

use crate::nodes::{NodesArgs, OperatorArgs, invocation_with_nodes, nodes, operator};
use crate::recovery;
use crate::{BoundedInt, EnvVars, Invocation, UsageError};

/// Minimum length of a backup encryption key. A shorter key could be guessed.
const KEY_BYTES_MIN: usize = 16;

pub(super) const HELP: &str = "\
Examples:
  cfgserver backup --node 10.0.0.1:26379 --output cluster.backup
  cfgserver backup --key-file backup.key > cluster.backup    # encrypted
  cfgserver restore cluster.backup --data-dir /var/lib/cfgserver
  cfgserver serve --data-dir /var/lib/cfgserver              # a single-node cluster; add more with cfgserver node add

A backup has no Redis keys. To save those, use cfgserver snapshot.
If a node has survived with its data, cfgserver recover loses less than a restore.

To generate a key: (umask 077 && head -c 32 /dev/urandom | base64 > backup.key)

Exit codes: 0 done, 1 refused or failed, 64 invalid command line.";

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// Write to this file, replacing it only once the backup is complete [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Encrypt the backup with the key in this file
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    nodes: NodesArgs,
}

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// Backup file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data directory of the new node; must be empty or not exist
    #[arg(long, value_name = "FOLDER")]
    data_dir: PathBuf,
    /// ID of the new node
    #[arg(long, value_name = "ID", default_value = "1")]
    node_id: BoundedInt<1, { NodeId::MAX }>,
    /// File containing the key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    operator: OperatorArgs,
}

fn key(file: Option<&Path>) -> Result<Option<Secret>, UsageError> {
    let Some(file) = file else { return Ok(None) };
    let key = Secret::read(file, "key-file")?;
    if key.bytes().len() < KEY_BYTES_MIN {
        let fault = format!("key-file {}: the key is shorter than {KEY_BYTES_MIN} bytes", file.display());
        return Err(UsageError::cannot_start(fault));
    }
    Ok(Some(key))
}

pub(super) fn read_backup(line: BackupArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let key = key(line.key_file.as_deref())?;
    let (nodes, _) = nodes(line.nodes, variables)?;
    Ok(invocation_with_nodes(nodes, move |nodes| recovery::back_up(line.output.as_deref(), key.as_ref(), nodes)))
}

pub(super) fn read_restore(line: RestoreArgs, variables: EnvVars) -> Result<Invocation, UsageError> {
    let key = key(line.key_file.as_deref())?;
    let operator = operator(line.operator, &variables);
    Ok(Invocation::tool(move || {
        recovery::restore(&line.file, key.as_ref(), &line.data_dir, line.node_id.get(), &operator)
    }))
}
