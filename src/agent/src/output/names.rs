//! Maintains the agent's block in the hosts file, which maps the servers' host names to their
//! primaries.
//!
//! twemproxy resolves a server's name for every new connection, so editing the block redirects it
//! to a new primary. The file is edited in place, because in a container it is a bind mount that
//! cannot be replaced. An address change is a single same-length write, so readers never see a
//! partial update.
//!
//! `proxy/named` decides which servers get names, and `former` closes connections that are already
//! open.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::net::IpAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cfgserver_client::pending_file::{Signature, signature};
use cfgserver_io::net;
use futures_util::future::join_all;
use rustix::fs::{FlockOperation, flock};
use tracing::{info, warn};

use crate::config::{HOSTS_FILE, digest};

/// Maximum size of a hosts file. Anything larger is rejected.
const BYTES_MAX: u64 = 8 << 20;
/// Write attempts when other programs modify the file concurrently.
const TRIES: usize = 3;
/// Column width that fits any IPv4 address, so that a line never changes length.
const ADDRESS_WIDTH: usize = 15;
/// Timeout for a test lookup. A slower lookup was not answered from a file or a cache.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// The IP address of each host name.
type HostEntries = BTreeMap<String, IpAddr>;

/// The block of this agent in the hosts file.
pub(super) struct HostsBlock {
    path: PathBuf,
    /// Distinguishes the blocks and names of several agents on one host.
    pub(super) id: String,
    written: Option<HostEntries>,
    signature: Signature,
    /// Whether another program edited the block, so that names may have resolved to wrong
    /// addresses.
    pub(super) was_edited: bool,
}

impl HostsBlock {
    pub(super) fn new(path: &Path, proxy_file: &Path) -> Self {
        let proxy_file = std::path::absolute(proxy_file).unwrap_or_else(|_| proxy_file.to_owned());
        Self {
            path: path.to_owned(),
            id: digest(&proxy_file.to_string_lossy())[..4].to_owned(),
            written: None,
            signature: signature(path),
            was_edited: false,
        }
    }

    /// Whether another program has written the file since the agent did. Most regenerate it without
    /// the block.
    pub(super) fn has_changed(&self) -> bool {
        self.written.is_some() && signature(&self.path) != self.signature
    }

    /// Whether this is the system hosts file, which the agent's own lookups use just like the
    /// proxy's.
    pub(super) fn is_system_hosts_file(&self) -> bool {
        self.path == Path::new(HOSTS_FILE)
    }

    /// Writes the block with these entries, unless it is already up to date. An error says what to
    /// fix.
    pub(super) fn write(&mut self, wanted: &HostEntries) -> Result<(), String> {
        if self.written.as_ref() == Some(wanted) && !self.has_changed() {
            return Ok(());
        }
        // Another program may have replaced or edited the file meanwhile.
        for _ in 0..TRIES {
            self.write_once(wanted)?;
            if self.is_written(wanted) {
                break;
            }
        }
        Ok(())
    }

    /// Whether the file contains the block. If not, the next check notices the change.
    fn is_written(&mut self, wanted: &HostEntries) -> bool {
        let signature = signature(&self.path);
        let text = fs::read(&self.path).unwrap_or_default();
        let is_there = String::from_utf8_lossy(&text).contains(&self.block(wanted));
        if is_there {
            self.signature = signature;
        }
        is_there
    }

    fn write_once(&mut self, wanted: &HostEntries) -> Result<(), String> {
        let path = self.path.display();
        let failed = |error: io::Error| format!("cannot write {path}: {error}");
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&self.path)
            .map_err(failed)?;
        // Another agent may write its own block.
        flock(&file, FlockOperation::LockExclusive).map_err(|error| failed(error.into()))?;
        let old = read_whole(&file).map_err(failed)?;
        let (before, after) = self.around_block(&old);
        if let Some(name) = taken(&[before, after].concat(), wanted) {
            return Err(format!("{path} has another line for {name}: remove it"));
        }
        let mut new = before.to_vec();
        if !new.is_empty() && !new.ends_with(b"\n") {
            new.push(b'\n');
        }
        new.extend(self.block(wanted).into_bytes());
        new.extend(after);
        // A change of other lines, such as the block of another agent, concerns no server.
        let found = &old[before.len()..old.len() - after.len()];
        if self
            .written
            .as_ref()
            .is_some_and(|written| found != self.block(written).as_bytes())
        {
            warn!(target: "cfgserver::agent", file = %path, "another program has changed the names of servers: they are put back");
            self.was_edited |= !found.is_empty();
        }
        replace(&file, &old, &new).map_err(failed)?;
        self.written = Some(wanted.clone());
        Ok(())
    }

    /// Removes the block from the file.
    pub(super) fn remove(&self) -> io::Result<()> {
        let text = fs::read(&self.path).unwrap_or_default();
        if !String::from_utf8_lossy(&text).contains(&self.first_line()) {
            return Ok(());
        }
        let file = OpenOptions::new().read(true).write(true).open(&self.path)?;
        flock(&file, FlockOperation::LockExclusive)?;
        let old = read_whole(&file)?;
        let (before, after) = self.around_block(&old);
        replace(&file, &old, &[before, after].concat())?;
        info!(target: "cfgserver::agent", file = %self.path.display(), "names of servers removed");
        Ok(())
    }

    fn first_line(&self) -> String {
        format!("# cfgserver agent {}: written by it, for its proxy", self.id)
    }

    fn last_line(&self) -> String {
        format!("# end of cfgserver agent {}", self.id)
    }

    fn block(&self, wanted: &HostEntries) -> String {
        let lines = wanted
            .iter()
            .map(|(name, ip)| format!("{:ADDRESS_WIDTH$} {name}\n", ip.to_string()));
        format!(
            "{}\n{}{}\n",
            self.first_line(),
            lines.collect::<String>(),
            self.last_line()
        )
    }

    /// Returns the bytes before and after the block; without a block, all are before it. A block
    /// that lacks its end marker extends over the agent's own entries.
    fn around_block<'bytes>(&self, bytes: &'bytes [u8]) -> (&'bytes [u8], &'bytes [u8]) {
        let own_name = format!(".{}{}", self.id, crate::proxy_file::DOMAIN);
        let (mut at, mut begin, mut end) = (0, None, bytes.len());
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            let text = String::from_utf8_lossy(line);
            let text = text.trim_end();
            if begin.is_none() {
                begin = (text == self.first_line()).then_some(at);
            } else if text == self.last_line() {
                end = at + line.len();
                break;
            } else if !text.ends_with(&own_name) && line.ends_with(b"\n") {
                end = at;
                break;
            }
            at += line.len();
        }
        match begin {
            Some(begin) => (&bytes[..begin], &bytes[end..]),
            None => (bytes, &[]),
        }
    }
}

/// Reads the whole file. An oversized file is an error rather than truncated.
fn read_whole(mut file: &File) -> io::Result<Vec<u8>> {
    if file.metadata()?.len() > BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is larger than 8 MiB"));
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Writes only the bytes that differ. Restores the old content if the write fails, for example on a
/// full disk.
fn replace(file: &File, old: &[u8], new: &[u8]) -> io::Result<()> {
    let same = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let changed = if old.len() == new.len() {
        let behind = old
            .iter()
            .rev()
            .zip(new.iter().rev())
            .take_while(|(old, new)| old == new);
        same..new.len() - behind.count().min(new.len() - same)
    } else {
        same..new.len()
    };
    if let Err(error) = file.write_all_at(&new[changed], same as u64) {
        file.write_all_at(&old[same..], same as u64)?;
        file.set_len(old.len() as u64)?;
        return Err(error);
    }
    if new.len() < old.len() {
        file.set_len(new.len() as u64)?;
    }
    Ok(())
}

/// Returns one of the desired names that a line outside the block already defines.
fn taken(lines: &[u8], wanted: &HostEntries) -> Option<String> {
    let text = String::from_utf8_lossy(lines).to_ascii_lowercase();
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    let known: BTreeSet<&str> = lines.flat_map(|line| line.split_whitespace().skip(1)).collect();
    let mut names = wanted.keys();
    names
        .find(|name| known.contains(name.to_ascii_lowercase().as_str()))
        .cloned()
}

/// Returns an error message if `/etc/nsswitch.conf` consults another source before the hosts file.
pub(super) fn lookup_fault(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let mut lines = text.lines().map(|line| line.split('#').next().unwrap_or_default());
    let sources = lines.find_map(|line| line.trim_start().strip_prefix("hosts:"))?;
    let first = sources.split_whitespace().next().unwrap_or_default();
    (first != "files").then(|| format!("{} has '{first}' before 'files' in its line 'hosts:'", path.display()))
}

/// Returns an error message if a name does not resolve to its address in the hosts file. A cache
/// that does not watch the file keeps serving the old address, even to a restarted proxy.
pub(super) async fn cache_fault(meanings: HostEntries) -> Option<String> {
    let look_up = |(name, ip): (String, IpAddr)| async move {
        let found = net::resolve(name.clone(), LOOKUP_TIMEOUT).await.ok()?;
        let other = found.first().filter(|_| !found.contains(&ip))?;
        Some(format!(
            "a cache still has {other} for {name}: for nscd, set 'check-files hosts yes' or 'enable-cache hosts no'"
        ))
    };
    let faults = join_all(meanings.into_iter().map(look_up)).await;
    faults.into_iter().flatten().next()
}

/// Returns the host name for a server; `None` if the server or pool name is not valid in a host
/// name.
///
/// The name includes the port, so a new port yields a new name. Until it is restarted the proxy
/// keeps connecting to the old port, where the new host may run an instance of another group.
pub(super) fn host_name(pool: &str, server: &str, port: u16, id: &str) -> Option<String> {
    let is_usual = |text: &str| {
        let letters = text
            .bytes()
            .all(|letter| letter.is_ascii_alphanumeric() || b"-_.".contains(&letter));
        letters && !text.is_empty() && !text.starts_with(['-', '.']) && !text.ends_with('.') && !text.contains("..")
    };
    let name = format!("{server}.{pool}.{port}.{id}{}", crate::proxy_file::DOMAIN);
    (is_usual(server) && is_usual(pool) && name.len() <= 253).then_some(name)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn meanings(last: u8) -> HostEntries {
        let name = |server: &str| host_name("sigma", server, 6401, "3fa9").unwrap();
        [
            (name("s1"), IpAddr::from([10, 1, 0, last])),
            (name("s2"), IpAddr::from([10, 1, 0, 2])),
        ]
        .into()
    }

    fn block(path: &Path) -> HostsBlock {
        let mut block = HostsBlock::new(path, Path::new("/etc/nutcracker.yml"));
        block.id = "3fa9".into();
        block
    }

    #[test]
    fn names_have_a_block_and_other_lines_stay() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("hosts");
        for before in [
            "",
            "127.0.0.1 localhost\n",
            "127.0.0.1 localhost",
            "\u{feff}127.0.0.1\tlocalhost\r\n",
        ] {
            fs::write(&path, before).unwrap();
            let mut hosts = block(&path);
            hosts.write(&meanings(7)).unwrap();
            let written = fs::read_to_string(&path).unwrap();
            assert!(
                written.starts_with(before) && written.contains("\n10.1.0.7        s1.sigma.6401.3fa9.cfgserver\n"),
                "{written}"
            );
            hosts.write(&meanings(117)).unwrap();
            let moved = fs::read_to_string(&path).unwrap();
            assert_eq!(
                moved,
                written.replace("10.1.0.7  ", "10.1.0.117"),
                "one write of the same length"
            );
            // Somebody adds a line, and another agent goes on.
            fs::write(&path, format!("{moved}10.0.0.9 mine\n")).unwrap();
            block(&path).write(&meanings(7)).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), format!("{written}10.0.0.9 mine\n"));
            block(&path).remove().unwrap();
            let left = fs::read_to_string(&path).unwrap();
            assert_eq!(
                left.replace('\n', ""),
                format!("{before}10.0.0.9 mine").replace('\n', "")
            );
        }
    }

    #[test]
    fn a_block_that_others_removed_is_put_back() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("hosts");
        fs::write(&path, "127.0.0.1 localhost\n").unwrap();
        let mut hosts = block(&path);
        hosts.write(&meanings(7)).unwrap();
        assert!(!hosts.has_changed());
        fs::write(&path, "127.0.0.1 other\n").unwrap();
        assert!(hosts.has_changed());
        hosts.write(&meanings(7)).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert!(
            text.starts_with("127.0.0.1 other\n# cfgserver agent 3fa9") && text.contains("s2.sigma"),
            "{text}"
        );
        fs::write(&path, format!("{text}10.0.0.9 mine\n")).unwrap();
        hosts.write(&meanings(8)).unwrap();
        hosts.write(&meanings(7)).unwrap();
        assert!(!hosts.was_edited, "no name has led elsewhere");
        // A part of it was cut off.
        fs::write(&path, &text[..text.len() - 40]).unwrap();
        hosts.write(&meanings(7)).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap().matches("s2.sigma").count(), 1);
        assert!(hosts.was_edited);
    }

    #[tokio::test]
    async fn a_name_that_leads_to_another_address_is_a_fault() {
        let fault = |ip: [u8; 4]| cache_fault([("localhost".to_owned(), IpAddr::from(ip))].into());
        assert_eq!(fault([127, 0, 0, 1]).await, None);
        // The lookup has a short limit, and the machine may be busy.
        for _ in 0..50 {
            if let Some(fault) = fault([10, 1, 0, 7]).await {
                return assert!(fault.contains(" for localhost: for nscd"), "{fault}");
            }
        }
        panic!("the address is not compared");
    }

    #[test]
    fn a_name_that_is_taken_and_a_file_that_cannot_be_written_are_faults() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("hosts");
        fs::write(&path, "10.0.0.1 x S1.Sigma.6401.3fa9.cfgserver # mine\n").unwrap();
        let fault = block(&path).write(&meanings(7)).unwrap_err();
        assert!(
            fault.ends_with("has another line for s1.sigma.6401.3fa9.cfgserver: remove it"),
            "{fault}"
        );
        let fault = block(&folder.path().join("none")).write(&meanings(7)).unwrap_err();
        assert!(fault.starts_with("cannot write "), "{fault}");
        assert_eq!(host_name("sigma", "s 1", 6401, "3fa9"), None);
        assert_eq!(host_name("a#b", "s1", 6401, "3fa9"), None);
    }

    #[test]
    fn the_hosts_file_must_be_asked_first() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nsswitch.conf");
        let fault = |text: &str| {
            fs::write(&path, text).unwrap();
            lookup_fault(&path)
        };
        assert_eq!(fault("passwd: files\nhosts:  files dns\n"), None);
        assert_eq!(fault("passwd: files\n"), None);
        assert!(
            fault("hosts: resolve [!UNAVAIL=return] files\n")
                .unwrap()
                .contains("'resolve' before 'files'")
        );
        assert_eq!(lookup_fault(&folder.path().join("none")), None);
    }
}
