//! A consumer that assigns a partition itself, and keeps running when its address moves to the promoted
//! cluster. It validates its position as Java's client, librdkafka and franz-go do (KIP-320).
//!
//! M15: it skips no record of the promoted cluster, and repeats none after a planned promotion.

use tidemark_protocol::{
    LeaderEpoch, Offset,
    batch::batches,
    kafka::{
        StrBytes,
        messages::{
            OffsetForLeaderEpochRequest, TopicName,
            offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
        },
    },
    messages::{FetchPartition, FetchRequest, Isolation, OffsetQuery},
};

use super::{
    calls::{Called, NamedPartition, not_yet},
    pair::{Pair, Side},
    script::ensure,
};
use crate::sim::heal::RunError;

const VERSION: i16 = 4;

pub(super) struct Consumer {
    target: NamedPartition<'static>,
    position: Offset,
    /// The epoch of the last batch that it has read.
    read_in: Option<LeaderEpoch>,
    /// The highest leader epoch that it has seen in the metadata.
    leader_epoch: LeaderEpoch,
}

fn leader_epoch(pair: &Pair, side: Side, (topic, partition): NamedPartition<'_>) -> LeaderEpoch {
    pair.image(side)
        .topic(topic)
        .and_then(|it| it.partition(partition))
        .map_or(0, |it| it.leader_epoch)
}

impl Consumer {
    pub(super) fn new(target: NamedPartition<'static>) -> Self {
        Self { target, position: 0, read_in: None, leader_epoch: 0 }
    }

    /// Makes one attempt to fetch. The partition loses no committed record, so it needs no validation.
    pub(super) fn poll(&mut self, pair: &mut Pair, side: Side) -> Result<(), RunError> {
        self.leader_epoch = self.leader_epoch.max(leader_epoch(pair, side, self.target));
        let offset = self.position;
        let fetched = pair.at_leader(side, self.target, |pair, node, partition| {
            let (max_bytes, isolation) = (1 << 20, Isolation::ReadUncommitted);
            let partitions =
                vec![FetchPartition { partition, leader_epoch: None, offset, max_bytes }];
            let fetch = FetchRequest {
                max_wait_ms: 50,
                min_bytes: 1,
                max_bytes,
                partitions,
                isolation,
                rack: None,
            };
            pair.fetch(node, &fetch)
        })?;
        if let Some(last) =
            fetched.ok().and_then(|bytes| batches(bytes).map_while(Result::ok).last())
        {
            (self.position, self.read_in) =
                (last.header.next_offset(), Some(last.header.leader_epoch));
        }
        Ok(())
    }

    /// Moves to `side`, which was promoted at offset `promoted_at`.
    pub(super) fn follow_address(
        &mut self,
        pair: &mut Pair,
        side: Side,
        promoted_at: Offset,
        is_planned: bool,
    ) -> Result<(), RunError> {
        let (before, epoch) = (self.position, leader_epoch(pair, side, self.target));
        // Clients ignore metadata with a lower epoch, and validate nothing if it is the same.
        ensure(epoch >= self.leader_epoch, "M15", || {
            format!("the leader epoch falls from {} to {epoch}", self.leader_epoch)
        })?;
        if let Some(read_in) = self.read_in.filter(|_| epoch > self.leader_epoch) {
            let end =
                pair.retry(("M15", "a validation"), |pair| self.end_of(pair, side, read_in))?;
            // By default, a client without an answer skips to the end.
            let latest = |pair: &mut Pair| pair.offset(side, self.target, OffsetQuery::Latest);
            self.position = match end {
                Some(end) => before.min(end),
                None => pair.retry(("L3", "the end"), latest)?,
            };
        }
        self.leader_epoch = epoch;
        pair.core.figures.happened(if before > promoted_at {
            "consumers that were ahead of a promotion"
        } else {
            "consumers that survived a promotion"
        });
        let expected = before.min(promoted_at);
        let is_right = if is_planned { self.position == before } else { self.position <= expected };
        ensure(is_right, "M15", || {
            let after = self.position;
            format!(
                "a consumer moves from {before} to {after}, and the promotion is at {promoted_at}"
            )
        })
    }

    fn end_of(&self, pair: &mut Pair, side: Side, epoch: LeaderEpoch) -> Called<Option<Offset>> {
        let asked = OffsetForLeaderPartition::default()
            .with_partition(self.target.1.cast_signed())
            .with_current_leader_epoch(leader_epoch(pair, side, self.target).cast_signed())
            .with_leader_epoch(epoch.cast_signed());
        let topic = OffsetForLeaderTopic::default()
            .with_topic(TopicName(StrBytes::from_static_str(self.target.0)))
            .with_partitions(vec![asked]);
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
        pair.at_leader(side, self.target, |pair, node, _| {
            Ok(pair.call_kafka(node, VERSION, &request)?.and_then(|response| {
                let answer = &response.topics[0].partitions[0];
                match answer.error_code {
                    0 => Ok(answer.end_offset.try_into().ok()),
                    code => not_yet(format!("Kafka's code {code}")),
                }
            }))
        })
    }
}
