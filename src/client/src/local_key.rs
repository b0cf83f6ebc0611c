//! Proves to a node on this host that the process can read its data directory. That replaces a password.

use std::fs;
use std::path::Path;
use std::time::Duration;

use cfgserver_model::access::{LocalKey, is_local_connection};
use cfgserver_model::resp::Reply;
use cfgserver_redis::{Link, LinkError, request};

/// The server names the folder, so anything else than a small file is not read.
const FILE_BYTES_MAX: u64 = 256;

/// Does nothing if the node is remote, needs no proof, or the key cannot be read. The node then refuses what needs one.
pub(crate) async fn prove(link: &mut Link, limit: Duration) -> Result<(), LinkError> {
    let Some((client, node)) = link.ends().ok().filter(|(client, node)| is_local_connection(*client, *node)) else {
        return Ok(());
    };
    let reply = link.call(&[request(["CFG", "LOCAL"])], limit).await?.pop();
    let dir = reply.as_ref().filter(|reply| matches!(reply, Reply::Bulk(_))).and_then(Reply::as_text);
    if let Some(key) = dir.and_then(|dir| read(&Path::new(dir).join(LocalKey::FILE))) {
        let proof = key.proof(client, node);
        link.call(&[request(["CFG", "LOCAL", proof.as_str()])], limit).await?;
    }
    Ok(())
}

fn read(path: &Path) -> Option<LocalKey> {
    let found = fs::symlink_metadata(path).ok()?;
    if !found.is_file() || found.len() > FILE_BYTES_MAX {
        return None;
    }
    serde_json::from_slice(&fs::read(path).ok()?).ok().map(LocalKey)
}
