//! What a replica knows of the transactions in its log, for elections and repairs.

use std::ops::Range;

use tidemark_protocol::{
    Offset,
    messages::{AbortedRecords, ProducerIdentity},
};

use super::Producers;
use crate::unconfirmed::Started;

/// The transactional batches of the range that are in none of these lists are committed.
#[derive(Clone, Debug, Default)]
pub struct KnownTransactions {
    pub aborted: Vec<AbortedRecords>,
    /// The transactions without a marker. They reach to the greatest offset.
    pub open: Vec<AbortedRecords>,
    /// The offsets that the producer state has not seen. It is rebuilt when they are repaired.
    pub gaps: Vec<Range<Offset>>,
}

impl Producers {
    pub fn started_transactions(&self) -> impl Iterator<Item = Started> {
        self.states.open_transactions().filter_map(|(producer_id, known)| {
            let producer = ProducerIdentity { producer_id, epoch: known.epoch };
            Some(Started { producer, start: known.transaction_start? })
        })
    }

    pub(crate) fn known_transactions(&self, offsets: &Range<Offset>) -> KnownTransactions {
        let overlapping = self.aborted().iter().filter(|transaction| {
            transaction.last_offset >= offsets.start && transaction.first_offset < offsets.end
        });
        let aborted = overlapping.map(|transaction| AbortedRecords {
            producer_id: transaction.producer_id,
            first_offset: transaction.first_offset,
            last_offset: transaction.last_offset,
        });
        let open = self.started_transactions().map(|Started { producer, start }| AbortedRecords {
            producer_id: producer.producer_id,
            first_offset: start,
            last_offset: Offset::MAX,
        });
        KnownTransactions {
            aborted: aborted.collect(),
            open: open.collect(),
            gaps: self.gaps().to_vec(),
        }
    }
}
