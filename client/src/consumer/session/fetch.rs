//! The fetch transport, which uses long polling.

use bytes::Bytes;
use tidemark_protocol::{
    batch::batches,
    messages::{FetchPartition, FetchRequest, FetchResponse},
};
use tokio::time::Instant;

use super::{End, Worker};

impl Worker {
    /// Fetches until the connection is lost or no partition is left.
    pub(super) async fn fetch(&mut self) -> Result<(), End> {
        let connection = self.pool.get(&self.address, self.cluster.deadline()).await?;
        let wait = self.config.fetch_wait;
        while !self.readings.is_empty() {
            let room_bytes = u32::try_from(self.window.room().await).unwrap_or(u32::MAX);
            let max_bytes = room_bytes.min(self.config.response_bytes).max(1);
            let request = FetchRequest {
                max_wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
                min_bytes: self.config.fetch_min_bytes,
                max_bytes,
                partitions: self.readings.iter().map(|r| fetch_partition(r, max_bytes)).collect(),
                isolation: self.config.isolation,
                rack: self.rack.as_deref().map(str::to_owned),
            };
            let deadline = Instant::now() + wait + self.cluster.config().request_timeout;
            let asked = connection.request(&request, Vec::new(), wait, deadline).await;
            let (answer, payload) = asked?;
            self.deliver_all(answer, payload).await?;
            // Rotate the partitions, since the first one may fill the answer.
            if !self.readings.is_empty() {
                self.readings.rotate_left(1);
            }
        }
        Ok(())
    }

    async fn deliver_all(&mut self, answer: FetchResponse, mut payload: Bytes) -> Result<(), End> {
        if answer.partitions.len() != self.readings.len() {
            return Err(self.protocol_error("a fetch response has the wrong number of partitions"));
        }
        let mut failed = Vec::new();
        for (at, outcome) in answer.partitions.into_iter().enumerate() {
            let bytes = outcome.as_ref().map_or(0, |fetched| fetched.batch_bytes as usize);
            if bytes > payload.len() {
                return Err(self.protocol_error("a response is shorter than its declared length"));
            }
            let share = payload.split_to(bytes);
            // The consumer reports batches that cannot be parsed, with its position.
            for batch in batches(share.clone()).map_while(Result::ok) {
                let reading = &mut self.readings[at];
                reading.offset = reading.offset.max(batch.header.next_offset());
            }
            if outcome.is_err() {
                failed.push(at);
            }
            self.deliver(self.readings[at].slot, outcome, share).await?;
        }
        for at in failed.into_iter().rev() {
            self.readings.remove(at);
        }
        Ok(())
    }
}

fn fetch_partition(reading: &super::Reading, max_bytes: u32) -> FetchPartition {
    FetchPartition {
        partition: reading.partition,
        leader_epoch: Some(reading.epoch),
        offset: reading.offset,
        max_bytes,
    }
}
