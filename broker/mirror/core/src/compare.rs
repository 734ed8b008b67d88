//! Compares batches of a copy with those of its source. Compaction may have rewritten either.

use std::iter::Peekable;

use tidemark_protocol::{
    Offset,
    batch::{Batch, BatchError, NO_PRODUCER_ID, Record},
};

/// What two parts of logs have in common.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Records that both have, with the same content.
    pub equal: u64,
    /// The first offset at which both have a record, but not the same.
    pub different: Option<Offset>,
    /// The first offset at which only one has a record.
    pub one_sided: Option<Offset>,
}

/// Whether two batches have the same offsets and bytes, apart from the leader epoch.
pub fn is_identical(one: &Batch, other: &Batch) -> bool {
    let covered =
        |batch: &Batch| batch.bytes().slice(tidemark_protocol::batch::BatchHeader::CRC_FROM..);
    one.header.base_offset == other.header.base_offset && covered(one) == covered(other)
}

/// Compares the batches that begin in a range of offsets. Only those that differ are decompressed,
/// and they may be large.
pub fn batches(
    local: &[Batch],
    source: &[Batch],
    offsets: std::ops::Range<Offset>,
) -> Result<Comparison, BatchError> {
    let counts =
        |it: &&Batch| it.header.record_count > 0 && offsets.contains(&it.header.base_offset);
    let mut local = local.iter().filter(counts).peekable();
    let mut source = source.iter().filter(counts).peekable();
    let mut comparison = Comparison::default();
    while let (Some(&one), Some(&other)) = (local.peek(), source.peek()) {
        let (ours, theirs) = (&one.header, &other.header);
        let (first, end) = (
            ours.base_offset.min(theirs.base_offset),
            ours.next_offset().min(theirs.next_offset()),
        );
        if is_identical(one, other) {
            comparison.equal += u64::from(ours.record_count);
        } else if ours.base_offset < end && theirs.base_offset < end {
            comparison.add_records(one, other)?;
        } else {
            comparison.one_sided = comparison.one_sided.or(Some(first));
        }
        local.next_if(|it| it.header.next_offset() == end);
        source.next_if(|it| it.header.next_offset() == end);
    }
    let rest = local.next().or(source.next()).map(|it| it.header.base_offset);
    comparison.one_sided = comparison.one_sided.or(rest);
    Ok(comparison)
}

impl Comparison {
    fn add_records(&mut self, one: &Batch, other: &Batch) -> Result<(), BatchError> {
        let origin = |Batch { header, .. }: &Batch| {
            let producer = (header.producer_id, header.producer_epoch, header.base_sequence);
            // Compaction shortens a compressed message of an old format, which has no producer.
            let offsets = (header.base_offset, header.last_offset_delta);
            (
                (header.producer_id > NO_PRODUCER_ID).then_some(offsets),
                header.is_control(),
                producer,
            )
        };
        if origin(one) != origin(other) {
            self.different = self.different.or(Some(one.header.base_offset));
            return Ok(());
        }
        // Compaction sets a delete horizon in a marker, which may move its timestamp.
        let is_equal = |ours: Record, theirs: Record| {
            let timestamp_ms =
                if one.header.is_control() { ours.timestamp_ms } else { theirs.timestamp_ms };
            ours == Record { timestamp_ms, ..theirs }
        };
        let mut ours = one.records()?.into_iter().peekable();
        let mut theirs = other.records()?.into_iter().peekable();
        while let Some((offset, pair)) = next(&mut ours, &mut theirs, |record| record.offset) {
            match pair.map(|(ours, theirs)| is_equal(ours, theirs)) {
                Some(true) => self.equal += 1,
                Some(false) => self.different = self.different.or(Some(offset)),
                None => self.one_sided = self.one_sided.or(Some(offset)),
            }
        }
        Ok(())
    }
}

/// The lowest offset of two sorted sequences, and the items of both if both have it.
fn next<T>(
    one: &mut Peekable<impl Iterator<Item = T>>,
    other: &mut Peekable<impl Iterator<Item = T>>,
    offset: impl Fn(&T) -> Offset,
) -> Option<(Offset, Option<(T, T)>)> {
    let lowest = one.peek().into_iter().chain(other.peek()).map(&offset).min()?;
    let is_next = |item: &T| offset(item) == lowest;
    Some((lowest, one.next_if(is_next).zip(other.next_if(is_next))))
}
