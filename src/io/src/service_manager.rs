//! systemd status notifications (`sd_notify`): one datagram to the socket named by `NOTIFY_SOCKET`.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;

use cfgserver_model::DurationMs;
use tracing::warn;

/// Environment variable with the path of systemd's socket. Unset without systemd, and for services
/// that do not notify.
const VARIABLE: &str = "NOTIFY_SOCKET";

/// Sends status lines such as `READY=1` to the service manager, if one is listening.
pub fn notify(lines: &str) {
    let Some(socket) = std::env::var_os(VARIABLE).filter(|socket| !socket.is_empty()) else {
        return;
    };
    if let Err(reason) = send(&socket, lines) {
        warn!(target: "cfgserver::app", socket = %socket.display(), %reason, "the service manager cannot be reached");
    }
}

/// Returns how often to call [`keep_alive`], if the unit has `WatchdogSec`: three times per timeout.
pub(crate) fn keep_alive_interval_ms() -> Option<DurationMs> {
    let timeout_us: u64 = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    Some(timeout_us / 3_000).filter(|ms| *ms > 0)
}

/// Feeds the service manager's watchdog. Logs no error, because the log may be blocked.
pub(crate) fn keep_alive() {
    if let Some(socket) = std::env::var_os(VARIABLE) {
        _ = send(&socket, "WATCHDOG=1");
    }
}

fn send(socket: &OsStr, lines: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    // A service manager that hangs must not hang the node.
    sender.set_nonblocking(true)?;
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return sender.send_to_addr(lines.as_bytes(), &address).map(drop);
    }
    sender.send_to(lines.as_bytes(), socket).map(drop)
}
