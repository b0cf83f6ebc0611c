//! Reloads certificates that are rotated at run time, and warns before they expire.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cfgserver_model::{CertificateExpiry, DAY_MS, Timestamp};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::load::TlsConfigs;
use super::{Tls, TlsFiles};
use crate::clock::{self, Clock};
use crate::lock;

/// Interval at which the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// File metadata used to detect changes: device, inode, size and modification time.
pub type FileStamp = (u64, u64, u64, i64, i64);

pub(super) fn stamps(files: &TlsFiles) -> Vec<Option<FileStamp>> {
    let own = files.server.iter().chain(&files.client);
    let own = own.flat_map(|own| [own.certificate.as_path(), own.key.as_path()]);
    own.chain(files.ca.as_deref()).map(file_stamp).collect()
}

pub fn file_stamp(path: &Path) -> Option<FileStamp> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino(), metadata.size(), metadata.mtime(), metadata.mtime_nsec()))
}

impl Tls {
    /// Reloads changed files and warns about expiring certificates, until `stop` is cancelled.
    pub async fn watch_files(self, clock: Clock, stop: CancellationToken) {
        let mut warned: Option<Timestamp> = None;
        loop {
            self.reload();
            let now = clock.wall();
            if warned.is_none_or(|at| now.0.abs_diff(at.0) >= DAY_MS) && self.warn_of_expiry(now) {
                warned = Some(now);
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Reloads the files if any has changed, and returns whether new certificates are in use. A
    /// certificate and its key are replaced one after the other, so the old pair stays in use while
    /// the new files do not match.
    pub(super) fn reload(&self) -> bool {
        let Some(shared) = &self.0 else { return false };
        let now = stamps(&shared.files);
        if std::mem::replace(&mut *lock(&shared.stamps), now.clone()) == now {
            return false;
        }
        match TlsConfigs::read(&shared.files) {
            Ok(loaded) => {
                shared.loaded.store(Some(loaded.into()));
                info!(target: "cfgserver::tls", "certificates reloaded, new connections use them");
                true
            }
            Err(error) => {
                warn!(target: "cfgserver::tls", %error, "cannot load the changed certificates, keeping the old ones");
                false
            }
        }
    }

    /// Returns the names of the options whose certificates have expired.
    pub fn expired(&self) -> Vec<&'static str> {
        let now = Timestamp(clock::wall_ms());
        let expired = self.expiry().all().into_iter().filter(|(_, end)| *end < now);
        expired.map(|(option, _)| option).collect()
    }

    /// Logs which certificates expire soon. Returns whether there are any.
    pub(super) fn warn_of_expiry(&self, now: Timestamp) -> bool {
        let ends = self.expiry().all();
        let near = ends.into_iter().filter(|(_, end)| end.0 < now.0.saturating_add(CertificateExpiry::SOON_MS));
        let mut warned = false;
        for (option, end) in near {
            warned = true;
            match end.0.checked_sub(now.0) {
                Some(left_ms) => {
                    warn!(target: "cfgserver::tls", file = option, days = left_ms / DAY_MS, "certificate expires soon");
                }
                None => warn!(target: "cfgserver::tls", file = option, "certificate has expired"),
            }
        }
        warned
    }
}
