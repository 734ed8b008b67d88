//! The system calls of the broker that only Linux has. `portable.rs` has the same items.

use std::{
    fs::File,
    io,
    os::{linux::net::SocketAddrExt as _, unix::net::SocketAddr},
    time::Duration,
};

use rustix::{io::Errno, net::SendFlags, process::Rlimit};
use socket2::SockRef;
use tokio::net::TcpStream;

/// Whether this build uses `portable.rs`.
pub const IS_PORTABLE: bool = false;

pub fn sendfile(
    socket: &TcpStream,
    file: &File,
    mut offset: u64,
    len: usize,
) -> Result<usize, Errno> {
    rustix::fs::sendfile(socket, file, Some(&mut offset), len)
}

/// The flags for `sendmsg`. `has_more`: another call follows at once, and may share the packet.
pub fn send_flags(has_more: bool) -> SendFlags {
    if has_more { SendFlags::NOSIGNAL | SendFlags::MORE } else { SendFlags::NOSIGNAL }
}

/// Limits the bytes that the kernel keeps for a socket and has not sent yet.
pub fn limit_unsent_bytes(socket: &TcpStream, bytes: u32) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(bytes)
}

/// Ends the connection if the peer's kernel does not acknowledge data within `timeout`.
pub fn limit_unacknowledged_time(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    SockRef::from(socket).set_tcp_user_timeout(Some(timeout))
}

pub(crate) fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

pub(crate) fn machine_memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    (info.totalram as u64).saturating_mul(info.mem_unit.into())
}

/// The highest soft limit on open files that the system accepts. `None`: unlimited.
pub fn open_files_max(limit: Rlimit) -> Option<u64> {
    limit.maximum
}

/// Returns the allocator's free pages to the operating system. Only glibc keeps them.
#[cfg_attr(target_env = "gnu", expect(unsafe_code, reason = "no crate wraps `malloc_trim`"))]
pub fn release_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, locks each heap, and touches only memory that is free.
    unsafe {
        libc::malloc_trim(0);
    }
}
