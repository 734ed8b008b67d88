//! Detects when the reading end of standard output is closed.
//!
//! A write would fail at that point, but a command that follows an idle topic never writes, and
//! `tidemark consume orders | head -1` must exit when `head` does.

use std::{io, os::fd::AsFd as _};

use tokio::{io::Interest, net::unix::pipe};

/// Returns when the other end of the pipe on standard output is closed. Never returns if standard
/// output is no pipe.
pub async fn closed() {
    // Unchecked, because the checked form makes the pipe non-blocking for every process that shares
    // it. Nothing is written through this handle. A regular file cannot be watched and fails here.
    let watched =
        io::stdout().as_fd().try_clone_to_owned().and_then(pipe::Sender::from_owned_fd_unchecked);
    if let Ok(watched) = watched
        && watched.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}
