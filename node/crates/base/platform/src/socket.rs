//! Sets TCP options, and opens the source of TCP statistics.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};

use socket2::SockRef;

/// Limits the bytes that wait in the kernel until TCP can send them (`TCP_NOTSENT_LOWAT`). The fallback limits the
/// whole send buffer, which includes the bytes in flight.
pub fn limit_unsent_bytes(socket: &impl AsFd, bytes: u32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        return SockRef::from(socket).set_tcp_notsent_lowat(bytes);
    }
    SockRef::from(socket).set_send_buffer_size(bytes as usize)
}

/// Selects a congestion control by its name. The fallback fails.
pub fn set_congestion_control(socket: &impl AsFd, name: &str) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        return Ok(rustix::net::sockopt::set_tcp_congestion(socket, name)?);
    }
    Err(ErrorKind::Unsupported.into())
}

/// Opens a netlink socket for sock_diag(7). The fallback fails.
pub fn open_diagnostics() -> io::Result<OwnedFd> {
    #[cfg(target_os = "linux")]
    if crate::uses_linux_calls() {
        use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
        let protocol = Some(netlink::SOCK_DIAG);
        return Ok(socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol)?);
    }
    Err(ErrorKind::Unsupported.into())
}
