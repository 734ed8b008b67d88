//! Replication: the messages between a follower and its leader. The streams of a pair of brokers
//! carry all their partitions.

use serde::{Deserialize, Serialize};

use crate::{BrokerEpoch, BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition};

/// Opens a follower's stream to a leader. After the response the leader sends `Push` frames with
/// the request's correlation, each a [`ReplicaPushHeader`]; the follower sends
/// [`ReplicaPositionsRequest`]s on the same connection.
///
/// Each stream has its own connection. There is no credit, because the leader sends batches at most
/// once for each position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicateRequest {
    pub cluster_id: String,
    /// The follower, with the epoch under which it is registered.
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    /// The broker that the follower expects here.
    pub leader_id: BrokerId,
    /// The stream's place among the follower's streams to this leader. Stream 0 ends all earlier
    /// streams of the follower, and any other only the one with its index.
    #[serde(default)]
    pub index: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicateResponse {
    /// The number of streams that the follower may open.
    pub streams_max: u16,
}

/// A follower's position in one partition, and the offset that it wants next. See
/// `docs/design/replication.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The epoch of the leadership it follows.
    pub leader_epoch: LeaderEpoch,
    /// Raised whenever the follower asks for batches. A position with an unchanged round only
    /// reports progress.
    pub round: u64,
    /// Its log end offset: the first offset it wants.
    pub fetch_offset: Offset,
    /// Everything below is on its stable storage; at most `fetch_offset`.
    pub flushed_offset: Offset,
    /// Epoch of its last batch or leadership; `None` when it has none.
    pub last_fetched_epoch: Option<LeaderEpoch>,
    pub log_start_offset: Offset,
}

/// New positions of a follower. There is no response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaPositionsRequest {
    /// Correlation of the [`ReplicateRequest`] whose stream they belong to.
    pub stream: u32,
    /// The positions that have changed.
    pub positions: Vec<ReplicaPosition>,
    /// For each position, whether a consumer waits for the partition's high watermark. The leader
    /// then sends it without delay. Missing entries are `false`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<bool>,
    /// For each position, the offset below which the log's open transactions may have lost their
    /// markers. Missing entries are 0. Set it with [`Self::with_unconfirmed_ends`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed_ends: Vec<u64>,
}

impl ReplicaPositionsRequest {
    pub fn new(stream: u32, positions: Vec<ReplicaPosition>, mut awaited: Vec<bool>) -> Self {
        awaited.truncate(awaited.iter().rposition(|is| *is).map_or(0, |last| last + 1));
        Self { stream, positions, awaited, unconfirmed_ends: Vec::new() }
    }

    /// Adds one end for each position, unless all are 0.
    #[must_use]
    pub fn with_unconfirmed_ends(mut self, ends: impl Iterator<Item = u64> + Clone) -> Self {
        if ends.clone().any(|end| end > 0) {
            self.unconfirmed_ends = ends.collect();
            // Fields are identified by their place, so the one before must be encoded too.
            self.awaited.resize(self.awaited.len().max(1), false);
        }
        self
    }
}

/// One partition's share of a [`ReplicaPositionsRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPosition {
    pub partition: TopicPartition,
    pub position: Position,
}

/// Header of a `Push` frame on a follower's stream. Payload: the batches of each partition, in
/// order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPushHeader {
    pub partitions: Vec<ReplicaPush>,
    /// For each of `partitions`, the CRC-32 of the headers of its batches, as they were while the
    /// leader led. The follower appends the batches only if it matches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers_crcs: Vec<u32>,
    /// For each of `partitions`: the records from this offset to the leader's log start are offloaded,
    /// and earlier ones are deleted. Missing entries are unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_below: Vec<Option<Offset>>,
    /// For each of `partitions`: the start and the end of the last deleted offsets that had no record, such as
    /// transaction markers. Missing entries are unknown. If it has entries, so has `deleted_below`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_markers: Vec<(Offset, Offset)>,
}

/// A leader's answer for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaPush {
    pub partition: TopicPartition,
    /// Of the position that this answers.
    pub leader_epoch: LeaderEpoch,
    /// Of the position that this answers.
    pub round: u64,
    /// Exclusive end of what is committed, taken before the batches were read.
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    /// Length of this partition's batches in the payload, in bytes. 0 with an accepted position:
    /// only the watermark or the log start has moved, and the position is not answered yet.
    pub batch_bytes: u32,
    /// Why there are no batches of the log; the offsets of the answer do not count then. The payload
    /// of [`ReplicaRefusal::OutOfRange`] may be a batch with the producers of offloaded records.
    pub refusal: Option<ReplicaRefusal>,
    /// Tombstones below this offset may be missing in the leader's log, taken after the batches
    /// were read. A follower whose log ends before it, and that has not copied all of its log from
    /// this leader, may hold records that those tombstones deleted. Has no meaning without batches.
    pub removals_end: Offset,
}

/// Why a leader has no batches for a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRefusal {
    /// The follower's log differs from the leader's: the leader's `epoch` ends at `end_offset`.
    Diverging { epoch: LeaderEpoch, end_offset: Offset },
    /// The position is outside the leader's log.
    OutOfRange { log_start_offset: Offset, log_end_offset: Offset },
    /// Any other error: the follower asks again later, or the controller changes its assignment.
    /// The payload of `NotReady` may be the unconfirmed end that the follower must store first,
    /// encoded as in its `.transactions` file.
    Error { code: ErrorCode },
}
