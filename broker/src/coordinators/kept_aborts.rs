//! Repeats the aborts of unconfirmed transactions that an operator has sent while too few replicas were in sync.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tidemark_protocol::messages::WriteMarkersRequest;
use tokio::time::sleep;

use super::{Coordinators, markers::write_markers};
use crate::process::tasks::Shutdown;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Short, because followers that have joined the ISR could be elected without the marker.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT_MS: u32 = 1_000;

/// Runs until `shutdown`.
pub(crate) async fn run(coordinators: Arc<Coordinators>, shutdown: Shutdown) {
    let partitions = &coordinators.node.partitions;
    let repeating = async {
        loop {
            let reported = partitions.transaction_reports.partitions();
            let led = reported.into_iter().filter_map(|id| partitions.led(id));
            let writes = led.flat_map(|view| view.unconfirmed.kept_markers()).map(|marker| {
                let marker = WriteMarkersRequest { timeout_ms: TIMEOUT_MS, ..marker };
                write_markers(Arc::clone(&coordinators), marker)
            });
            // A marker that fails is still kept, and its transaction is still reported.
            let is_idle = join_all(writes).await.is_empty();
            sleep(if is_idle { IDLE_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    };
    shutdown.or_stop(repeating).await;
}
