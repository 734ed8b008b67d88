//! The transactions that were open at the end of an `incomplete` log, whose markers may be lost.
//!
//! The producer's next transaction would pass for a part of such a transaction, and its commit would
//! expose records or group offsets that were aborted. Invariants:
//! - An unconfirmed transaction gets no new batch and no new offsets, which makes its producer abort.
//! - It commits only if the marker's epoch identifies it, or an operator has accepted the log.
//! - While it waits for that, the log keeps its `incomplete` file and no other replica copies it. So
//!   neither a restart nor a move can forget it.
//! - Nothing decides its outcome on a guess, because an abort would hide records that may be intact.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemark_coordinator::{ProducerEpoch, ProducerId};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{ProducerIdentity, WriteMarkersRequest},
};

use super::view::PartitionView;

/// The part of a [`PartitionView`] that has the unconfirmed transactions.
#[derive(Debug, Default)]
pub(crate) struct Unconfirmed(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Whether the log's open transactions have yet to be listed.
    is_unexamined: bool,
    /// Whether all other replicas are new, so that none can confirm the log.
    is_only_source: bool,
    open: BTreeMap<ProducerId, ProducerEpoch>,
}

impl Unconfirmed {
    pub(super) fn new(is_incomplete: bool) -> Self {
        Self(Mutex::new(State { is_unexamined: is_incomplete, ..State::default() }))
    }

    /// Takes the open transactions from the first state that is built from the log. Later calls do nothing.
    pub(crate) fn examine(&self, open: impl IntoIterator<Item = ProducerIdentity>) {
        let mut state = self.lock();
        if std::mem::take(&mut state.is_unexamined) {
            state.open = open.into_iter().map(|it| (it.producer_id, it.epoch)).collect();
        }
    }

    pub(crate) fn is_unexamined(&self) -> bool {
        self.lock().is_unexamined
    }

    /// Must precede the assignment that adds the other replicas.
    pub(crate) fn set_only_source(&self) {
        self.lock().is_only_source = true;
    }

    pub(crate) fn is_only_source(&self) -> bool {
        self.lock().is_only_source
    }

    /// The replica is in sync with a leader, so it has all markers.
    pub(super) fn confirm(&self) {
        *self.lock() = State::default();
    }

    /// A marker of the producer is committed.
    pub(crate) fn end(&self, producer_id: ProducerId) {
        self.lock().open.remove(&producer_id);
    }

    /// Whether the producer's unconfirmed transaction is of an earlier epoch.
    pub(crate) fn precedes(&self, producer: ProducerIdentity) -> bool {
        self.epoch_of(producer.producer_id).is_some_and(|epoch| epoch < producer.epoch)
    }

    fn epoch_of(&self, producer_id: ProducerId) -> Option<ProducerEpoch> {
        self.lock().open.get(&producer_id).copied()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartitionView {
    /// Refuses a batch or offsets that would continue an unconfirmed transaction.
    pub(crate) fn admit_to_transaction(&self, producer_id: ProducerId) -> Result<(), Failure> {
        if self.unconfirmed.epoch_of(producer_id).is_none() {
            return Ok(());
        }
        let message = format!(
            "{}: the log may have lost the end of this producer's last transaction; nothing was \
             appended. Abort the transaction, and begin it again",
            self.name()
        );
        Err(Failure::new(ErrorCode::InvalidTransactionState, message))
    }

    /// Refuses a commit marker that may be that of a later transaction. Its coordinator keeps sending it.
    pub(crate) fn admit_marker(&self, marker: &WriteMarkersRequest) -> Result<(), Failure> {
        let ProducerIdentity { producer_id, epoch } = marker.producer;
        let Some(open_epoch) = self.unconfirmed.epoch_of(producer_id) else { return Ok(()) };
        // KIP-890: an epoch has one transaction, which ends in the next epoch.
        let is_its_own = !marker.keeps_epoch && open_epoch.checked_add(1) == Some(epoch);
        if !marker.commit || is_its_own || !self.reader.is_incomplete() {
            return Ok(());
        }
        let message = format!(
            "{}: the log may have lost the end of an earlier transaction of producer {producer_id}, \
             so the commit waits for an operator; see `tidemark cluster health`",
            self.name()
        );
        Err(Failure::new(ErrorCode::NotReady, message))
    }

    /// The producers whose transactions keep the log from being accepted without an operator.
    pub(crate) fn undecided_producers(&self) -> Vec<ProducerId> {
        let ids = self.unconfirmed.lock().open.keys().copied().collect();
        if self.reader.is_incomplete() { ids } else { Vec::new() }
    }

    /// Whether new replicas must not copy the log yet.
    pub(crate) fn delays_copies(&self) -> bool {
        self.reader.is_incomplete() && {
            let state = self.unconfirmed.lock();
            state.is_only_source && (state.is_unexamined || !state.open.is_empty())
        }
    }
}
