//! The interface through which a shard reaches the other nodes.

use std::fmt;

use tidemark_protocol::{
    BrokerId, Offset, TopicPartition,
    messages::{Position, ReplicaRefusal},
};
use tidemark_replication::{FetchId, IsrChange};

use super::Verification;

/// What a shard sends to other nodes. Called under the shard's lock: no method may block, and none
/// fails.
///
/// For each partition and receiver only the newest call of a kind counts, so a queue needs one
/// place for each. An answer goes only to the run of the follower that it names (`to.follower`).
pub trait ReplicaPort: Send + Sync + fmt::Debug {
    /// Send this follower the records from `offset` on, as
    /// [`crate::reads::read_for_replica`] reads them.
    fn serve(&self, partition: TopicPartition, to: FetchId, offset: Offset);

    /// Tell this follower only the new high watermark and log start. Does not replace an earlier
    /// [`Self::serve`]. It is not deferred if a consumer waits for it at the follower.
    fn share_watermark(&self, partition: TopicPartition, to: FetchId, moved: Moved, when: Urgency);

    /// Tell this follower why it gets no records.
    fn refuse(&self, partition: TopicPartition, to: FetchId, refusal: ReplicaRefusal);

    /// Refuse this follower's position until it has stored this [unconfirmed end](crate::unconfirmed).
    fn share_unconfirmed_end(&self, partition: TopicPartition, to: FetchId, end: Offset);

    /// Until [`Self::unplug`], the answers of this thread wake no connection, so that one push carries them all.
    fn plug(&self) {}

    fn unplug(&self) {}

    /// Report this replica's position to its leader.
    fn position(&self, to: BrokerId, partition: TopicPartition, own: OwnPosition, when: Urgency);

    /// Ask the controller to change the in-sync replicas. Its answer arrives as
    /// [`crate::shard::Command::IsrAnswered`].
    fn alter_isr(&self, partition: TopicPartition, change: IsrChange);

    /// Ask the coordinator of a transaction to add the partition. Its answer arrives as
    /// [`crate::shard::Command::Verified`]. Every call counts; a partition has one
    /// question in progress for each of its producers.
    fn verify(&self, verification: Verification);
}

/// What a follower tells its leader about one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnPosition {
    pub position: Position,
    /// As far as it is stored.
    pub unconfirmed_end: Offset,
}

/// When a message has to be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Urgency {
    #[default]
    Now,
    /// After a short time, unless a newer message about the partition replaces it.
    Deferred,
}

/// The offsets of a log that move besides its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
    /// See [`tidemark_tiering::boundary::Start`].
    pub deleted_below: Option<Offset>,
}
