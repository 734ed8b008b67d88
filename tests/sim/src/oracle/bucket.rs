//! B1 to B26, the properties of the bucket. `chains` checks the store alone. `tiers` compares the
//! store and the results of fetches with the committed records in `archive`. `restores` checks
//! restores by time against the `timeline`.

mod archive;
mod chains;
mod consistent;
mod producers;
mod restores;
mod tiers;
mod timeline;
mod uploads;

use std::ops::Range;

use bytes::Bytes;
use tidemark_bucket::{Entry, Object};
use tidemark_controller::TopicConfig;
use tidemark_protocol::{
    Offset, TopicPartition,
    batch::{Batch, Record, batches},
    messages::AbortedRecords,
};

use self::chains::Link;
pub use self::{
    chains::Chains, restores::ByTime, tiers::Tiers, timeline::Clocks, uploads::Uploads,
};
use super::{Verdict, Violation, require, violation};
use crate::sim::bucket::store::Objects;

/// No run lasts this long, so a longer retention never deletes a record.
const RUN_MS_MAX: u64 = 3_600_000;

pub fn has_retention(config: &TopicConfig) -> bool {
    expires(config) || config.retention_bytes.is_some()
}

fn expires(config: &TopicConfig) -> bool {
    config.retention_ms.is_some_and(|ms| ms < RUN_MS_MAX)
}

/// Returns the records in `offsets` that a consumer would deliver from these batches, and the
/// offset after the last batch.
pub fn delivered(
    bytes: &Bytes,
    aborted: &[AbortedRecords],
    offsets: &Range<Offset>,
) -> Result<(Vec<Record>, Offset), Violation> {
    let (mut records, mut next) = (Vec::new(), offsets.start);
    for batch in batches(bytes.clone()) {
        let batch = batch.map_err(|error| violation("B11", error.to_string()))?;
        let header = &batch.header;
        let is_in = |it: &AbortedRecords| {
            it.producer_id == header.producer_id
                && (it.first_offset..=it.last_offset).contains(&header.base_offset)
        };
        if !(header.is_control() || header.is_transactional() && aborted.iter().any(is_in)) {
            records.extend(decode(&batch)?.into_iter().filter(|it| offsets.contains(&it.offset)));
        }
        next = header.next_offset();
    }
    Ok((records, next))
}

fn decode(batch: &Batch) -> Result<Vec<Record>, Violation> {
    let records = batch.verify_crc().and_then(|()| batch.records());
    records.map_err(|error| violation("B3", format!("batch {}: {error}", batch.header.base_offset)))
}

/// The records of an entry, without those of the `aborted` transactions.
fn stored(
    entry: &Entry,
    objects: &Objects,
    aborted: &[AbortedRecords],
) -> Result<Vec<Record>, Violation> {
    let missing = || violation("B7", format!("{} is listed, but missing", entry.object));
    let (content, _) = objects.get(&entry.object).ok_or_else(missing)?;
    Object::parse(entry, content.clone(), false).map_err(|it| violation("B3", it.to_string()))?;
    Ok(delivered(content, aborted, &(entry.base..entry.end))?.0)
}

/// The offsets of those entries whose records were deleted before they were copied.
pub fn gaps(entries: &[Entry]) -> Vec<Range<Offset>> {
    entries.iter().filter(|entry| entry.is_gap).map(|entry| entry.base..entry.end).collect()
}

/// Checks that the bucket has the same records at these offsets as a log.
pub fn same_records(
    partition: TopicPartition,
    (link, objects): (&Link, &Objects),
    log: &Bytes,
    offsets: &Range<Offset>,
) -> Verdict {
    let mut copied = Vec::new();
    for entry in Entry::from_offset(&link.entries, offsets.start) {
        copied.extend(stored(entry, objects, &[])?);
    }
    copied.retain(|record| offsets.contains(&record.offset));
    require(copied == delivered(log, &[], offsets)?.0, "B3", || {
        format!("the bucket and the leader of {partition} differ in {offsets:?}")
    })
}
