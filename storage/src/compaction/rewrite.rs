//! Rewrites one batch without the records that compaction removes.
//!
//! The remaining records keep their offsets, timestamps, leader epoch, producer and codec. A batch
//! never disappears: if it has no records left, its header stays and covers its offsets, so that
//! there is never a gap between the batches of a segment. Consecutive empty batches are merged into
//! one ([`merge_empty`]).
//!
//! A tombstone stays readable for some time after it has removed the older records, so that
//! consumers see it. The first pass that finds it writes the time at which it may be dropped, its
//! delete horizon, into its batch. As in Kafka, attribute bit 6 is set, and the base timestamp, to
//! which the records' timestamps are relative, is that time.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    LeaderEpoch, Offset, TimestampMs,
    batch::{Batch, BatchError, BatchHeader, Record, TimestampType, put_record},
    ids::NO_TIMESTAMP,
    limits,
};

use super::{latest::LatestOffsets, markers::LastBatches};

/// Records of an aborted transaction: those of one producer in a range of offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortedRange {
    pub producer_id: i64,
    pub offsets: Range<Offset>,
}

/// Whether a batch belongs to an aborted transaction. A batch belongs to one transaction or to
/// none. `aborted` is sorted by producer and first offset.
pub(crate) fn is_aborted(aborted: &[AbortedRange], header: &BatchHeader) -> bool {
    let batch = (header.producer_id, header.base_offset);
    let before = || aborted.partition_point(|one| (one.producer_id, one.offsets.start) <= batch);
    let is_its = |one: &AbortedRange| {
        one.producer_id == header.producer_id && one.offsets.contains(&header.base_offset)
    };
    header.is_transactional()
        && !header.is_control()
        && aborted[..before()].last().is_some_and(is_its)
}

/// The rules that decide which records are kept.
#[derive(Debug)]
pub(crate) struct Rules<'a> {
    /// A boundary in the first segment, before which all batches are deleted. They are not read, so
    /// that their damage cannot stop compaction.
    pub live_from: Option<crate::index::IndexEntry>,
    pub latest: &'a LatestOffsets,
    /// Records of aborted transactions are removed, whatever their keys are.
    pub aborted: &'a [AbortedRange],
    pub last_batches: &'a LastBatches,
    /// `latest` was made from the records below this offset. Batches after it do not change.
    pub latest_end: Offset,
    /// For a tombstone below this offset no older record of its key is left. It may be dropped
    /// after its delete horizon.
    pub cleaned_end: Offset,
    /// Tombstones from here on are kept even after their delete horizon, because a follower has yet
    /// to read them.
    pub removals_max: Offset,
    pub now_ms: TimestampMs,
    pub delete_retention_ms: TimestampMs,
    pub gate: super::Gate<'a>,
}

/// A batch after the rules were applied.
#[derive(Debug)]
pub(crate) struct Rewritten {
    pub bytes: Bytes,
    pub changed: bool,
    pub tombstones: Tombstones,
}

/// What happened to the tombstones that are not superseded, and to markers without records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstones {
    /// The earliest delete horizon that has not passed yet.
    pub delete_horizon: Option<TimestampMs>,
    /// The offset after the last dropped one; 0 if none was dropped.
    pub dropped_end: Offset,
    /// The offset after the last one that was kept although its delete horizon has passed. The next
    /// pass is due when all of these may be dropped.
    pub held_end: Option<Offset>,
    /// The earliest delete horizon of a marker. `delete_horizon` includes it, except in a checkpoint of an
    /// earlier release.
    pub marker_horizon: Option<TimestampMs>,
}

impl Tombstones {
    /// Combines the results of two parts of a log.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            delete_horizon: self.delete_horizon.into_iter().chain(other.delete_horizon).min(),
            dropped_end: self.dropped_end.max(other.dropped_end),
            held_end: self.held_end.max(other.held_end),
            marker_horizon: self.marker_horizon.into_iter().chain(other.marker_horizon).min(),
        }
    }
}

/// Applies the rules to a batch.
pub(crate) fn rewrite(batch: &Batch, rules: &Rules<'_>) -> Result<Rewritten, BatchError> {
    let header = &batch.header;
    let same = |tombstones| Rewritten { bytes: batch.bytes().clone(), changed: false, tombstones };
    // Markers have rules of their own, in `markers.rs`.
    let is_kept = header.record_count == 0 || header.is_control();
    if is_kept || header.next_offset() > rules.latest_end {
        return Ok(same(Tombstones::default()));
    }
    if is_aborted(rules.aborted, header) {
        let bytes = encode(batch, &[], None, rules.now_ms)?.ok_or(BatchError::Header(TOO_LARGE))?;
        return Ok(Rewritten { bytes, changed: true, tombstones: Tombstones::default() });
    }
    let known_horizon = header.delete_horizon();
    let end = header.next_offset();
    let expired =
        known_horizon.is_some_and(|horizon| horizon <= rules.now_ms) && end <= rules.cleaned_end;
    let goes = expired && end <= rules.removals_max;
    let mut kept = Vec::new();
    let mut has_tombstone = false;
    let mut dropped_end = 0;
    let mut records = batch.iter_records()?;
    while let Some(record) = records.next() {
        let record = record?;
        let superseded =
            record.key.as_deref().is_some_and(|key| rules.latest.supersede(key, record.offset));
        let tombstone = record.key.is_some() && record.value.is_none();
        if superseded {
            continue;
        }
        if tombstone && goes {
            dropped_end = end;
            continue;
        }
        has_tombstone |= tombstone;
        kept.push((record, records.raw_headers()));
    }
    let horizon = has_tombstone.then(|| {
        known_horizon.unwrap_or_else(|| rules.now_ms.saturating_add(rules.delete_retention_ms))
    });
    let tombstones = Tombstones {
        delete_horizon: horizon.filter(|_| !expired),
        dropped_end,
        held_end: (has_tombstone && expired).then_some(end),
        marker_horizon: None,
    };
    let complete = kept.len() == header.record_count as usize;
    if complete && (horizon.is_none() || known_horizon.is_some()) {
        return Ok(same(tombstones));
    }
    if let Some(bytes) = encode(batch, &kept, known_horizon.or(horizon), rules.now_ms)? {
        return Ok(Rewritten { bytes, changed: true, tombstones });
    }
    // The timestamps are too far from the delete horizon to be relative to it. The tombstones of
    // this batch are never dropped.
    if complete {
        return Ok(same(Tombstones::default()));
    }
    let bytes =
        encode(batch, &kept, known_horizon, rules.now_ms)?.ok_or(BatchError::Header(TOO_LARGE))?;
    Ok(Rewritten {
        bytes,
        changed: true,
        tombstones: Tombstones { delete_horizon: None, ..tombstones },
    })
}

/// The batch with all its records and a delete horizon. `None`: they do not fit.
pub(super) fn with_delete_horizon(
    batch: &Batch,
    horizon: TimestampMs,
    now_ms: TimestampMs,
) -> Result<Option<Bytes>, BatchError> {
    let (mut records, mut kept) = (batch.iter_records()?, Vec::new());
    while let Some(record) = records.next() {
        kept.push((record?, records.raw_headers()));
    }
    encode(batch, &kept, Some(horizon), now_ms)
}

/// The batch as one that belongs to no transaction. It keeps its producer and its sequences.
pub(super) fn without_transaction(batch: &[u8]) -> Result<Bytes, BatchError> {
    let (mut header, mut bytes) = (BatchHeader::parse(batch)?, batch.to_vec());
    header.attributes &= !TRANSACTIONAL_BIT;
    header.seal(&mut bytes);
    Ok(bytes.into())
}

const TOO_LARGE: &str = "the batch is too large after compaction, although records were removed";

/// A record, and its headers byte for byte.
type Kept = (Record, Bytes);

/// The batch with only these records. `None`: they do not fit into a batch.
fn encode(
    batch: &Batch,
    records: &[Kept],
    delete_horizon: Option<TimestampMs>,
    now_ms: TimestampMs,
) -> Result<Option<Bytes>, BatchError> {
    let header = &batch.header;
    let append_time = header.timestamp_type() == TimestampType::LogAppend;
    let base_timestamp = delete_horizon.unwrap_or(header.base_timestamp);
    let mut body = BytesMut::new();
    let mut max_timestamp = NO_TIMESTAMP;
    for (record, raw_headers) in records {
        max_timestamp = max_timestamp.max(record.timestamp_ms);
        let delta = if append_time {
            0
        } else {
            match record.timestamp_ms.checked_sub(base_timestamp) {
                Some(delta) => delta,
                None => return Ok(None),
            }
        };
        put_record(&mut body, (delta, record.offset - header.base_offset), record, raw_headers);
    }
    let mut bytes = Vec::with_capacity(BatchHeader::BYTES + body.len());
    bytes.resize(BatchHeader::BYTES, 0);
    if body.len() > limits::BATCH_DECOMPRESSED_BYTES_MAX {
        return Ok(None);
    }
    let mut attributes = header.attributes;
    if records.is_empty() {
        // An empty batch has nothing to decompress, so it needs no codec.
        attributes &= !CODEC_BITS;
    } else {
        header.compression().compress(&body, &mut bytes)?;
    }
    if bytes.len() > limits::BATCH_BYTES_MAX {
        return Ok(None);
    }
    if delete_horizon.is_some() {
        attributes |= BatchHeader::DELETE_HORIZON_BIT;
    }
    let mut rewritten = BatchHeader {
        attributes,
        base_timestamp,
        max_timestamp: if records.is_empty() {
            // Retention by age uses this timestamp. The batch keeps its age, but a timestamp in the
            // future must not keep it for ever.
            header.max_timestamp.min(now_ms)
        } else if append_time {
            header.max_timestamp
        } else {
            max_timestamp
        },
        record_count: u32::try_from(records.len()).expect("no more than there were"),
        ..*header
    };
    rewritten.seal(&mut bytes);
    Ok(Some(bytes.into()))
}

const CODEC_BITS: u16 = 0x07;
const TRANSACTIONAL_BIT: u16 = 0x10;

/// Merges two consecutive empty batches into one. `None` if one of them is not empty, if their
/// leader epochs differ, or if they cover too many offsets for one batch. Their producers are lost.
pub(crate) fn merge_empty(first: &BatchHeader, second: &BatchHeader) -> Option<Bytes> {
    let mergeable = |header: &BatchHeader| header.record_count == 0 && !header.is_control();
    let last_offset_delta =
        u32::try_from(second.last_offset().checked_sub(first.base_offset)?).ok()?;
    if !mergeable(first)
        || !mergeable(second)
        || first.leader_epoch != second.leader_epoch
        || first.next_offset() != second.base_offset
        || last_offset_delta >= i32::MAX.cast_unsigned()
    {
        return None;
    }
    let max_timestamp = first.max_timestamp.max(second.max_timestamp);
    Some(empty(first.base_offset, first.leader_epoch, last_offset_delta, max_timestamp))
}

/// The part of an empty batch from `offset` on, if `offset` is inside it. A follower needs this if
/// its log ends between two batches that its leader has emptied and merged since.
pub(crate) fn empty_from(header: &BatchHeader, offset: Offset) -> Option<Batch> {
    let is_inside = header.base_offset < offset && offset < header.next_offset();
    if header.record_count > 0 || header.is_control() || !is_inside {
        return None;
    }
    let last_offset_delta = u32::try_from(header.last_offset() - offset).ok()?;
    let mut bytes = empty(offset, header.leader_epoch, last_offset_delta, header.max_timestamp);
    Batch::parse(&mut bytes).ok()
}

/// A batch without records or producer.
pub(crate) fn empty(
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
    last_offset_delta: u32,
    max_timestamp: TimestampMs,
) -> Bytes {
    let mut bytes = vec![0; BatchHeader::BYTES];
    BatchHeader::empty(base_offset, leader_epoch, last_offset_delta, max_timestamp)
        .seal(&mut bytes);
    bytes.into()
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use tidemark_protocol::batch::{BatchBuilder, Compression, RecordHeader, stamp};

    use super::*;

    const NOW: TimestampMs = 1_000_000;
    static NO_PRODUCERS: LazyLock<LastBatches> = LazyLock::new(LastBatches::default);

    /// Offsets from 100: a=1, b=2, (no key)=3, a=tombstone, c=4.
    fn batch(codec: Compression) -> Batch {
        let mut builder = BatchBuilder::new(codec).with_producer(7, 1, 50);
        let header = RecordHeader { key: "h".to_owned(), value: Some(Bytes::from_static(b"v")) };
        builder.push(10, Some(b"a"), Some(b"1"), &[]);
        builder.push(11, Some(b"b"), Some(b"2"), std::slice::from_ref(&header));
        builder.push(12, None, Some(b"3"), &[]);
        builder.push(13, Some(b"a"), None, &[]);
        builder.push(14, Some(b"c"), Some(b"4"), &[]);
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, 100, 3);
        parse(bytes.into())
    }

    fn parse(mut bytes: Bytes) -> Batch {
        let batch = Batch::parse(&mut bytes).unwrap();
        assert!(bytes.is_empty());
        batch.verify_crc().unwrap();
        batch
    }

    fn rules(latest: &LatestOffsets, now_ms: TimestampMs, cleaned_end: Offset) -> Rules<'_> {
        let (latest_end, delete_retention_ms) = (1000, 500);
        let removals_max = Offset::MAX;
        Rules {
            live_from: None,
            latest,
            aborted: &[],
            last_batches: &NO_PRODUCERS,
            latest_end,
            cleaned_end,
            removals_max,
            now_ms,
            delete_retention_ms,
            gate: crate::compaction::Gate::OPEN,
        }
    }

    fn noted(keys: &[(&str, Offset)]) -> LatestOffsets {
        let mut latest = LatestOffsets::new(100);
        for (key, offset) in keys {
            assert!(latest.note(key.as_bytes(), *offset));
        }
        latest
    }

    #[test]
    fn superseded_records_are_removed_and_the_others_unchanged() {
        for codec in Compression::ALL {
            let original = batch(codec);
            let latest = noted(&[("a", 103), ("b", 101), ("c", 200)]);
            let out = rewrite(&original, &rules(&latest, NOW, 0)).unwrap();
            assert!(out.changed);
            assert_eq!(out.tombstones.delete_horizon, Some(NOW + 500));
            let smaller = parse(out.bytes);
            let expected: Vec<_> = original
                .records()
                .unwrap()
                .into_iter()
                .filter(|record| [101, 102, 103].contains(&record.offset))
                .collect();
            assert_eq!(smaller.records().unwrap(), expected, "{codec:?}");
            let (old, new) = (original.header, smaller.header);
            assert_eq!(new.next_offset(), old.next_offset());
            assert_eq!((new.base_offset, new.leader_epoch), (old.base_offset, old.leader_epoch));
            assert_eq!(
                (new.producer_id, new.producer_epoch, new.base_sequence),
                (old.producer_id, old.producer_epoch, old.base_sequence)
            );
            assert_eq!(new.compression(), codec);
            assert_eq!(new.max_timestamp, 13);
        }
    }

    #[test]
    fn a_header_keeps_its_name_whatever_bytes_it_is() {
        let mut bytes = batch(Compression::None).bytes().to_vec();
        let name = bytes.windows(4).position(|bytes| bytes == [2, b'h', 2, b'v']).unwrap() + 1;
        bytes[name] = 0xe9;
        BatchHeader::parse(&bytes).unwrap().seal(&mut bytes);
        let latest = noted(&[("a", 103), ("b", 101), ("c", 200)]);
        let out = rewrite(&parse(bytes.into()), &rules(&latest, NOW, 0)).unwrap();
        let mut records = parse(out.bytes).iter_records().unwrap();
        assert_eq!(records.next().unwrap().unwrap().offset, 101);
        assert_eq!(records.raw_headers(), &[2, 0xe9, 2, b'v'][..]);
    }

    #[test]
    fn a_tombstone_is_dropped_after_its_horizon_and_only_without_older_records() {
        let latest = noted(&[]);
        let first =
            parse(rewrite(&batch(Compression::None), &rules(&latest, NOW, 0)).unwrap().bytes);
        let count = |now_ms, cleaned_end| {
            let out = rewrite(&first, &rules(&latest, now_ms, cleaned_end)).unwrap();
            parse(out.bytes).records().unwrap().len()
        };
        assert_eq!(count(NOW + 499, 1000), 5, "too early");
        assert_eq!(count(NOW + 500, 104), 5, "what is in front of it may not be clean");
        assert_eq!(count(NOW + 500, 105), 4);
        let later = rewrite(&first, &rules(&latest, NOW + 100, 0)).unwrap();
        assert!(!later.changed, "the horizon is set once");
        assert_eq!(later.tombstones.delete_horizon, Some(NOW + 500));
    }

    #[test]
    fn an_emptied_batch_covers_its_offsets_and_merges_with_its_neighbour() {
        let mut builder = BatchBuilder::new(Compression::Zstd);
        builder.push(5, Some(b"a"), Some(b"1"), &[]);
        builder.push(5, Some(b"a"), Some(b"2"), &[]);
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, 98, 3);
        let latest = noted(&[("a", 103), ("b", 300), ("c", 300)]);
        let out = rewrite(&parse(bytes.into()), &rules(&latest, NOW, 0)).unwrap();
        assert_eq!(out.bytes.len(), BatchHeader::BYTES);
        let empty = parse(out.bytes);
        assert_eq!(empty.records().unwrap(), []);
        assert_eq!((empty.header.base_offset, empty.header.next_offset()), (98, 100));

        let mut second = empty.bytes().to_vec();
        stamp(&mut second, 100, 3);
        let second = parse(second.into());
        let merged = parse(merge_empty(&empty.header, &second.header).unwrap());
        assert_eq!((merged.header.base_offset, merged.header.next_offset()), (98, 102));
        assert_eq!(merged.records().unwrap(), []);

        let mut other_epoch = second.bytes().to_vec();
        stamp(&mut other_epoch, 100, 4);
        assert!(merge_empty(&empty.header, &parse(other_epoch.into()).header).is_none());
        assert!(merge_empty(&empty.header, &batch(Compression::None).header).is_none());
    }

    #[test]
    fn batches_after_the_read_offsets_are_unchanged() {
        let latest = noted(&[("a", 300), ("b", 300), ("c", 300)]);
        let beyond = Rules { latest_end: 104, ..rules(&latest, NOW, 0) };
        let out = rewrite(&batch(Compression::None), &beyond).unwrap();
        assert!(!out.changed);
        assert_eq!(out.bytes, batch(Compression::None).bytes());
    }

    #[test]
    fn aborted_records_are_removed_and_the_marker_is_kept() {
        let latest = LatestOffsets::new(10);
        let part = |producer_id, is_control| {
            let mut builder =
                BatchBuilder::new(Compression::None).with_producer(producer_id, 1, 50);
            builder.set_transactional();
            let mut builder = if is_control { builder.into_control() } else { builder };
            builder.push(NOW, Some(b"k"), Some(b"v"), &[]);
            Batch::parse(&mut builder.build().unwrap()).unwrap()
        };
        let aborted = [AbortedRange { producer_id: 7, offsets: 0..1 }];
        let rules = Rules { aborted: &aborted, ..rules(&latest, NOW, 0) };
        for (producer_id, is_control, records) in [(7, false, 0), (7, true, 1), (8, false, 1)] {
            let out = rewrite(&part(producer_id, is_control), &rules).unwrap();
            let out = Batch::parse(&mut out.bytes.clone()).unwrap();
            out.verify_crc().unwrap();
            assert_eq!(out.header.record_count, records);
            assert_eq!((out.header.producer_id, out.header.base_sequence), (producer_id, 50));
        }
    }
}
