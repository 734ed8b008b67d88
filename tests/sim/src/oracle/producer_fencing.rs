//! S17, producer fencing: after a record or marker with a later producer epoch, none with an
//! earlier epoch is committed. A process does not continue once another has taken over its
//! transactional id. For coordinators: after a marker with a later coordinator epoch, an earlier
//! coordinator ends no transaction, and gets no response saying that it did.

use std::collections::BTreeMap;

use tidemark_broker::simulation::ToldEnded;
use tidemark_coordinator::transactions::{Transaction, TransactionState};
use tidemark_protocol::{TopicPartition, batch::BatchHeader};

use super::{
    Verdict, require,
    scan::{Committed, Scan},
};

/// The highest epoch of each producer id that has used one transactional id, for the current
/// process and for those that it has replaced.
#[derive(Debug, Default)]
pub(super) struct Processes {
    present: BTreeMap<i64, i16>,
    replaced: BTreeMap<i64, i16>,
}

impl Processes {
    /// Processes the next record of the transactional id, which may have expired since the previous
    /// one.
    pub(super) fn take(&mut self, id: &str, transaction: &Transaction) -> Verdict {
        match transaction.last {
            Some((producer_id, epoch)) => {
                let replaced = self.replaced.get(&producer_id).copied();
                require(replaced.is_none_or(|replaced| epoch > replaced), "S17", || {
                    format!("{id} continues from {producer_id}/{epoch}, which had been replaced")
                })?;
            }
            None if transaction.state == TransactionState::Empty => {
                self.replaced.append(&mut self.present);
            }
            None => {}
        }
        let epoch = self.present.entry(transaction.producer_id).or_default();
        *epoch = transaction.producer_epoch.max(*epoch);
        Ok(())
    }
}

pub(super) fn check(
    committed: &Committed,
    partition: TopicPartition,
    header: &BatchHeader,
) -> Verdict {
    let known = committed.producers.get(&header.producer_id).map(|producer| producer.epoch);
    require(known.is_none_or(|epoch| epoch <= header.producer_epoch), "S17", || {
        format!(
            "{partition}: producer {} has epoch {} at {}, behind epoch {known:?}",
            header.producer_id, header.producer_epoch, header.base_offset
        )
    })
}

/// Checks that a marker was not accepted from a replaced coordinator. The partition's leader knew
/// every marker that was committed before the request arrived.
pub(super) fn check_coordinator(scan: &Scan, told: &ToldEnded) -> Verdict {
    let committed = scan.partitions.get(&told.partition);
    let known = committed.and_then(|it| it.coordinators.get(&told.producer_id)).copied();
    let is_replaced = known.is_some_and(|(epoch, noted_us)| {
        told.coordinator_epoch < epoch && noted_us < told.arrived_us
    });
    require(!is_replaced, "S17", || {
        format!("{told:?}, although a later coordinator had written a marker: {known:?}")
    })
}
