//! What a poll can return: records or whole batches.

use std::time::Duration;

use crate::{
    consumer::Consumer,
    error::ConsumeError,
    record::{ConsumedBatch, ConsumedRecord},
};

pub(super) trait Polled: Sized {
    fn poll(
        consumer: &mut Consumer,
        max_wait: Duration,
    ) -> impl Future<Output = Result<Vec<Self>, ConsumeError>> + Send;
}

impl Polled for ConsumedRecord {
    async fn poll(consumer: &mut Consumer, max_wait: Duration) -> Result<Vec<Self>, ConsumeError> {
        consumer.poll(max_wait).await
    }
}

impl Polled for ConsumedBatch {
    async fn poll(consumer: &mut Consumer, max_wait: Duration) -> Result<Vec<Self>, ConsumeError> {
        consumer.poll_batches(max_wait).await
    }
}

/// A record that a poll returns alone.
pub(super) struct Single(pub(super) ConsumedRecord);

impl Polled for Single {
    async fn poll(consumer: &mut Consumer, max_wait: Duration) -> Result<Vec<Self>, ConsumeError> {
        Ok(consumer.poll_up_to(1, max_wait).await?.into_iter().map(Self).collect())
    }
}
