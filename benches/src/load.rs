//! Builds a record batch.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tidemark_protocol::batch::{BatchBuilder, Compression};

/// Milliseconds since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "a benchmark has no broker's clock")]
fn now_ms() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set");
    i64::try_from(now.as_millis()).expect("the clock is set")
}

/// A batch of at most about `batch_bytes`, with records of `record_bytes` and incompressible
/// values.
///
/// # Panics
/// If a single record does not fit.
pub fn batch(record_bytes: usize, batch_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let mut value = vec![0; record_bytes];
    let now_ms = now_ms();
    while builder.is_empty() || builder.estimated_bytes() + record_bytes + 16 <= batch_bytes {
        for chunk in value.chunks_mut(8) {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
        }
        builder.push(now_ms, None, Some(&value), &[]);
    }
    builder.build().expect("the batch is far below its limits")
}
