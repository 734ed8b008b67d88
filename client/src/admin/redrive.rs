//! Redrive: makes a share group's failed records available again, those that it keeps and those that its dead
//! letters name.

mod kept;
mod letters;
mod originals;
mod recover;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidemark_protocol::{
    ErrorCode, Offset, PartitionIndex, TimestampMs, TopicPartition,
    messages::{ChangeQueueRecordsRequest, ChangeQueueRecordsResponse, RecordChange, RecordState},
    queue::DeadLetter,
};

use self::{
    kept::Pass,
    letters::Letters,
    recover::{Place, Recovered, Sources, place},
};
use super::Admin;
use crate::error::{AdminError, ConsumeError, ProduceError};

/// A redrive remembers about this many records, to recognize letters that a failover has written twice.
const REMEMBERED_MAX: usize = 1_000_000;

/// Which kept records and dead letters [`Admin::redrive`] takes. By default: all that were not redriven before.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each is an option")]
pub struct Redrive {
    /// Only those with this key. Letters must be copies.
    pub key: Option<Bytes>,
    /// Only those that were written before this time. A kept record counts from its own timestamp.
    pub before_ms: Option<TimestampMs>,
    /// Also those that were redriven before.
    pub again: bool,
    /// If a record was deleted, produce the letter's copy to its topic. All readers of the topic see that.
    pub republish: bool,
    /// Give up on those that would count as [`Redriven::missing`], so that they are no longer pending.
    pub forget_missing: bool,
    /// Count, but change nothing.
    pub dry_run: bool,
}

/// What became of the kept records and the dead letters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redriven {
    /// Their records are available again, at the same offsets.
    pub requeued: u64,
    /// The requeued records that may not have failed, because the group has merged ranges of kept
    /// records.
    pub uncertain: u64,
    /// Their records were in the queue already.
    pub unchanged: u64,
    /// Their copies were produced.
    pub republished: u64,
    /// Their records are deleted, or the group no longer reads the topic. They stay pending.
    pub missing: u64,
    /// The missing records that [`Redrive::republish`] would recover.
    pub republishable: u64,
    /// The missing records that [`Redrive::republish`] would recover once the group reads their
    /// topics.
    pub of_other_topics: u64,
    /// Their records belong to aborted transactions, so they are neither requeued nor republished.
    pub aborted: u64,
    /// They were given up, because of [`Redrive::forget_missing`].
    pub forgotten: u64,
}

/// A redrive failed. Repeating it continues where it stopped. It may requeue the records again that it
/// was working on.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RedriveError {
    #[error("no record could be read from {topic}/{partition} in time; try again")]
    TimedOut { topic: String, partition: PartitionIndex },
    #[error(
        "group {group:?} cannot remember more redriven letters between pending ones; republish or \
         forget the letters of deleted records, and redrive without a key"
    )]
    TooManyPending { group: String },
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error("cannot read the dead letters: {0}")]
    Consume(#[from] ConsumeError),
    #[error("cannot republish a dead letter: {0}")]
    Produce(#[from] ProduceError),
}

impl Admin {
    /// Makes a group's failed records available again, to that group only, with a delivery count of 0. It
    /// ends at those that exist when it begins, so records that fail again do not keep it running. The time
    /// limit applies to each step.
    ///
    /// The group remembers which letters were redriven. All others stay pending.
    pub async fn redrive(&self, group: &str, what: &Redrive) -> Result<Redriven, RedriveError> {
        let described = self.describe_queue(group).await?;
        let mut counts = Redriven::default();
        let states = match Letters::open(self, group, what.before_ms).await? {
            Some(letters) => {
                let sources = Sources::new(self, group, &described).await?;
                counts = Box::pin(Self::redrive_letters(group, letters, sources, what)).await?;
                // Parked records have letters.
                &[RecordState::Kept][..]
            }
            None => &[RecordState::Kept, RecordState::Parked],
        };
        let mut pass = Pass { admin: self, group, what, counts: &mut counts };
        for queue in &described.partitions {
            for state in states {
                Box::pin(pass.requeue(queue, *state)).await?;
            }
        }
        Ok(counts)
    }

    async fn redrive_letters(
        group: &str,
        mut letters: Letters<'_>,
        mut sources: Sources<'_>,
        what: &Redrive,
    ) -> Result<Redriven, RedriveError> {
        let marks = !what.dry_run;
        let mut recovered = Recovered::default();
        let mut seen = BTreeSet::new();
        while let Some(chunk) = letters.next(what.again).await? {
            if seen.len() > REMEMBERED_MAX {
                (seen, recovered.done) = Default::default();
            }
            sources.identify(&chunk.letters).await?;
            let mut wanted: Vec<_> = chunk.letters.iter().collect();
            wanted.retain(|(letter, record)| {
                (what.key.is_none() || what.key == record.key) && seen.insert(place(letter))
            });
            if marks && letters.room() <= chunk.letters.len() {
                let mut plan = Recovered::default();
                let dry = Redrive { dry_run: true, ..what.clone() };
                sources.recover(&wanted, &dry, &mut plan).await?;
                let is_done = |it: Place| plan.done.contains(&it) || recovered.done.contains(&it);
                if !letters.has_room(&chunk, &chunk.settled(|letter| is_done(place(letter)))) {
                    return Err(RedriveError::TooManyPending { group: group.to_owned() });
                }
            }
            let outcome = sources.recover(&wanted, what, &mut recovered).await;
            let settled = chunk.settled(|letter| recovered.done.contains(&place(letter)));
            let marked = if marks { letters.mark(&chunk, &settled).await } else { Ok(()) };
            outcome?;
            marked?;
        }
        Ok(recovered.counts)
    }

    /// Makes finished, failed and delayed records available, and marks their dead letters as redriven.
    ///
    /// If only the latter fails, as it does for a user who may not read the letters, the reason comes with
    /// the counts. A later [`Self::redrive`] then requeues these records again.
    pub async fn redrive_records(
        &self,
        group: &str,
        records: BTreeMap<TopicPartition, BTreeSet<Offset>>,
        dry_run: bool,
    ) -> Result<(Redriven, Option<RedriveError>), AdminError> {
        let described = self.describe_queue(group).await?;
        let mut sources = Sources::new(self, group, &described).await?;
        // First, so that the letter of a record that fails again stays pending.
        let letters = Letters::open(self, group, None).await;
        let mut counts = Redriven::default();
        let mut done = BTreeSet::new();
        let mut outcome = Ok(());
        for (id, offsets) in records {
            let name = group.to_owned();
            let list = offsets.iter().copied().collect();
            let mut request = ChangeQueueRecordsRequest::new(name, id, RecordChange::Requeue, list);
            (request.dry_run, request.ends_delays) = (dry_run, true);
            let response = match self.change_queue_records(request).await {
                Ok(response) => response,
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            };
            for offset in offsets {
                if response.changed.binary_search(&offset).is_ok() {
                    counts.requeued += 1;
                } else if response.aborted.binary_search(&offset).is_ok() {
                    counts.aborted += 1;
                } else if is_deleted(&response, offset) {
                    counts.missing += 1;
                    continue;
                } else {
                    counts.unchanged += 1;
                }
                done.insert((id, offset));
            }
        }
        let unmarked = match letters {
            _ if dry_run || done.is_empty() => None,
            Ok(Some(letters)) => Box::pin(mark_letters(letters, &mut sources, &done)).await.err(),
            Ok(None) => None,
            Err(RedriveError::Admin(error))
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition) =>
            {
                None
            }
            Err(error) => Some(error),
        };
        outcome.map(|()| (counts, unmarked))
    }
}

/// Marks the pending letters of these records as redriven.
async fn mark_letters(
    mut letters: Letters<'_>,
    sources: &mut Sources<'_>,
    records: &BTreeSet<Place>,
) -> Result<(), RedriveError> {
    while let Some(chunk) = letters.next(false).await? {
        sources.identify(&chunk.letters).await?;
        let is_done = |letter: &DeadLetter| {
            sources.partition_of(letter).is_some_and(|id| records.contains(&(id, letter.offset)))
        };
        if chunk.letters.iter().any(|(letter, _)| is_done(letter)) {
            let settled = chunk.settled(is_done);
            letters.mark(&chunk, &settled).await?;
        }
    }
    Ok(())
}

/// Whether an offset that was not requeued has no record.
fn is_deleted(response: &ChangeQueueRecordsResponse, offset: Offset) -> bool {
    offset < response.log_start_offset || response.absent.binary_search(&offset).is_ok()
}
