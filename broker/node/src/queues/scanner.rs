//! Reads ahead of delivery, and tells a queue which offsets have records.

use std::sync::Arc;

use tidemark_protocol::{ErrorCode, Failure, Offset, messages::Isolation};
use tidemark_queue::scan::{Scan, ScanRequest};

use super::{Queue, log};

/// About this much is read at a time.
const SCAN_BYTES: usize = 1 << 20;

pub(crate) async fn run(queue: Arc<Queue>, request: ScanRequest, isolation: Isolation) {
    match scan(&queue, request, isolation).await {
        Ok(scan) if scan.is_empty() => queue.end_scan(log::RETRY_MS, |_| {}),
        Ok(scan) => queue.end_scan(0, |machine| machine.scanned(&request, &scan)),
        // Retention has moved the log start, which the queue learns by itself.
        Err(failure) if failure.code == ErrorCode::OffsetOutOfRange => {
            queue.end_scan(log::RETRY_MS, |_| {});
        }
        Err(failure) => {
            log::report(&queue, &failure);
            queue.end_scan(log::RETRY_AFTER_FAILURE_MS, |_| {});
        }
    }
}

async fn scan(queue: &Queue, request: ScanRequest, isolation: Isolation) -> Result<Scan, Failure> {
    let (_, batches) = log::read(queue, request.from..Offset::MAX, SCAN_BYTES, isolation).await?;
    log::scan(queue, request, &batches).await
}
