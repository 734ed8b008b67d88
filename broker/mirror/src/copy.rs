//! Copies one partition, for one local leader epoch.
//!
//! The position is the end of the local log, so there is no checkpoint. Whenever the leader of either
//! side is new, the copy fetches its last batch again and checks that the source still has it.

use bytes::Bytes;
use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchError, BatchHeader, NO_PRODUCER_ID, fillers},
};

use crate::kafka::Fetched;

/// The widest gap that is filled. It takes 16,384 empty batches.
const GAP_MAX: u64 = 1 << 45;
/// An append ends after the batch that exceeds this.
const APPEND_BYTES: usize = 16 << 20;

/// Why a partition is not copied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Halt {
    #[error("the source has diverged from the copy at or before offset {0}")]
    Diverged(Offset),
    #[error("the source no longer has offset {0}, so the existing topic cannot be matched with it")]
    Unmatched(Offset),
    #[error(
        "the copy was behind for longer than delete.retention.ms, and may lack tombstones from \
         offset {0} on"
    )]
    Stale(Offset),
    #[error("the batch at offset {0} cannot be copied: {1}")]
    Unsupported(Offset, BatchError),
    #[error("the source continues at offset {0}, more than 2^45 after the copy")]
    Gap(Offset),
}

impl Halt {
    /// Whether only a new copy can continue. Other reasons may pass.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Diverged(_) | Self::Unmatched(_) | Self::Stale(_))
    }
}

/// What the metadata says about the topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standing {
    /// When all partitions had everything that the source had then. `None` for an adopted topic
    /// that has yet to catch up.
    pub complete_ms: Option<TimestampMs>,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstones_kept_ms: Option<u64>,
}

impl Standing {
    pub fn new(complete_ms: Option<TimestampMs>, tombstones_kept_ms: Option<u64>) -> Self {
        Self { complete_ms, tombstones_kept_ms }
    }
}

/// Batches that continue the local log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Append {
    /// Where the log must end.
    pub base_offset: Offset,
    /// The offsets from `base_offset` to this one were deleted at the source before they were copied.
    /// They may have ended transactions, so the log fills them itself.
    pub skip_to: Offset,
    /// From `skip_to` on, without gaps.
    pub batches: Vec<Batch>,
}

impl Append {
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.bytes().len()).sum()
    }
}

#[derive(Clone, Debug)]
pub struct PartitionCopy {
    /// The end of the local log, once all appends are done.
    position: Offset,
    /// The last batch with records.
    last: Option<BatchHeader>,
    /// Whether its leader epoch is the source's. The local log has its own.
    has_source_epoch: bool,
    /// The source's leader epoch in which the copy is known to be a prefix of its log.
    verified_in: Option<i32>,
    source_start: Offset,
    source_end: Option<Offset>,
    /// An end that the source had, and when, until it is committed here.
    mark: Option<(Offset, TimestampMs)>,
    complete_ms: Option<TimestampMs>,
    /// The last offset at which the source could not be compared with the copy.
    pub unverified_at: Option<Offset>,
    /// The last offsets that the source deleted before they were copied.
    pub missed: Option<(Offset, Offset)>,
}

impl PartitionCopy {
    /// For a local log with this end and this last batch with records.
    pub fn new(log_end: Offset, last: Option<BatchHeader>) -> Self {
        Self {
            position: log_end,
            last,
            has_source_epoch: false,
            verified_in: None,
            source_start: 0,
            source_end: None,
            mark: None,
            complete_ms: None,
            unverified_at: None,
            missed: None,
        }
    }

    pub fn position(&self) -> Offset {
        self.position
    }

    /// The source's log start and high watermark, as last heard.
    pub fn source(&self) -> (Offset, Option<Offset>) {
        (self.source_start, self.source_end)
    }

    /// When the source last had nothing that is not committed here.
    pub fn complete_ms(&self) -> Option<TimestampMs> {
        self.complete_ms
    }

    pub fn is_verified_in(&self, source_epoch: i32) -> bool {
        self.verified_in == Some(source_epoch)
    }

    /// Where to fetch from a leader of this epoch.
    pub fn fetch_offset(&self, source_epoch: i32) -> Offset {
        let unverified = self.last.filter(|_| !self.is_verified_in(source_epoch));
        unverified.map_or(self.position.max(self.source_start), |last| last.last_offset())
    }

    /// The local high watermark has risen.
    pub fn committed(&mut self, high_watermark: Offset) {
        if let Some((_, ms)) = self.mark.take_if(|(end, _)| *end <= high_watermark) {
            self.complete_ms = Some(ms);
        }
    }

    /// The fetch offset was out of range, and afterwards the source's log began at `log_start`.
    pub fn out_of_range(
        &mut self,
        source_epoch: i32,
        log_start: Offset,
        standing: Standing,
    ) -> Result<(), Halt> {
        let offset = self.fetch_offset(source_epoch);
        if log_start <= offset {
            // The offset is beyond the log end. An epoch can have a lower start than the one before.
            if offset > self.position {
                self.source_start = log_start;
                return Ok(());
            }
            return Err(Halt::Diverged(offset));
        }
        if !self.is_verified_in(source_epoch) && self.last.is_some() {
            self.give_up_comparing(offset, log_start < self.position, standing)?;
        }
        (self.verified_in, self.source_start) = (Some(source_epoch), log_start);
        Ok(())
    }

    /// Takes the response to a fetch that was sent at `asked_ms` and has arrived at `now_ms`.
    pub fn fetched(
        &mut self,
        source_epoch: i32,
        fetched: Fetched,
        (asked_ms, now_ms): (TimestampMs, TimestampMs),
        standing: Standing,
    ) -> Result<Option<Append>, Halt> {
        let Fetched { log_start, high_watermark, records } = fetched;
        let offset = self.fetch_offset(source_epoch);
        self.source_end = Some(high_watermark);
        if offset > self.position && log_start < offset {
            // This leader still has records that the one before had deleted.
            self.source_start = log_start;
            return Ok(None);
        }
        let batches = parse(records, offset)?;
        if !self.is_verified_in(source_epoch) && !self.verify(&batches, standing)? {
            return Ok(None);
        }
        (self.verified_in, self.source_start) = (Some(source_epoch), log_start);
        let mut append =
            Append { base_offset: self.position, skip_to: self.position, batches: Vec::new() };
        let mut copy = self.clone();
        let planned = copy.plan(&mut append, batches, self.is_stale(now_ms, standing));
        if copy.position == self.position {
            planned?;
            // Only an empty log shows that nothing lies between here and its end.
            if log_start == high_watermark && log_start > self.position {
                copy.skip(&mut append, log_start)?;
            }
        }
        *self = copy;
        // A leader whose high watermark is behind the copy does not know yet what is committed.
        if high_watermark >= self.position {
            self.mark.get_or_insert((high_watermark, asked_ms));
        }
        Ok((self.position > append.base_offset).then_some(append))
    }

    /// Whether the comparison has an outcome. It has none until the source serves the last batch.
    fn verify(&mut self, batches: &[Batch], standing: Standing) -> Result<bool, Halt> {
        let Some(last) = self.last else { return Ok(true) };
        let Some(Batch { header: theirs, .. }) = batches.first() else { return Ok(false) };
        let has_epoch = self.has_source_epoch && theirs.leader_epoch == last.leader_epoch;
        let covers = theirs.base_offset <= last.last_offset();
        let origin = |it: &BatchHeader| {
            let producer = (it.producer_id, it.producer_epoch, it.base_sequence);
            (it.base_offset, it.last_offset_delta, it.is_control(), producer)
        };
        // One leader writes an epoch, and it only appends.
        let is_same = has_epoch
            || (!self.has_source_epoch
                && covers
                && theirs.crc == last.crc
                && origin(theirs) == origin(&last));
        let is_rewritten = |it: &BatchHeader| is_thinned(it) || it.delete_horizon().is_some();
        let may_be_compacted = !covers
            || theirs.record_count == 0
            || (origin(theirs) == origin(&last) && (is_rewritten(theirs) || is_rewritten(&last)));
        if !is_same && (!may_be_compacted || (self.has_source_epoch && covers)) {
            return Err(Halt::Diverged(last.last_offset()));
        }
        if is_same && covers {
            (self.last, self.has_source_epoch) =
                (Some(BatchHeader { leader_epoch: theirs.leader_epoch, ..last }), true);
        } else if !is_same {
            self.give_up_comparing(last.last_offset(), true, standing)?;
        }
        Ok(true)
    }

    /// `matters`: whether the source may still have records that the copy has too.
    fn give_up_comparing(
        &mut self,
        offset: Offset,
        matters: bool,
        standing: Standing,
    ) -> Result<(), Halt> {
        if standing.complete_ms.is_none() {
            return Err(Halt::Unmatched(offset));
        }
        self.unverified_at = matters.then_some(offset).or(self.unverified_at);
        Ok(())
    }

    /// Whether the source may have removed a tombstone whose key the copy has.
    fn is_stale(&self, now_ms: TimestampMs, standing: Standing) -> bool {
        let (Some(last), Some(kept_ms)) = (self.last, standing.tombstones_kept_ms) else {
            return false;
        };
        let complete_ms = self.complete_ms.max(standing.complete_ms).unwrap_or(last.max_timestamp);
        now_ms >= complete_ms.saturating_add_unsigned(kept_ms)
    }

    /// Adds batches to the append, up to the first that cannot be copied.
    fn plan(
        &mut self,
        append: &mut Append,
        batches: Vec<Batch>,
        is_stale: bool,
    ) -> Result<(), Halt> {
        let mut bytes = 0;
        for batch in batches {
            let header = batch.header;
            if header.next_offset() <= append.base_offset {
                continue;
            }
            // An empty batch is like a gap: compaction on either side may have merged it with others.
            let start =
                if header.record_count == 0 { header.next_offset() } else { header.base_offset };
            if start < self.position {
                return Err(Halt::Diverged(start));
            }
            check(&batch).map_err(|error| Halt::Unsupported(header.base_offset, error))?;
            if self.position == append.base_offset && self.position < self.source_start.min(start) {
                self.skip(append, self.source_start.min(start))?;
            }
            if is_stale && (start > self.position || is_thinned(&header)) {
                return Err(Halt::Stale(self.position));
            }
            if start - self.position > GAP_MAX {
                return Err(Halt::Gap(start));
            }
            let added = append.batches.len();
            append.batches.extend(fillers(self.position..start));
            self.position = header.next_offset();
            if header.record_count > 0 {
                (self.last, self.has_source_epoch) = (Some(header), true);
                append.batches.push(batch);
            }
            bytes += append.batches[added..].iter().map(|it| it.bytes().len()).sum::<usize>();
            if bytes >= APPEND_BYTES {
                break;
            }
        }
        Ok(())
    }

    fn skip(&mut self, append: &mut Append, to: Offset) -> Result<(), Halt> {
        if to - self.position > GAP_MAX {
            return Err(Halt::Gap(to));
        }
        // A new copy starts where the source does, and misses nothing.
        if self.position > 0 {
            self.missed = Some((self.position, to));
        }
        (self.position, append.skip_to, self.last) = (to, to, None);
        Ok(())
    }
}

fn is_thinned(header: &BatchHeader) -> bool {
    header.record_count <= header.last_offset_delta
}

/// The whole batches of a response. An invalid one is an error only at the front, so that those
/// before it are copied.
pub fn parse(mut records: Bytes, offset: Offset) -> Result<Vec<Batch>, Halt> {
    /// Messages of all formats have their version here, and may be shorter than a batch's header.
    const MAGIC_AT: usize = 16;
    let mut batches = Vec::new();
    loop {
        let parsed = match records.get(MAGIC_AT) {
            None => return Ok(batches),
            Some(2) => Batch::parse(&mut records),
            Some(magic) => Err(BatchError::UnsupportedMagic(*magic)),
        };
        match parsed {
            Ok(batch) => batches.push(batch),
            Err(BatchError::Truncated { .. }) => return Ok(batches),
            Err(error) if batches.is_empty() => return Err(Halt::Unsupported(offset, error)),
            Err(_) => return Ok(batches),
        }
    }
}

/// The source has validated the records, and the CRC shows that they are still the same.
fn check(batch: &Batch) -> Result<(), BatchError> {
    let header = &batch.header;
    let has_producer = header.producer_id > NO_PRODUCER_ID;
    if (has_producer && header.producer_epoch < 0) || (header.is_transactional() && !has_producer) {
        return Err(BatchError::Header("its producer id or epoch is negative"));
    }
    batch.verify_crc()
}
