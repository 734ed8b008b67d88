//! Copies one partition, for one local leader epoch.
//!
//! The position is the end of the local log, so there is no checkpoint. Whenever the leader of either
//! side is new or a fetch has failed, the copy fetches its last batch again and checks that the source still has it.
//! Without topic ids and leader epochs, no response shows that the log is still the same. The copy of
//! such an *anonymous* source checks its last batch before every append.
//!
//! Invariants:
//!
//! 1. An append continues the local log without a gap, so nothing is truncated or overwritten.
//! 2. Nothing is appended before the copy is compared with the source's leader. Where there is nothing to
//!    compare, the copy stops or has a finding.
//! 3. A copy whose keys are unchecked does not become complete.
//! 4. A pending check of keys ends only with an audit that covers it.

mod keys;

use bytes::Bytes;
use tidemark_protocol::{
    Offset, TimestampMs,
    batch::{Batch, BatchError, BatchHeader, NO_PRODUCER_ID, fillers, is_barrier},
};

use self::keys::KeyChecks;
use crate::{Halt, compare::Comparison, kafka::Fetched};

/// The widest gap that is filled. It takes 16,384 empty batches.
const GAP_MAX: u64 = 1 << 45;
/// An append ends after the batch that exceeds this.
const APPEND_BYTES: usize = 16 << 20;
/// A source that was not heard for this long may have had other settings meanwhile.
const UNSEEN_MS: TimestampMs = 5_000;
/// Messages of all formats have their version here, and may be shorter than a batch's header.
pub(crate) const MAGIC_AT: usize = 16;
/// The leader epoch of a batch that was converted from an old format.
const NO_EPOCH: u32 = u32::MAX;

/// What the metadata says about the topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// When all partitions had everything that the source had then. `None` for an adopted topic
    /// that has yet to catch up.
    pub complete_ms: Option<TimestampMs>,
    /// `delete.retention.ms`, if the topic is compacted.
    pub tombstones_kept_ms: Option<u64>,
    /// Whether the topic has never been complete. Such a copy continues although it may miss
    /// tombstones, and looks for deleted keys once it has caught up.
    pub is_first_copy: bool,
    /// Whether the source would answer for another topic of this name, or for a truncated log.
    pub is_anonymous: bool,
}

impl Standing {
    pub fn new(complete_ms: Option<TimestampMs>, tombstones_kept_ms: Option<u64>) -> Self {
        Self { complete_ms, tombstones_kept_ms, is_first_copy: false, is_anonymous: false }
    }
}

/// Batches that continue the local log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

    fn end(&self) -> Offset {
        self.batches.iter().fold(self.skip_to, |end, Batch { header, .. }| {
            assert_eq!(header.base_offset, end, "invariant 1");
            header.next_offset()
        })
    }
}

/// The last batch of a copy, as a fetch names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    pub offset: Offset,
    /// Enough for the batch as the source has it.
    pub max_bytes: u32,
}

/// A comparison with the source that needs the records of the local log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    /// Headers did not show whether the source has the last batch, which begins at this offset. `None`:
    /// the copy has no records. Nothing is copied until [`PartitionCopy::compared`].
    Records(Option<Offset>),
    /// The copy may lack tombstones. It is not complete until [`PartitionCopy::keys_checked`].
    DeletedKeys,
    /// It has missed tombstones only if the source kept them for less long during an interruption.
    /// Only a key that is certainly deleted counts.
    PurgedKeys,
}

/// The offset and the CRC of what the source has in the place of the last batch.
type Substitute = (Offset, u32);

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
    /// One that waits for a comparison of records, and one that has passed it.
    doubted: Option<Substitute>,
    accepted: Option<Substitute>,
    /// When the first records of an empty log were asked for. They cannot lack an earlier tombstone.
    began_ms: Option<TimestampMs>,
    keys: KeyChecks,
    /// When the source last responded.
    heard_ms: Option<TimestampMs>,
    /// Whether the next fetch asks for the position, to learn if the source's log ends before it.
    probes_end: bool,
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
            doubted: None,
            accepted: None,
            began_ms: None,
            keys: KeyChecks::default(),
            heard_ms: None,
            probes_end: false,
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
        let unverified =
            self.last.filter(|_| !self.is_verified_in(source_epoch) && !self.probes_end);
        unverified.map_or(self.position.max(self.source_start), |last| last.last_offset())
    }

    /// The local high watermark has risen.
    pub fn committed(&mut self, high_watermark: Offset) {
        if let Some((_, ms)) = self.mark.take_if(|(end, _)| *end <= high_watermark) {
            self.keys.has_caught_up = true;
            self.complete_ms = self.keys.unchecked_to.is_none().then_some(ms).or(self.complete_ms);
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
        let was_probe = std::mem::take(&mut self.probes_end);
        if log_start <= offset {
            // The offset is beyond the log end. An epoch can have a lower start than the one before.
            if offset > self.position {
                self.source_start = log_start;
                return Ok(());
            }
            return Err(Halt::Diverged(offset));
        }
        if was_probe {
            return Ok(());
        }
        if !self.is_verified_in(source_epoch) && self.last.is_some() {
            self.give_up_comparing(offset, log_start < self.position, standing)?;
        }
        (self.verified_in, self.source_start) = (Some(source_epoch), log_start);
        Ok(())
    }

    /// Notes the high watermark of a response whose records are not taken.
    pub fn note_source_end(&mut self, high_watermark: Offset) {
        self.source_end = Some(high_watermark);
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
        let was_unseen = self.heard_ms.replace(now_ms).is_none_or(|ms| now_ms - ms > UNSEEN_MS);
        if was_unseen && self.last.is_some() && standing.tombstones_kept_ms.is_some() {
            self.keys.interrupted(high_watermark);
        }
        if std::mem::take(&mut self.probes_end) {
            return Ok(None);
        }
        if offset > self.position && log_start < offset {
            // This leader still has records that the one before had deleted.
            self.source_start = log_start;
            return Ok(None);
        }
        let is_verified = self.is_verified_in(source_epoch);
        if standing.is_anonymous && is_verified && log_start < self.source_start {
            // One leader never lowers the start of a log.
            (self.verified_in, self.source_start) = (None, log_start);
            return Ok(None);
        }
        let batches = parse(records, offset)?;
        if !is_verified && !self.verify(&batches, log_start, standing)? {
            // The high watermark of a new leader may only be late, but the end of its log is not.
            self.probes_end = batches.is_empty() && high_watermark < self.position;
            return Ok(None);
        }
        if !is_verified && standing.complete_ms.is_none() {
            self.match_empty_end(&batches, log_start)?;
        }
        let is_stale = self.is_stale(now_ms, standing);
        let is_inherited =
            self.began_ms.is_none() && !self.keys.has_caught_up && self.complete_ms.is_none();
        if is_stale && standing.is_first_copy && is_inherited {
            // An earlier leader may have filled gaps without checking the keys.
            self.keys.unchecked_to.get_or_insert(self.position);
        }
        if self.position == 0 {
            self.began_ms = Some(asked_ms);
        }
        (self.verified_in, self.source_start) = (Some(source_epoch), log_start);
        let mut append =
            Append { base_offset: self.position, skip_to: self.position, batches: Vec::new() };
        let mut copy = self.clone();
        let planned = copy.plan(&mut append, batches, is_stale, standing);
        if copy.position == self.position {
            planned?;
            // Only an empty log shows that nothing lies between here and its end.
            if log_start == high_watermark && log_start > self.position {
                copy.skip(&mut append, log_start)?;
            }
        }
        *self = copy;
        assert_eq!(append.end(), self.position, "invariant 1");
        // A leader whose high watermark is behind the copy does not know yet what is committed.
        if high_watermark >= self.position {
            self.mark.get_or_insert((high_watermark, asked_ms));
        }
        Ok((self.position > append.base_offset).then_some(append))
    }

    /// Whether the comparison has an outcome. It has none until the source serves the last batch.
    fn verify(
        &mut self,
        batches: &[Batch],
        log_start: Offset,
        standing: Standing,
    ) -> Result<bool, Halt> {
        let Some(last) = self.last else {
            if log_start < self.position && standing.is_anonymous {
                return Ok(self.is_accepted((log_start, 0)));
            }
            // An adopted log stops instead, in `match_empty_end`.
            if log_start < self.position && standing.complete_ms.is_some() {
                self.unverified_at = Some(self.position - 1);
            }
            return Ok(true);
        };
        let Some(Batch { header: theirs, .. }) = batches.first() else { return Ok(false) };
        // The epochs of a topic that is created again start from zero too.
        let has_epochs = self.has_source_epoch
            && !standing.is_anonymous
            && ![theirs.leader_epoch, last.leader_epoch].contains(&NO_EPOCH);
        let has_epoch = has_epochs && theirs.leader_epoch == last.leader_epoch;
        let covers = theirs.base_offset <= last.last_offset();
        let origin = |it: &BatchHeader| {
            let producer = (it.producer_id, it.producer_epoch, it.base_sequence);
            (it.base_offset, it.last_offset_delta, it.is_control(), producer)
        };
        // One leader writes an epoch, and it only appends, unless its disk was put back to a snapshot.
        if has_epoch && covers && theirs.crc != last.crc && theirs.record_count > 0 {
            return Ok(self.is_accepted((theirs.base_offset, theirs.crc)));
        }
        let is_same = has_epoch
            || (!has_epochs && covers && theirs.crc == last.crc && origin(theirs) == origin(&last));
        let is_rewritten = |it: &BatchHeader| is_thinned(it) || it.delete_horizon().is_some();
        let is_removed = !covers || theirs.record_count == 0;
        let may_be_thinned = !is_removed
            && origin(theirs) == origin(&last)
            && (is_rewritten(theirs) || is_rewritten(&last));
        let may_be_compacted = is_removed || may_be_thinned;
        // The source was promoted at this very offset, so it had copied all of this log.
        let is_promotion = |it: &Batch| it.header.base_offset == self.position && is_barrier(it);
        if may_be_compacted && standing.complete_ms.is_none() && batches.iter().any(is_promotion) {
            return Ok(true);
        }
        // A converted batch has another CRC after compaction or with another compressor, and since
        // Kafka 4.0 compaction converts messages itself.
        let is_plain = last.producer_id == NO_PRODUCER_ID && theirs.producer_id == NO_PRODUCER_ID;
        let may_be_converted = theirs.leader_epoch == NO_EPOCH
            || (!has_epochs
                && is_plain
                && !may_be_compacted
                && standing.tombstones_kept_ms.is_some());
        let needs_records = may_be_converted
            || (may_be_thinned && !has_epochs)
            || (may_be_compacted && standing.is_anonymous);
        if !is_same && needs_records {
            return Ok(self.is_accepted((theirs.base_offset, theirs.crc)));
        }
        if !is_same && (!may_be_compacted || (has_epochs && covers)) {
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

    /// An adopted log may end in offsets whose records were deleted here. They may have been other
    /// records than the source's, which would never be copied.
    fn match_empty_end(&self, batches: &[Batch], log_start: Offset) -> Result<(), Halt> {
        let mut from = self.last.map_or(0, |last| last.next_offset()).max(log_start);
        for Batch { header, .. } in batches.iter().filter(|_| self.last.is_some()) {
            if header.next_offset() > from {
                from = if header.record_count == 0 {
                    header.next_offset()
                } else {
                    from.max(header.base_offset)
                };
                if header.record_count > 0 {
                    break;
                }
            }
        }
        if from < self.position { Err(Halt::Emptied(from)) } else { Ok(()) }
    }

    /// Whether a comparison of records has passed for this batch. If not, one becomes due.
    fn is_accepted(&mut self, substitute: Substitute) -> bool {
        self.doubted = Some(substitute).filter(|it| self.accepted != Some(*it));
        self.doubted.is_none()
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
        let complete_ms = self.complete_ms.max(self.began_ms).max(standing.complete_ms);
        let complete_ms = complete_ms.unwrap_or(last.max_timestamp);
        now_ms >= complete_ms.saturating_add_unsigned(kept_ms)
    }

    /// Adds batches to the append, up to the first that cannot be copied.
    fn plan(
        &mut self,
        append: &mut Append,
        batches: Vec<Batch>,
        is_stale: bool,
        standing: Standing,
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
            let is_compacted = start > self.position || is_thinned(&header);
            if is_compacted {
                self.keys.passed_gap(self.position..header.next_offset());
            }
            if is_stale && is_compacted {
                if !standing.is_first_copy || self.complete_ms.is_some() {
                    return Err(Halt::Stale(self.position));
                }
                self.keys.passed_stale_gap(header.next_offset(), self.source_end.unwrap_or(0));
            }
            if start - self.position > GAP_MAX {
                return Err(Halt::Gap(start));
            }
            let added = append.batches.len();
            append.batches.extend(fillers(self.position..start));
            self.position = header.next_offset();
            if header.record_count > 0 {
                (self.last, self.has_source_epoch, self.accepted) = (Some(header), true, None);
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

    /// The source's log may have been replaced, so the next fetch begins with the last batch.
    pub fn distrust(&mut self) {
        self.verified_in = None;
    }

    /// What an anonymous source must still have after it has sent records from the fetch offset on.
    pub fn witness(&self, source_epoch: i32) -> Option<Witness> {
        let last = self.last.filter(|_| self.is_verified_in(source_epoch))?;
        // The source's compressor may be worse, and an old format has more bytes for each record.
        let bytes = if last.leader_epoch == NO_EPOCH {
            2 * last.batch_bytes + 32 * last.record_count as usize
        } else {
            last.batch_bytes
        };
        Some(Witness {
            offset: last.last_offset(),
            max_bytes: bytes.try_into().unwrap_or(u32::MAX),
        })
    }

    /// Takes the response to a fetch of the [witness](Self::witness). Returns whether the records that
    /// were fetched before it continue the copy.
    pub fn confirm(&mut self, fetched: Fetched, standing: Standing) -> Result<bool, Halt> {
        let verified_in = self.verified_in.take();
        let batches = parse(fetched.records, self.last.map_or(0, |last| last.last_offset()))?;
        let is_confirmed = self.verify(&batches, fetched.log_start, standing)?;
        self.verified_in = verified_in.filter(|_| is_confirmed);
        Ok(is_confirmed)
    }

    /// The comparison that is due, if the local log is committed up to this offset.
    pub fn audit(&self, high_watermark: Offset) -> Option<Audit> {
        if self.doubted.is_some() {
            let from = self.last.map(|last| last.base_offset);
            return (high_watermark >= self.position).then_some(Audit::Records(from));
        }
        self.keys.audit(high_watermark).filter(|_| self.verified_in.is_some())
    }

    /// Whether [`Audit::PurgedKeys`] has yet to pass.
    pub fn is_suspect(&self) -> bool {
        self.keys.suspect_to.is_some()
    }

    /// Whether fetching waits for [`Audit::Records`].
    pub fn is_in_doubt(&self) -> bool {
        self.doubted.is_some()
    }

    /// Whether the copy is known to be a prefix of the source's log, without keys that it has deleted.
    pub fn is_audited(&self) -> bool {
        self.doubted.is_none() && self.keys.unchecked_to.is_none()
    }

    /// Takes the outcome of [`Audit::Records`]. Only equal records of the last batch count.
    pub fn compared(&mut self, found: Comparison, standing: Standing) -> Result<(), Halt> {
        let one_sided = found.one_sided.filter(|_| standing.tombstones_kept_ms.is_none());
        if let Some(offset) = found.different.or(one_sided) {
            return Err(Halt::Diverged(offset));
        }
        if found.equal == 0 {
            let offset = self.last.map_or(self.position - 1, |last| last.last_offset());
            self.give_up_comparing(offset, true, standing)?;
        }
        self.accepted = self.doubted.take();
        Ok(())
    }
}

fn is_thinned(header: &BatchHeader) -> bool {
    header.record_count <= header.last_offset_delta
}

/// The whole batches of a response. An invalid one is an error only at the front, so that those
/// before it are copied.
pub fn parse(mut records: Bytes, offset: Offset) -> Result<Vec<Batch>, Halt> {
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
