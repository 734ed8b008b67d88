//! Requests that change many topics. Each topic becomes a separate controller command, and the
//! controller commits those that arrive together with one fsync.

use futures_util::future::join_all;
use tidemark_service::timeout;
use tokio::time::Instant;

/// Most commands of one request that are in progress at a time.
const CONCURRENT_MAX: usize = 32;

/// Calls `change` for each topic, with the milliseconds that are left of the request's timeout.
/// Returns the results in the order of `topics`.
pub(crate) async fn change_all<T, F: Future>(
    topics: Vec<T>,
    timeout_ms: i32,
    change: impl Fn(T, u32) -> F,
) -> Vec<F::Output> {
    let deadline = Instant::now() + timeout(crate::timeout_ms(timeout_ms));
    let mut results = Vec::with_capacity(topics.len());
    let mut topics = topics.into_iter();
    while topics.len() > 0 {
        let left = deadline.saturating_duration_since(Instant::now());
        let left_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        let changes: Vec<_> =
            topics.by_ref().take(CONCURRENT_MAX).map(|topic| change(topic, left_ms)).collect();
        results.extend(join_all(changes).await);
    }
    results
}
