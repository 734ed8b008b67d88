//! The transactions that were open at the end of an `incomplete` log, whose markers may be lost.
//!
//! The producer's next transaction would pass for a part of such a transaction, and its commit would
//! expose records or group offsets that were aborted. Invariants:
//! - An unconfirmed transaction gets no new batch and no new offsets, which makes its producer abort.
//! - It commits only if the marker's epoch identifies it, or an operator has released it. Accepting
//!   the log's loss does not, because that can be a condition for ending the transaction.
//! - Every incomplete replica stores a [report](super::loss_reports) before it gets a role, so whichever
//!   of them leads knows of the doubt. No other replica catches up until its marker is admitted.
//! - Only catching up with a leader ends the doubt without a marker or an operator. An election never does,
//!   because the other logs may have lost the whole transaction.
//! - The replicas that catch up then do not know of the doubt, so an admitted marker is repeated until it
//!   is written: by its coordinator, or by the leader if an operator has sent it.
//! - Nothing decides its outcome on a guess, because an abort would hide records that may be intact.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
};

use tidemark_coordinator::{ProducerEpoch, ProducerId};
use tidemark_protocol::{
    ErrorCode, Failure, TopicPartition,
    messages::{OpenTransaction, ProducerIdentity, WriteMarkersRequest},
};

use super::{loss_reports::LossReports, view::PartitionView};

/// The part of a [`PartitionView`] that has the unconfirmed transactions.
#[derive(Debug)]
pub(crate) struct Unconfirmed {
    id: TopicPartition,
    reports: LossReports,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the log's open transactions have yet to be listed.
    is_unexamined: bool,
    /// A mirror copies the lost markers again, or aborts the transactions when it is promoted.
    is_mirrored: bool,
    open: BTreeMap<ProducerId, OpenTransaction>,
    /// Those whose marker was admitted. Writing it may need the other replicas to be in sync.
    ending: BTreeSet<ProducerId>,
    /// The aborts that an operator has sent, and that the leader repeats.
    kept: BTreeMap<ProducerId, WriteMarkersRequest>,
}

impl Unconfirmed {
    pub(crate) fn new(id: TopicPartition, is_incomplete: bool, reports: LossReports) -> Self {
        let is_unexamined = is_incomplete || reports.contains(id);
        Self { id, reports, state: Mutex::new(State { is_unexamined, ..State::default() }) }
    }

    /// Takes the open transactions from the first state that is built from the log. Later calls do nothing.
    pub(crate) fn examine(&self, open: impl IntoIterator<Item = OpenTransaction>) {
        let mut state = self.lock();
        if std::mem::take(&mut state.is_unexamined) {
            state.open = open.into_iter().map(|it| (it.producer.producer_id, it)).collect();
        }
    }

    /// A follower copies markers, which do not pass [`Self::end`]. `open` is what its log has open now.
    pub(super) fn forget_ended(&self, open: impl Iterator<Item = OpenTransaction>) {
        let mut state = self.lock();
        if !state.open.is_empty() {
            let open: BTreeSet<_> =
                open.map(|it| (it.producer.producer_id, it.producer.epoch)).collect();
            state.open.retain(|id, it| open.contains(&(*id, it.producer.epoch)));
        }
    }

    /// Whether the log was incomplete, and nothing has confirmed it since.
    pub(super) fn is_reported(&self) -> bool {
        self.reports.contains(self.id)
    }

    pub(crate) fn is_unexamined(&self) -> bool {
        self.lock().is_unexamined
    }

    /// Must precede the assignment from the same metadata.
    pub(crate) fn set_mirrored(&self, is_mirrored: bool) {
        self.lock().is_mirrored = is_mirrored;
    }

    pub(super) fn is_mirrored(&self) -> bool {
        self.lock().is_mirrored
    }

    /// A second source has confirmed the log, or an operator has released its transactions. Blocks on
    /// the disk if there is a report, which after a restart would put later transactions in doubt.
    pub(crate) fn confirm(&self) {
        let mut state = self.lock();
        *state = State { is_mirrored: state.is_mirrored, ..State::default() };
        drop(state);
        self.reports.remove(self.id);
    }

    /// In the order of their producers.
    pub(crate) fn transactions(&self) -> Vec<OpenTransaction> {
        self.lock().open.values().copied().collect()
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

    /// Keeps an operator's abort marker that was admitted, but could not be written.
    pub(crate) fn keep_marker(&self, marker: &WriteMarkersRequest) {
        let (mut state, producer_id) = (self.lock(), marker.producer.producer_id);
        if state.ending.contains(&producer_id) && !marker.commit {
            let marker = WriteMarkersRequest { partitions: vec![self.id], ..marker.clone() };
            state.kept.insert(producer_id, marker);
        }
    }

    pub(crate) fn kept_markers(&self) -> Vec<WriteMarkersRequest> {
        self.lock().kept.values().cloned().collect()
    }

    /// A marker of the producer is committed.
    pub(crate) fn end(&self, producer_id: ProducerId) {
        let mut state = self.lock();
        state.open.remove(&producer_id);
        state.ending.remove(&producer_id);
        state.kept.remove(&producer_id);
    }

    /// Whether the producer's unconfirmed transaction is of an earlier epoch.
    pub(crate) fn precedes(&self, producer: ProducerIdentity) -> bool {
        self.epoch_of(producer.producer_id).is_some_and(|epoch| epoch < producer.epoch)
    }

    fn epoch_of(&self, producer_id: ProducerId) -> Option<ProducerEpoch> {
        self.lock().open.get(&producer_id).map(|it| it.producer.epoch)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
