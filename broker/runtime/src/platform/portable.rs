//! Replaces `linux.rs` on other operating systems, where the broker is for development only. It
//! copies records to sockets, and omits the TCP options that matter under overload or on a real
//! network.
#![expect(clippy::unnecessary_wraps, reason = "the signatures are those of `linux.rs`")]

use std::{fs::File, io, os::unix::net::SocketAddr, time::Duration};

use rustix::{io::Errno, net::SendFlags, process::Rlimit};
use tokio::net::TcpStream;

pub const IS_PORTABLE: bool = true;

/// The size of the memory has no safe portable call. This is half of the smallest arm64 Mac's.
const ASSUMED_MEMORY_BYTES: u64 = 4 << 30;
/// `OPEN_MAX` of macOS, whose hard limit is usually unlimited, but which may refuse a higher soft
/// limit than this.
const OPEN_MAX: u64 = 10_240;

pub fn sendfile(
    _socket: &TcpStream,
    _file: &File,
    _offset: u64,
    _len: usize,
) -> Result<usize, Errno> {
    Err(Errno::NOSYS)
}

/// `MSG_NOSIGNAL` is not required, because Rust programs ignore SIGPIPE.
pub fn send_flags(_has_more: bool) -> SendFlags {
    SendFlags::empty()
}

pub fn limit_unsent_bytes(_socket: &TcpStream, _bytes: u32) -> io::Result<()> {
    Ok(())
}

pub fn limit_unacknowledged_time(_socket: &TcpStream, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

pub(crate) fn abstract_socket_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets; use a path"))
}

pub(crate) fn machine_memory_bytes() -> u64 {
    ASSUMED_MEMORY_BYTES
}

/// Never lower than the current limit.
pub fn open_files_max(limit: Rlimit) -> Option<u64> {
    let accepted = limit.maximum.map_or(OPEN_MAX, |maximum| maximum.min(OPEN_MAX));
    limit.current.map(|current| current.max(accepted))
}

/// The allocator of macOS returns free pages by itself.
pub fn release_free_memory() {}
