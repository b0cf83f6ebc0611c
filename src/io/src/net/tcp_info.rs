//! What the kernel knows about the acknowledgements on a TCP connection.

use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, libc};

/// The start of Linux's `struct tcp_info`, as 32-bit words. Every kernel has that much, and later ones only append fields.
type Words = [u32; 15];
/// `tcpi_unacked`: the segments that were sent and are not acknowledged.
const UNACKNOWLEDGED: usize = 6;
/// `tcpi_last_ack_recv`: the milliseconds since the last acknowledgement.
const SINCE_ACKNOWLEDGEMENT_MS: usize = 14;

#[derive(Clone, Copy)]
struct TcpInfo;

getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, Words, nix::sys::socket::sockopt::GetStruct<Words>);

/// Returns the time since the peer's last acknowledgement, unless a segment still awaits one. A peer that receives nothing may
/// retransmit its own data, which counts as an acknowledgement too.
pub(super) fn since_acknowledged(socket: &impl AsFd) -> Option<Duration> {
    let info = getsockopt(socket, TcpInfo).ok()?;
    (info[UNACKNOWLEDGED] == 0).then(|| Duration::from_millis(info[SINCE_ACKNOWLEDGEMENT_MS].into()))
}
