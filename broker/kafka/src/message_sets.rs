//! Produce and Fetch for clients older than Kafka 0.11, which use message sets instead of record
//! batches.

mod convert;

use std::time::Duration;

use tidemark_protocol::{
    Failure, kafka::message_set::to_batch, limits::BATCH_BYTES_MAX, messages::FetchRequest,
};
use tidemark_runtime::{memory::Lease, metrics::Protocol};
use tidemark_service::{
    Guarded,
    fetch::{self, Fetched, ReadFrom},
    produce::PartitionData,
    throttle::FetchThrottle,
    validate::Expansion,
};
use tidemark_storage::disk::FileSlice;
use tokio::task::yield_now;

use self::convert::Converter;

/// First versions that carry these.
pub(super) const PRODUCE_WITH_BATCHES: i16 = 3;
const FETCH_WITH_BATCHES: i16 = 4;
const FETCH_WITH_MAGIC_1: i16 = 2;

/// Replaces what an old producer sent for each partition by a record batch. Returns the places of the partitions whose message
/// set is malformed, and why. Those are refused like every partition without a batch.
pub(super) async fn convert_produced(
    broker: &Guarded,
    partition_data: &mut [PartitionData],
) -> Vec<(usize, Failure)> {
    let mut malformed = Vec::new();
    for (place, data) in partition_data.iter_mut().enumerate() {
        let set = std::mem::take(&mut data.batches);
        let limit_bytes = Expansion::inline(&broker.memory, set.len()).limit_bytes();
        let mut outcome = Ok(to_batch(set.clone(), limit_bytes));
        if matches!(&outcome, Ok(Err(error)) if error.exceeds_decompression_limit()) {
            // The messages and the batch are in memory together.
            let budget_bytes = usize::try_from(broker.config.memory_bytes).unwrap_or(usize::MAX);
            let limit_bytes = (budget_bytes / 2).max(BATCH_BYTES_MAX);
            outcome =
                broker.memory.decompress(&broker.tasks, move || to_batch(set, limit_bytes)).await;
        }
        match outcome {
            Ok(Ok(batch)) => data.batches = batch,
            Ok(Err(error)) => {
                malformed.push((place, Failure::new(error.code(), error.to_string())));
            }
            Err(failure) => malformed.push((place, failure)),
        }
        yield_now().await;
    }
    malformed
}

/// The format that a consumer reads, if it is older than record batches.
pub(super) fn magic_of_fetch(version: i16) -> Option<u8> {
    (version < FETCH_WITH_BATCHES).then(|| u8::from(version >= FETCH_WITH_MAGIC_1))
}

/// Like [`fetch::fetch`], with message sets for payload, and the lease for their memory.
///
/// A consumer knows of nothing but messages: it would ask for the same offset for ever where a log
/// has only the marks of transactions, or batches that compaction has emptied. So this reads on
/// behind them.
pub(super) async fn fetch(
    broker: &Guarded,
    request: &FetchRequest,
    magic: u8,
    throttle: &mut FetchThrottle,
) -> (Fetched, Option<Lease>) {
    let until = broker.clock.now() + Duration::from_millis(request.max_wait_ms.into());
    let mut wanted = request.clone();
    let mut fetched =
        fetch::fetch(broker, &wanted, ReadFrom::Leader, Protocol::Kafka, throttle).await;
    // The places in the request of what `found` answers.
    let mut places: Vec<usize> = (0..request.partitions.len()).collect();
    let mut found = fetched.clone();
    let (mut converter, mut answers) = (Converter::new(broker, magic), false);
    loop {
        let (mut left, mut skips) = (Vec::new(), false);
        for (index, (outcome, records)) in
            found.response.partitions.into_iter().zip(found.payload).enumerate()
        {
            let (place, asked) = (places[index], &mut wanted.partitions[index]);
            let is_served = outcome.is_ok();
            fetched.response.partitions[place] = outcome;
            fetched.payload[place] = FileSlice::default();
            match converter.convert(records.into(), asked.offset, asked.max_bytes as usize).await {
                Ok(None) => {}
                Ok(Some(converted)) if converted.set.is_empty() => {
                    skips |= converted.next > asked.offset;
                    asked.offset = converted.next;
                    if is_served {
                        left.push(index);
                    }
                }
                Ok(Some(converted)) => fetched.payload[place] = converted.set.into(),
                Err(failure) => fetched.response.partitions[place] = Err(failure),
            }
            answers |= !is_served || !fetched.payload[place].is_empty();
        }
        if !skips {
            return (fetched, converter.into_lease());
        }
        places = left.iter().map(|index| places[*index]).collect();
        wanted.partitions = left.iter().map(|index| wanted.partitions[*index].clone()).collect();
        // Once there is something to answer, nothing more is waited for.
        let rest = if answers { Duration::ZERO } else { until.duration_since(broker.clock.now()) };
        wanted.max_wait_ms = u32::try_from(rest.as_millis()).unwrap_or(u32::MAX);
        found = fetch::fetch(broker, &wanted, ReadFrom::Leader, Protocol::Kafka, throttle).await;
    }
}
