//! Answers of the leaders here to a follower, one in each partition: which of two counts, and what
//! an answer consists of. Sessions carry them.

use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{ReplicaPush, ReplicaRefusal},
};
use tidemark_replication::{FetchId, ReplicaId};
use tidemark_storage::disk::FileSlice;

use crate::{
    metrics::Metrics,
    partitions::{
        reads::{self, ColdReads},
        registry::PartitionRegistry,
        shard::Moved,
        view::PartitionView,
    },
};

/// What a leader has for a follower in one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaAnswer {
    to: FetchId,
    pub(super) due: Due,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    /// Batches from `offset` on.
    Batches { offset: Offset },
    /// No batches, and why.
    Refusal(ReplicaRefusal),
    /// Only the watermark or the log start has moved; the question stays open.
    Moved(Moved),
}

/// What answers are read from.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) partitions: &'a PartitionRegistry,
    pub(crate) cold_reads: &'a ColdReads,
    pub(crate) metrics: &'a Metrics,
}

impl ReplicaAnswer {
    pub(crate) fn new(to: FetchId, due: Due) -> Self {
        Self { to, due }
    }

    /// The partition is not here: it was deleted, or is not open yet. The follower asks again, or
    /// learns it from the controller.
    pub(crate) fn unknown_partition(to: FetchId) -> Self {
        let code = ErrorCode::UnknownTopicOrPartition;
        Self::new(to, Due::Refusal(ReplicaRefusal::Error { code }))
    }

    pub(crate) fn follower(&self) -> ReplicaId {
        self.to.follower
    }

    /// Whether this answer stays due, and `newer` is dropped.
    ///
    /// What has moved goes along with an answer to the same question. And a leader that has refused
    /// a question, because it does not know its epoch yet, may still have batches for the epoch
    /// before: the follower waits for the refusal, and would wait for ever.
    pub(crate) fn stays(&self, newer: &Self) -> bool {
        let question = |answer: &Self| (answer.to.leader_epoch, answer.to.round);
        let (before, now) = (question(self), question(newer));
        let is_moved = |answer: &Self| matches!(answer.due, Due::Moved(_));
        before > now || before == now && is_moved(newer) && !is_moved(self)
    }

    /// The answer as it is sent, with up to about `bytes_max` of batches, at least one.
    pub(crate) async fn read(
        self,
        partition: TopicPartition,
        source: Source<'_>,
        bytes_max: usize,
    ) -> (ReplicaPush, FileSlice) {
        let mut push = ReplicaPush {
            partition,
            leader_epoch: self.to.leader_epoch,
            round: self.to.round,
            high_watermark: 0,
            log_start_offset: 0,
            removals_end: 0,
            batch_bytes: 0,
            refusal: None,
        };
        let offset = match self.due {
            Due::Batches { offset } => offset,
            Due::Moved(moved) => {
                push.high_watermark = moved.high_watermark;
                push.log_start_offset = moved.log_start_offset;
                return (push, FileSlice::default());
            }
            Due::Refusal(refusal) => {
                push.refusal = Some(refusal);
                return (push, FileSlice::default());
            }
        };
        let Source { partitions, cold_reads, metrics } = source;
        let Some(view) = partitions.get(partition) else {
            let code = ErrorCode::UnknownTopicOrPartition;
            push.refusal = Some(ReplicaRefusal::Error { code });
            return (push, FileSlice::default());
        };
        let epoch = self.to.leader_epoch;
        match reads::read_for_replica(cold_reads, &view, epoch, offset, bytes_max, metrics).await {
            Ok(read) => {
                push.high_watermark = read.high_watermark;
                push.log_start_offset = read.log_start_offset;
                push.removals_end = view.reader.removals_end();
                push.batch_bytes =
                    u32::try_from(read.bytes.len()).expect("a segment is shorter than 4 GiB");
                metrics.cluster().sent(read.bytes.len() as u64);
                (push, read.bytes)
            }
            Err(failure) => {
                push.refusal = Some(refusal(&view, &failure));
                (push, FileSlice::default())
            }
        }
    }
}

fn refusal(view: &PartitionView, failure: &Failure) -> ReplicaRefusal {
    match failure.code {
        ErrorCode::OffsetOutOfRange => ReplicaRefusal::OutOfRange {
            log_start_offset: view.reader.log_start_offset(),
            log_end_offset: view.reader.log_end_offset(),
        },
        code => ReplicaRefusal::Error { code },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: ReplicaId = ReplicaId { broker_id: 2, broker_epoch: 7 };
    const BATCHES: Due = Due::Batches { offset: 3 };
    const MOVED: Due = Due::Moved(Moved { high_watermark: 1, log_start_offset: 0 });

    fn answer(leader_epoch: u32, round: u64, due: Due) -> ReplicaAnswer {
        ReplicaAnswer::new(FetchId { follower: FOLLOWER, leader_epoch, round }, due)
    }

    #[test]
    fn the_answer_to_a_later_question_is_not_replaced() {
        let refusal = Due::Refusal(ReplicaRefusal::Error { code: ErrorCode::UnknownLeaderEpoch });
        let (late, soon) = (answer(4, 8, BATCHES), answer(5, 9, refusal));
        assert!(soon.stays(&late), "the follower waits for an answer in epoch 5");
        assert!(!late.stays(&soon));
        assert!(soon.stays(&answer(4, 8, MOVED)));
    }

    #[test]
    fn what_has_moved_goes_along_with_the_answer_to_the_same_question() {
        let batches = answer(4, 8, BATCHES);
        assert!(batches.stays(&answer(4, 8, MOVED)));
        assert!(!answer(4, 8, MOVED).stays(&batches));
        assert!(!answer(4, 8, MOVED).stays(&answer(4, 8, MOVED)), "the newest counts");
        assert!(!batches.stays(&answer(4, 9, MOVED)));
    }
}
