//! Accepts connections, for the data port and the monitoring port.

use std::{net::SocketAddr, time::Duration};

use tidemark_runtime::tasks::Shutdown;
use tokio::net::{TcpListener, TcpStream};

/// Pause after an accept error that persists until resources are freed, such as a lack of file
/// descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Waits for the next connection. `None`: the shutdown has started.
pub async fn accept(
    listener: &TcpListener,
    shutdown: &Shutdown,
) -> Option<(TcpStream, SocketAddr)> {
    let mut failing = false;
    loop {
        match shutdown.or_stop(listener.accept()).await? {
            Ok(accepted) => return Some(accepted),
            Err(error) => {
                // Only the first of consecutive failures is logged.
                if !std::mem::replace(&mut failing, true) {
                    tracing::warn!(%error, "cannot accept connections");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
