//! A producer's batch sequence numbers, assigned as in the real client: per partition, each with
//! its own epoch.

use std::collections::BTreeMap;

use tidemark_protocol::{Offset, TopicPartition, messages::ProducerIdentity};

/// The producer and sequence number of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Number {
    pub producer: ProducerIdentity,
    /// The sequence number of the first record.
    pub sequence: i32,
}

/// A batch that a broker has acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    pub partition: TopicPartition,
    pub number: Number,
    pub offset: Offset,
}

/// A producer's next sequence number in each partition.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    identity: Option<ProducerIdentity>,
    next: BTreeMap<TopicPartition, Number>,
}

impl Numbers {
    pub(super) fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    pub(super) fn identify(&mut self, identity: ProducerIdentity) {
        self.identity = Some(identity);
    }

    /// Resets all sequence numbers for a new producer id or epoch.
    pub(super) fn begin_as(&mut self, identity: ProducerIdentity) {
        self.identity = Some(identity);
        self.next.clear();
    }

    /// Allocates the sequence numbers for a batch with this many records.
    pub(super) fn take(&mut self, partition: TopicPartition, records: u32) -> Option<Number> {
        let fresh = Number { producer: self.identity?, sequence: 0 };
        let next = self.next.entry(partition).or_insert(fresh);
        let number = *next;
        next.sequence += i32::try_from(records).expect("the number is small");
        Some(number)
    }

    /// Abandons a batch. If it was certainly not written, the next batch reuses its sequence
    /// number. Otherwise (`is_over`) the partition starts again at sequence 0 in the next epoch,
    /// which fences the batches sent so far.
    pub(super) fn give_up(&mut self, partition: TopicPartition, number: Number, is_over: bool) {
        let Some(next) = self.next.get_mut(&partition) else { return };
        if next.producer != number.producer {
            return;
        }
        *next = number;
        if is_over {
            let ProducerIdentity { producer_id, epoch } = number.producer;
            let producer = ProducerIdentity { producer_id, epoch: epoch + 1 };
            *next = Number { producer, sequence: 0 };
        }
    }
}
