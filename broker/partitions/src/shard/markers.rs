//! Appends transaction markers, and responds once they are committed.

use tidemark_coordinator::producer_state::{Marker, MarkerOrigin};
use tidemark_protocol::{
    Compression, ErrorCode, Failure, TopicPartition,
    batch::{Batch, BatchBuilder, NO_SEQUENCE},
    messages::{Acks, Durability, OpenTransaction, ProducerIdentity},
};
use tidemark_replication::{Event, Produced};
use tokio::sync::oneshot;

use super::{
    Shard, ShardContext,
    partition::Partition,
    produce::{Awaiting, ProduceOutcome},
};
use crate::{producers::ActiveProducer, unconfirmed::Step, view::unknown_partition};

/// The end of a transaction in one partition.
#[derive(Debug)]
pub struct WriteMarker {
    pub partition: TopicPartition,
    /// In the epoch that `origin` implies.
    pub producer: ProducerIdentity,
    pub marker: Marker,
    pub origin: MarkerOrigin,
    /// When the request expires, in monotonic milliseconds.
    pub deadline_ms: u64,
    pub reply: oneshot::Sender<ProduceOutcome>,
}

impl Shard {
    pub(super) fn write_marker(&mut self, write: WriteMarker) {
        let id = write.partition;
        let Some(partition) = self.partitions.get_mut(&id) else {
            drop(write.reply.send(Err(unknown_partition(id))));
            return;
        };
        match partition.append_marker(&write, &mut self.context) {
            Ok(event) => {
                let token = self.context.next_token;
                self.context.next_token += 1;
                let awaiting = Awaiting::new(write.reply, self.context.now);
                self.context.awaiting.insert(token, awaiting);
                partition.step(event(token), &mut self.context);
            }
            Err(failure) => drop(write.reply.send(Err(failure))),
        }
    }
}

impl Partition {
    pub(super) fn active_producers(&self) -> Vec<ActiveProducer> {
        self.producers.describe()
    }

    pub(super) fn open_transactions(&self) -> impl Iterator<Item = OpenTransaction> {
        self.producers.open_transactions(self.view.id)
    }

    /// Refuses a marker that must not end an unconfirmed transaction. Returns the origin with which it does.
    fn admit_unconfirmed(
        &self,
        producer: ProducerIdentity,
        marker: Marker,
        origin: MarkerOrigin,
    ) -> Result<MarkerOrigin, Failure> {
        if marker.commit {
            let step = Step::Commit { keeps_epoch: origin != MarkerOrigin::Coordinator };
            return self
                .view
                .admit_step(producer, step, self.producers.started_transactions())
                .map(|()| origin);
        }
        // The producer has restarted since the lost marker, so no marker in the old epoch will come.
        let started =
            self.view.unconfirmed.find(producer.producer_id, self.producers.started_transactions());
        let ends_earlier = started.is_some_and(|it| it.producer.epoch < producer.epoch);
        Ok(match origin {
            MarkerOrigin::InSameEpoch if ends_earlier => MarkerOrigin::Coordinator,
            other => other,
        })
    }

    /// Appends the marker, unless the log has it already. Returns the event that makes the answer
    /// wait for the commit.
    fn append_marker(
        &mut self,
        write: &WriteMarker,
        context: &mut ShardContext,
    ) -> Result<impl FnOnce(u64) -> Event + use<>, Failure> {
        let WriteMarker { partition: id, producer, marker, origin, deadline_ms, .. } = *write;
        let disk = context.disk_watch.state_for_coordinators();
        let epoch = self.may_append_marker(disk, Acks::All, None, context)?;
        let origin = self.admit_unconfirmed(producer, marker, origin)?;
        let repeated = self.producers.admit_marker(id, producer, marker, origin)?;
        let is_new = repeated.is_none();
        let offsets = if let Some(offsets) = repeated {
            offsets
        } else {
            let marker = self.producers.marker_to_append(producer, marker, origin);
            let batch = batch(producer, marker, context.wall_ms)?;
            let batches = std::slice::from_ref(&batch);
            let appended = self.log.append(batches, epoch, context.wall_ms);
            let appended = appended.map_err(|error| self.not_appended(&error, context))?;
            self.producers_wrote(|producers| {
                producers.appended(batches, appended.base_offset);
            });
            self.grew(appended.bytes, context);
            self.examine_transactions(epoch);
            appended.base_offset..appended.next_offset
        };
        Ok(move |token| {
            let produced = Produced {
                token,
                acks: Acks::All,
                durability: Durability::Topic,
                deadline_ms,
                base_offset: offsets.start,
                end_offset: offsets.end,
            };
            if is_new { Event::Produced(produced) } else { Event::Repeated(produced) }
        })
    }
}

pub fn batch(producer: ProducerIdentity, marker: Marker, wall_ms: u64) -> Result<Batch, Failure> {
    let ProducerIdentity { producer_id, epoch } = producer;
    let builder = BatchBuilder::new(Compression::None);
    let mut builder = builder.with_producer(producer_id, epoch, NO_SEQUENCE).into_control();
    let (key, value) = marker.encode();
    let timestamp_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
    builder.push(timestamp_ms, Some(&key), Some(&value), &[]);
    let built = builder.build().and_then(|mut bytes| Batch::parse(&mut bytes));
    built.map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))
}
