//! The transactions that were open at the end of an `incomplete` log when it was opened.
//!
//! The marker of such a transaction may be among the lost records. The producer's next transaction would
//! then pass for a part of it, and its commit would expose aborted records. So these transactions accept
//! a marker, but no new batch, which makes the producer abort.

use std::collections::BTreeSet;

use tidemark_coordinator::ProducerStates;
use tidemark_protocol::{ErrorCode, Failure, Offset, TopicPartition, batch::BatchHeader};

use crate::disk::Log;

/// The first offsets of those transactions.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed(BTreeSet<Offset>);

impl Unconfirmed {
    /// `states` has seen all batches of the log.
    pub(super) fn of(log: &Log, states: &ProducerStates) -> Self {
        if !log.reader().is_incomplete() {
            return Self::default();
        }
        Self(states.open_transactions().filter_map(|(_, it)| it.transaction_start).collect())
    }

    /// Whether a batch would continue one of the transactions.
    pub(super) fn is_continued(&self, header: &BatchHeader, states: &ProducerStates) -> bool {
        let start = || states.producer(header.producer_id)?.transaction_start;
        !self.0.is_empty() && start().is_some_and(|start| self.0.contains(&start))
    }
}

pub(super) fn refusal(id: TopicPartition) -> Failure {
    let message = format!(
        "{id}: the log may have lost the end of this producer's last transaction; nothing was \
         appended. Abort the transaction, and begin it again"
    );
    Failure::new(ErrorCode::InvalidTransactionState, message)
}
