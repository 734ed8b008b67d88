//! Replication over the network: the port through which shards reach other nodes, and the streams
//! behind it.
//!
//! Shards send positions to leaders, answers to followers, and proposed in-sync sets to the
//! controller through the port; the replies return as commands. Nothing here decides about a
//! partition. What is lost is requested again: a broken stream starts new rounds, and an unanswered
//! proposal is repeated.

pub(crate) mod answers;
mod budget;
pub mod copying;
mod isr;
mod outbox;
mod pace;
mod pipeline;
pub mod push;
mod routes;
mod session;
mod sessions;
mod streams;
mod throttle;

use std::sync::Arc;

use tidemark_partitions::shard::{Moved, OwnPosition, ReplicaPort, Urgency, Verification};
use tidemark_protocol::{BrokerId, Offset, TopicPartition, messages::ReplicaRefusal};
use tidemark_replication::{FetchId, IsrChange};
use tokio::sync::mpsc;

use self::{
    answers::{Due, ReplicaAnswer},
    outbox::Outbox,
};
pub use self::{
    isr::IsrChanges,
    session::{ReplicaPushes, Session},
    sessions::{STREAMS_MAX, Sessions},
    streams::Streams,
};

/// The port of a broker, connected to the network.
#[derive(Debug)]
pub struct ReplicaNetwork {
    sessions: Arc<Sessions>,
    streams: Arc<Streams>,
    isr_changes: Arc<Outbox<IsrChange>>,
    verifications: mpsc::UnboundedSender<Verification>,
}

impl ReplicaNetwork {
    /// The port, the task that sends proposed in-sync sets to the controller, and the questions for
    /// transaction coordinators.
    pub fn new(
        sessions: Arc<Sessions>,
        streams: Arc<Streams>,
    ) -> (Self, IsrChanges, mpsc::UnboundedReceiver<Verification>) {
        let isr_changes = Arc::<Outbox<IsrChange>>::default();
        let task = IsrChanges { outbox: Arc::clone(&isr_changes) };
        let (verifications, questions) = mpsc::unbounded_channel();
        (Self { sessions, streams, isr_changes, verifications }, task, questions)
    }
}

impl ReplicaPort for ReplicaNetwork {
    fn serve(&self, partition: TopicPartition, to: FetchId, offset: Offset) {
        self.sessions.due(partition, ReplicaAnswer::new(to, Due::Batches { offset }), Urgency::Now);
    }

    fn share_watermark(&self, partition: TopicPartition, to: FetchId, moved: Moved, when: Urgency) {
        self.sessions.due(partition, ReplicaAnswer::new(to, Due::Moved(moved)), when);
    }

    fn refuse(&self, partition: TopicPartition, to: FetchId, refusal: ReplicaRefusal) {
        self.sessions.due(partition, ReplicaAnswer::new(to, Due::Refusal(refusal)), Urgency::Now);
    }

    fn share_unconfirmed_end(&self, partition: TopicPartition, to: FetchId, end: Offset) {
        self.sessions.due(
            partition,
            ReplicaAnswer::new(to, Due::UnconfirmedEnd(end)),
            Urgency::Now,
        );
    }

    fn plug(&self) {
        self.sessions.plug();
    }

    fn unplug(&self) {
        self.sessions.unplug();
    }

    fn position(
        &self,
        leader: BrokerId,
        partition: TopicPartition,
        position: OwnPosition,
        urgency: Urgency,
    ) {
        self.streams.position(leader, partition, position, urgency);
    }

    fn alter_isr(&self, partition: TopicPartition, change: IsrChange) {
        self.isr_changes.put(partition, change, |_, _| false);
    }

    fn verify(&self, verification: Verification) {
        // An error means that the broker is stopping. The shards answer all pending requests.
        drop(self.verifications.send(verification));
    }
}
