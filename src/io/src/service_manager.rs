//! Reports the state of the program to systemd: one datagram to the socket that `NOTIFY_SOCKET` names.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;

use tracing::warn;

/// Where systemd listens. Not set without systemd, and for services that report nothing.
const VARIABLE: &str = "NOTIFY_SOCKET";

/// Sends lines such as `READY=1`, if a service manager waits for them.
pub fn report(lines: &str) {
    let Some(socket) = std::env::var_os(VARIABLE).filter(|socket| !socket.is_empty()) else {
        return;
    };
    if let Err(reason) = send(&socket, lines) {
        warn!(target: "cfgserver::app", socket = %socket.display(), %reason, "the service manager cannot be reached");
    }
}

fn send(socket: &OsStr, lines: &str) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    // A service manager that hangs must not hang the node.
    sender.set_nonblocking(true)?;
    sender.send_to(lines.as_bytes(), socket).map(drop)
}
