//! The transactions that were open at the end of an `incomplete` log, whose markers may be lost.
//!
//! The producer's next transaction would pass for a part of such a transaction, and its commit would
//! expose records or group offsets that were aborted. Invariants:
//! - An unconfirmed transaction gets no new batch and no new offsets, which makes its producer abort.
//! - It commits only if the marker's epoch identifies it, or an operator has released it. Accepting
//!   the log's loss does not, because that can be a condition for ending the transaction.
//! - It has a [report](super::loss_reports) on disk, and no other replica catches up until its marker
//!   is admitted. Only a leader stores that report, so a follower that restarts forgets its own doubt.
//! - Nothing decides its outcome on a guess, because an abort would hide records that may be intact.

use std::{
    collections::{BTreeMap, BTreeSet},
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
    /// Those whose marker was admitted. Writing it may need the other replicas to be in sync.
    ending: BTreeSet<ProducerId>,
}

impl Unconfirmed {
    pub(super) fn new(is_incomplete: bool) -> Self {
        Self(Mutex::new(State { is_unexamined: is_incomplete, ..State::default() }))
    }

    /// An earlier process has left a report. Must precede [`Self::examine`].
    pub(crate) fn resume(&self) {
        self.lock().is_unexamined = true;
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

    /// Must precede the assignment from the same metadata.
    pub(crate) fn set_only_source(&self, is_only_source: bool) {
        self.lock().is_only_source = is_only_source;
    }

    pub(super) fn is_only_source(&self) -> bool {
        self.lock().is_only_source
    }

    /// Another replica has confirmed the log, or an operator has released its transactions.
    pub(crate) fn confirm(&self) {
        let mut state = self.lock();
        *state = State { is_only_source: state.is_only_source, ..State::default() };
    }

    /// Those that wait for a decision come first.
    pub(crate) fn producers(&self) -> Vec<ProducerId> {
        let state = self.lock();
        let mut producers: Vec<_> = state.open.keys().copied().collect();
        producers.sort_by_key(|id| state.ending.contains(id));
        producers
    }

    /// Whether the log is known to have no unconfirmed transaction.
    pub(crate) fn is_settled(&self) -> bool {
        let state = self.lock();
        !state.is_unexamined && state.open.is_empty()
    }

    /// Whether other replicas must not copy the log yet.
    pub(super) fn delays_copies(&self) -> bool {
        let state = self.lock();
        state.is_unexamined || state.open.keys().any(|id| !state.ending.contains(id))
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
        if !marker.commit || is_its_own {
            self.unconfirmed.lock().ending.insert(producer_id);
            return Ok(());
        }
        let message = format!(
            "{}: the log may have lost the end of an earlier transaction of producer {producer_id}, \
             so the commit waits for an operator; see `tidemark cluster health`",
            self.name()
        );
        Err(Failure::new(ErrorCode::NotReady, message))
    }
}
