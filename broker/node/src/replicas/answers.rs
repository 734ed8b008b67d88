//! A leader's pending response to a follower, one per partition: decides which of two to keep, and
//! reads its batches.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_partitions::{
    loss_reports::encode_end,
    reads::{self, ColdReads, Read},
    shard::{Command, Moved},
    view::PartitionView,
};
use tidemark_protocol::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{ReplicaPush, ReplicaRefusal},
};
use tidemark_replication::{FetchId, ReplicaId};
use tidemark_runtime::metrics::Metrics;
use tidemark_storage::disk::FileSlice;

use super::push::PushedAnswer;

/// The response that a leader owes a follower for one partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaAnswer {
    pub(super) to: FetchId,
    pub(super) due: Due,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    /// Batches from `offset` on.
    Batches { offset: Offset },
    /// The reason why the fetch is rejected.
    Refusal(ReplicaRefusal),
    /// The fetch is rejected until the follower has stored this unconfirmed end.
    UnconfirmedEnd(Offset),
    /// Only the high watermark or the log start has moved. The fetch remains pending.
    Moved(Moved),
}

/// The components from which responses are read.
#[derive(Clone, Copy)]
pub(crate) struct PushSource<'a> {
    /// `None` if the partition is not here. A response with only new offsets does not need it.
    pub view: Option<&'a Arc<PartitionView>>,
    pub cold_reads: &'a ColdReads,
    pub metrics: &'a Metrics,
}

impl ReplicaAnswer {
    pub(crate) fn new(to: FetchId, due: Due) -> Self {
        Self { to, due }
    }

    pub(super) fn is_moved(&self) -> bool {
        matches!(self.due, Due::Moved(_))
    }

    pub(crate) fn follower(&self) -> ReplicaId {
        self.to.follower
    }

    /// Whether this response is kept, and `newer` is dropped.
    ///
    /// A full response to the same fetch already includes the new offsets. A response to an earlier fetch must not
    /// replace one to a later fetch: a leader that has rejected an epoch as unknown may still have batches for the
    /// previous one, and the follower would wait for the rejection forever.
    pub(crate) fn stays(&self, newer: &Self) -> bool {
        let fetch = |answer: &Self| (answer.to.leader_epoch, answer.to.round);
        let (before, now) = (fetch(self), fetch(newer));
        before > now || before == now && newer.is_moved() && !self.is_moved()
    }

    /// Builds the response, with at least one batch and up to about `bytes_max` of them.
    pub(crate) async fn read(
        self,
        partition: TopicPartition,
        source: PushSource<'_>,
        bytes_max: usize,
    ) -> PushedAnswer {
        let PushSource { view, cold_reads, metrics } = source;
        let push = ReplicaPush {
            partition,
            leader_epoch: self.to.leader_epoch,
            round: self.to.round,
            high_watermark: 0,
            log_start_offset: 0,
            removals_end: 0,
            batch_bytes: 0,
            refusal: None,
        };
        let with = |push, batches| explained(push, batches, view);
        let refused_with = |why, payload: Bytes| {
            let batch_bytes = u32::try_from(payload.len()).expect("a batch is shorter than 4 GiB");
            with(ReplicaPush { refusal: Some(why), batch_bytes, ..push }, payload.into())
        };
        let refused = async |why| {
            let (why, payload) = with_payload(why, view).await;
            refused_with(why, payload)
        };
        let offset = match self.due {
            Due::Batches { offset } => offset,
            Due::Moved(Moved { high_watermark, log_start_offset, deleted_below }) => {
                let moved = ReplicaPush { high_watermark, log_start_offset, ..push };
                return PushedAnswer { deleted_below, ..with(moved, FileSlice::default()) };
            }
            Due::Refusal(refusal) => return refused(refusal).await,
            Due::UnconfirmedEnd(end) => {
                let refusal = ReplicaRefusal::Error { code: ErrorCode::NotReady };
                return refused_with(refusal, encode_end(end).into());
            }
        };
        let Some(view) = view else {
            return refused(ReplicaRefusal::Error { code: ErrorCode::UnknownTopicOrPartition })
                .await;
        };
        let served = |read: Read| {
            // Batches go from the page cache to the socket. The follower checks their headers, and so
            // notices if they were overwritten on their way.
            let push = ReplicaPush {
                high_watermark: read.high_watermark,
                log_start_offset: read.log_start_offset,
                removals_end: view.reader.removals_end(),
                batch_bytes: u32::try_from(read.bytes.len())
                    .expect("a segment is shorter than 4 GiB"),
                ..push
            };
            let next_offset = (!read.bytes.is_empty()).then_some(read.next_offset);
            Ok(PushedAnswer { next_offset, ..with(push, read.bytes) })
        };
        let leader_epoch = self.to.leader_epoch;
        let wanted = reads::ReplicaRead { leader_epoch, offset, max_bytes: bytes_max };
        match reads::read_to_log_end(cold_reads, view, wanted, metrics, served).await {
            Ok(answer) => {
                metrics.cluster().sent(answer.batches.len() as u64);
                answer
            }
            Err(failure) => refused(refusal(view, &failure)).await,
        }
    }
}

/// A follower that starts over after deleted or offloaded records also gets their producers.
async fn with_payload(
    why: ReplicaRefusal,
    view: Option<&Arc<PartitionView>>,
) -> (ReplicaRefusal, Bytes) {
    let (ReplicaRefusal::OutOfRange { log_start_offset: start, .. }, Some(view)) = (why, view)
    else {
        return (why, Bytes::new());
    };
    let partition = view.id;
    match view.shard.ask(|reply| Command::ProducersBelow { partition, start, reply }).await {
        Ok(Some(producers)) => (why, producers),
        Ok(None) | Err(_) => (ReplicaRefusal::Error { code: ErrorCode::NotLeader }, Bytes::new()),
    }
}

/// An answer with what the leader knows about the offsets below its log start.
fn explained(
    push: ReplicaPush,
    batches: FileSlice,
    view: Option<&Arc<PartitionView>>,
) -> PushedAnswer {
    let headers_crc = batches.headers_crc();
    // After the log start in `push`, which it explains because it is recorded first.
    let deleted_below = view.and_then(|view| view.start().deleted_below);
    let deleted_markers = view.map_or(0..0, |view| view.deleted_markers());
    PushedAnswer { push, batches, headers_crc, deleted_below, deleted_markers, next_offset: None }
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
    const MOVED: Due =
        Due::Moved(Moved { high_watermark: 1, log_start_offset: 0, deleted_below: None });

    fn answer(leader_epoch: u32, round: u64, due: Due) -> ReplicaAnswer {
        ReplicaAnswer::new(FetchId { follower: FOLLOWER, leader_epoch, round }, due)
    }

    #[test]
    fn the_response_to_a_later_fetch_is_not_replaced() {
        let refusal = Due::Refusal(ReplicaRefusal::Error { code: ErrorCode::UnknownLeaderEpoch });
        let (late, soon) = (answer(4, 8, BATCHES), answer(5, 9, refusal));
        assert!(soon.stays(&late), "the follower waits for an answer in epoch 5");
        assert!(!late.stays(&soon));
        assert!(soon.stays(&answer(4, 8, MOVED)));
    }

    #[test]
    fn an_offset_update_does_not_replace_the_response_to_the_same_fetch() {
        let batches = answer(4, 8, BATCHES);
        assert!(batches.stays(&answer(4, 8, MOVED)));
        assert!(!answer(4, 8, MOVED).stays(&batches));
        assert!(!answer(4, 8, MOVED).stays(&answer(4, 8, MOVED)), "the newest counts");
        assert!(!batches.stays(&answer(4, 9, MOVED)));
    }
}
