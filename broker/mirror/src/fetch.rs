//! Fetches records from a source as record batches, whatever their format there.

use std::time::Duration;

use bytes::Bytes;
use tidemark_mirror_core::{
    Halt, convert, has_old_format,
    kafka::{Fetch, Fetched, Wanted},
};
use tidemark_node::Node;
use tidemark_protocol::Offset;
use tokio::time::{Instant, sleep_until};

use crate::client::Client;

/// A throttled fetch is repeated with half its size, down to this.
const THROTTLED_BYTES_MIN: u32 = 64 << 10;
/// Converted records end after the batch that exceeds this multiple of their size. The smallest message
/// grows from 26 to 68 bytes.
const GROWTH_MAX: usize = 3;

/// Waits for the pause that the source's quota asks for. Returns `false` at the deadline.
pub(super) async fn await_quota(pause: Duration, deadline: Instant) -> bool {
    let now = Instant::now();
    if !pause.is_zero() {
        sleep_until(deadline.min(now + pause)).await;
    }
    now + pause < deadline
}

/// The records of one partition, or its error code. `None`: the source has throttled until the deadline.
pub(super) async fn one(
    client: &mut Client,
    leader: i32,
    wanted: &Wanted,
    mut max_bytes: u32,
    deadline: Instant,
) -> Result<Option<Result<Fetched, i16>>, String> {
    while await_quota(client.pause(leader), deadline).await {
        let fetch = Fetch::new(std::slice::from_ref(wanted), max_bytes, 0);
        let mut response = client.call(leader, fetch).await?;
        if let Some((_, fetched)) = response.partitions.pop() {
            return Ok(Some(fetched));
        }
        if response.throttle_ms == 0 {
            return Err("the source has left a partition out of its response".to_owned());
        }
        max_bytes = (max_bytes / 2).max(THROTTLED_BYTES_MIN).min(max_bytes);
    }
    Ok(None)
}

/// The records of a response to a fetch from `offset`, with old message formats converted. The outer
/// error means that the broker is stopping.
pub(super) async fn converted(
    node: &Node,
    records: Bytes,
    offset: Offset,
) -> Result<Result<Bytes, Halt>, String> {
    if !has_old_format(&records) {
        return Ok(Ok(records));
    }
    let converting = move || convert(&records, offset, GROWTH_MAX * records.len());
    let outcome = node.memory.decompress(&node.tasks, converting).await;
    // It does not wait for the memory, because the response that it replaces holds some.
    let charged = |batches: Bytes| node.memory.uploads.charge(batches.len()).attach(batches);
    Ok(outcome.map_err(|failure| failure.message)?.map(charged))
}
