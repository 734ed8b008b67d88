//! The offset range to read from each partition, and the progress through it.

use std::{collections::BTreeMap, sync::Arc};

use tidemark_client::{Admin, Isolation, OffsetSpec};
use tidemark_protocol::{Offset, PartitionIndex, TimestampMs};

use super::{omissions::Omissions, starts::UnknownStarts};
use crate::{
    exit::{CliError, Exit},
    position::{Extent, Point, Range},
    session,
};

/// The part of one partition to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slice {
    /// First offset to print.
    pub(crate) from: Offset,
    /// First offset not to print; `None`: no end.
    pub(crate) to: Option<Offset>,
    /// Everything below is read.
    pub(crate) next: Offset,
}

impl Slice {
    fn new(range: Range, extent: &Extent, ends: Ends) -> Self {
        let (from, to) = range.resolve(extent);
        let to = to.map(|to| if ends == Ends::Now { to.min(extent.end) } else { to });
        // If the offset does not exist yet, read from the end until it does.
        Self { from, to, next: from.min(extent.end) }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.to.is_some_and(|to| self.next >= to)
    }
}

/// What to do if a range ends beyond the last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ends {
    /// Stop at the last record.
    Now,
    /// Wait for the missing records.
    Eventually,
}

/// Start and end of partitions.
pub(super) type Extents = BTreeMap<(Arc<str>, PartitionIndex), (Offset, Offset)>;

/// The slices of all partitions.
#[derive(Debug)]
pub(crate) struct Slices {
    by_topic: BTreeMap<Arc<str>, BTreeMap<PartitionIndex, Slice>>,
    /// Sum of the first offsets, for the progress bar.
    first_sum: u64,
    pub(super) unknown_starts: UnknownStarts,
    pub(super) omissions: Omissions,
}

impl Slices {
    /// Looks up the range in every partition.
    pub(crate) async fn resolve(
        admin: &Admin,
        topics: &[String],
        only: &[PartitionIndex],
        range: Range,
        ends: Ends,
    ) -> Result<Self, CliError> {
        let slices = Self::look_up(admin, topics, only, range, ends, false).await?;
        slices.omissions.conclude()?;
        Ok(slices)
    }

    /// Like [`Self::resolve`], but a range with an end omits the partitions that cannot be read. With
    /// `may_lack_starts`, a log start that is unknown counts as 0.
    pub(super) async fn look_up(
        admin: &Admin,
        topics: &[String],
        only: &[PartitionIndex],
        range: Range,
        ends: Ends,
        may_lack_starts: bool,
    ) -> Result<Self, CliError> {
        let (mut by_topic, mut unknown_starts) = (BTreeMap::new(), UnknownStarts::default());
        let mut omissions = Omissions::default();
        for name in topics {
            let count = session::topic(admin, name).await?.partitions.len();
            if let Some(missing) = only.iter().find(|partition| **partition as usize >= count) {
                return Err(CliError::new(
                    Exit::NotFound,
                    format!("{name} has no partition {missing}: it has {count}"),
                ));
            }
            let mut partitions: Vec<PartitionIndex> = (0..)
                .take(count)
                .filter(|partition| only.is_empty() || only.contains(partition))
                .collect();
            if range.to.is_some() {
                partitions = omissions.probe(admin, name, &partitions).await?;
            }
            let starts = if may_lack_starts {
                unknown_starts.look_up(admin, name, &partitions).await?
            } else {
                offsets(admin, name, &partitions, OffsetSpec::Earliest).await?
            };
            let extents = extents_from(admin, name, &partitions, &starts, range).await?;
            let mut slices = BTreeMap::new();
            for (partition, extent) in partitions.into_iter().zip(&extents) {
                let slice = Slice::new(range, extent, ends);
                if ends == Ends::Now && slice.to == Some(extent.end) {
                    omissions.ends_at(name, partition, extent.end);
                }
                slices.insert(partition, slice);
            }
            by_topic.insert(name.as_str().into(), slices);
        }
        Ok(Self { unknown_starts, omissions, ..Self::new(by_topic) })
    }

    fn new(by_topic: BTreeMap<Arc<str>, BTreeMap<PartitionIndex, Slice>>) -> Self {
        let mut slices = Self {
            by_topic,
            first_sum: 0,
            unknown_starts: UnknownStarts::default(),
            omissions: Omissions::default(),
        };
        slices.first_sum = slices.all().map(|slice| slice.next).sum();
        slices
    }

    fn all(&self) -> impl Iterator<Item = &Slice> {
        self.by_topic.values().flat_map(BTreeMap::values)
    }

    pub(crate) fn slice(&mut self, topic: &str, partition: PartitionIndex) -> Option<&mut Slice> {
        self.by_topic.get_mut(topic)?.get_mut(&partition)
    }

    /// Partitions with records to read, and where to start.
    pub(crate) fn open(&self) -> impl Iterator<Item = (&str, PartitionIndex, Offset)> {
        self.by_topic.iter().flat_map(|(topic, slices)| {
            slices
                .iter()
                .filter(|(_, slice)| !slice.is_done())
                .map(|(partition, slice)| (&**topic, *partition, slice.next))
        })
    }

    /// Where the slices begin and end, or begin if they are endless.
    pub(super) fn extents(&self) -> Extents {
        let slices = self.by_topic.iter().flat_map(|(topic, slices)| {
            slices.iter().map(|(partition, slice)| ((topic.clone(), *partition), slice))
        });
        slices.map(|(place, slice)| (place, (slice.from, slice.to.unwrap_or(slice.from)))).collect()
    }

    /// Makes each slice begin at its end, without an end of its own.
    pub(super) fn follow(&mut self) {
        for slice in self.by_topic.values_mut().flat_map(BTreeMap::values_mut) {
            let from = slice.to.unwrap_or(slice.next);
            *slice = Slice { from, to: None, next: from };
        }
    }

    /// Moves the slices to the consumer's positions.
    pub(crate) fn advance(&mut self, position: impl Fn(&str, PartitionIndex) -> Option<Offset>) {
        for (topic, slices) in &mut self.by_topic {
            for (partition, slice) in slices {
                slice.next = slice.next.max(position(topic, *partition).unwrap_or(0));
            }
        }
    }

    /// Whether everything is read; never when following.
    pub(crate) fn is_done(&self) -> bool {
        self.all().all(Slice::is_done)
    }

    /// Number of offsets in all slices; `None` when following.
    pub(crate) fn record_count(&self) -> Option<u64> {
        self.all().map(|slice| Some(slice.to?.saturating_sub(slice.from))).sum()
    }

    /// Offsets read so far.
    pub(crate) fn passed(&self) -> u64 {
        self.all().map(|slice| slice.next).sum::<u64>().saturating_sub(self.first_sum)
    }
}

/// Start and end of each partition, and the offsets of the range's times.
pub async fn extents(
    admin: &Admin,
    topic: &str,
    partitions: &[PartitionIndex],
    range: Range,
) -> Result<Vec<Extent>, CliError> {
    let starts = offsets(admin, topic, partitions, OffsetSpec::Earliest).await?;
    extents_from(admin, topic, partitions, &starts, range).await
}

async fn extents_from(
    admin: &Admin,
    topic: &str,
    partitions: &[PartitionIndex],
    starts: &[Offset],
    range: Range,
) -> Result<Vec<Extent>, CliError> {
    let ends = offsets(admin, topic, partitions, OffsetSpec::Latest).await?;
    // A search among committed records would stop at an open transaction, although older records may follow it.
    let uncommitted = admin.clone().with_isolation(Isolation::ReadUncommitted);
    let from_times = times(&uncommitted, topic, partitions, range.from).await?;
    let to_times = times(admin, topic, partitions, range.to).await?;
    let extents = (0..partitions.len()).map(|at| Extent {
        start: starts[at],
        end: ends[at],
        from_time: from_times.as_ref().map(|offsets| offsets[at]),
        to_time: to_times.as_ref().map(|offsets| offsets[at]),
    });
    Ok(extents.collect())
}

async fn times(
    admin: &Admin,
    topic: &str,
    partitions: &[PartitionIndex],
    point: Option<Point>,
) -> Result<Option<Vec<Offset>>, CliError> {
    let time: Option<TimestampMs> = point.and_then(Point::time);
    match time {
        Some(timestamp_ms) => {
            Ok(Some(offsets(admin, topic, partitions, OffsetSpec::Timestamp(timestamp_ms)).await?))
        }
        None => Ok(None),
    }
}

/// Looks up one offset for each partition, in their order.
pub(super) async fn offsets(
    admin: &Admin,
    topic: &str,
    partitions: &[PartitionIndex],
    spec: OffsetSpec,
) -> Result<Vec<Offset>, CliError> {
    let questions: Vec<_> = partitions.iter().map(|partition| (topic, *partition, spec)).collect();
    let answers = admin.list_offsets(&questions).await?;
    let mut offsets = Vec::with_capacity(answers.len());
    for (answer, partition) in answers.into_iter().zip(partitions) {
        let place = format!("{topic}/{partition}");
        offsets.push(answer.map_err(|error| CliError::from(error).context(place))?.offset);
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTENT: Extent = Extent { start: 10, end: 20, from_time: None, to_time: None };

    fn slice(range: &str) -> Slice {
        Slice::new(Range::parse(range, 0).unwrap(), &EXTENT, Ends::Now)
    }

    #[test]
    fn a_slice_of_nothing_is_done_at_once_and_one_that_follows_never() {
        assert!(slice("end:end").is_done());
        assert!(!slice("end").is_done());
        assert!(!slice(":end").is_done());
    }

    #[test]
    fn an_offset_beyond_the_end_is_waited_for_from_the_end() {
        let slice = slice("25");
        assert_eq!((slice.from, slice.next, slice.to), (25, 20, None));
    }

    #[test]
    fn a_range_ends_with_the_last_record_unless_more_is_waited_for() {
        assert_eq!(slice("15:500").to, Some(20));
        assert!(slice("600:+2").is_done(), "nothing of it is there");
        let range = Range::parse("15:500", 0).unwrap();
        assert_eq!(Slice::new(range, &EXTENT, Ends::Eventually).to, Some(500));
    }

    #[test]
    fn progress_counts_offsets_over_all_partitions() {
        let partitions = BTreeMap::from([(0, slice(":end")), (1, slice("15:end"))]);
        let mut slices = Slices::new(BTreeMap::from([(Arc::from("t"), partitions)]));
        assert_eq!(slices.record_count(), Some(15));
        assert_eq!(slices.open().count(), 2);
        slices.slice("t", 0).unwrap().next = 20;
        assert_eq!(slices.passed(), 10);
        assert_eq!(slices.open().map(|(_, partition, _)| partition).collect::<Vec<_>>(), [1]);
        assert!(!slices.is_done());
    }
}
