//! The transactions whose markers may be lost, because they were open at the end of an `incomplete`
//! log, or of one that won an unclean election.
//!
//! The producer's next transaction would pass for a part of such a transaction, and its commit would
//! expose records or group offsets that were aborted. Each replica has an *unconfirmed end*, which its
//! [report](crate::loss_reports) stores. A transaction is unconfirmed while it is open and began below
//! that offset. Invariants:
//! - An unconfirmed transaction gets no new batch and no new offsets, which makes its producer abort.
//! - It commits only if the marker's epoch identifies it, or an operator has released it. Accepting
//!   the log's loss does not, because that can be a condition for ending the transaction.
//! - A leader counts a follower's position only if that has stored at least the leader's unconfirmed
//!   end. So every replica that joins the ISR knows of the doubt.
//! - Without an operator, a replica's unconfirmed end falls only when it has stored the markers: as a
//!   leader that has ended the transactions, or as a follower that has caught up. An election never
//!   lowers it, because the other logs may have lost the whole transaction.
//! - In the log of a transaction coordinator, every producer counts as unconfirmed until it is fenced.
//! - Nothing decides an outcome on a guess, because an abort would hide records that may be intact.

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use tidemark_coordinator::ProducerId;
use tidemark_protocol::{
    ErrorCode, Failure, LeaderEpoch, Offset, TopicPartition, messages::ProducerIdentity,
};

use crate::{
    loss_reports::{LossReports, Report},
    view::PartitionView,
};

/// An open transaction in one log.
#[derive(Clone, Copy, Debug)]
pub struct Started {
    pub producer: ProducerIdentity,
    /// The offset of its first record.
    pub start: Offset,
}

/// What a request does to its producer's transaction.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// It adds a batch or group offsets.
    Continue,
    Abort,
    /// `keeps_epoch`: the producer has many transactions in one epoch.
    Commit {
        keeps_epoch: bool,
    },
}

/// What a leader has found in its log.
#[derive(Debug)]
enum Finding {
    Open(Vec<ProducerId>),
    /// The markers of all unconfirmed transactions are below this offset, and may be uncommitted.
    EndedBelow(Offset),
}

/// The part of a [`PartitionView`] that has the unconfirmed end. Only the shard changes that.
#[derive(Debug)]
pub struct Unconfirmed {
    id: TopicPartition,
    reports: LossReports,
    /// Copies of the [`Report`], because every position of a follower needs them.
    end: AtomicU64,
    stored_end: AtomicU64,
    /// A mirror copies the lost markers again, or aborts the transactions when it is promoted.
    is_mirrored: AtomicBool,
    finding: Mutex<Option<(LeaderEpoch, Finding)>>,
}

/// The unconfirmed end that a follower has to store before its position counts, if it has another one.
pub(super) fn due_end(leader: Offset, follower: Offset, has_caught_up: bool) -> Option<Offset> {
    (follower < leader || (follower > leader && has_caught_up)).then_some(leader)
}

impl Unconfirmed {
    pub fn new(id: TopicPartition, reports: LossReports) -> Self {
        let Report { end, stored_end } = reports.of(id);
        Self {
            id,
            reports,
            end: end.into(),
            stored_end: stored_end.into(),
            is_mirrored: false.into(),
            finding: Mutex::default(),
        }
    }

    /// 0 if all transactions are confirmed.
    pub fn end(&self) -> Offset {
        self.end.load(Ordering::Acquire)
    }

    /// The part of [`Self::end`] that outlasts a restart.
    pub(super) fn durable_end(&self) -> Offset {
        self.end().min(self.stored_end.load(Ordering::Acquire))
    }

    /// Blocks on the disk if it is another one.
    pub(super) fn set_end(&self, end: Offset) {
        if end != self.end() || end != self.durable_end() {
            self.copy(self.reports.set(self.id, end));
        }
    }

    /// Releases the transactions if an operator has deleted the report. Blocks on the disk.
    pub(super) fn refresh(&self) {
        self.copy(self.reports.refresh(self.id));
    }

    fn copy(&self, Report { end, stored_end }: Report) {
        self.end.store(end, Ordering::Release);
        self.stored_end.store(stored_end, Ordering::Release);
    }

    /// Must precede the assignment from the same metadata.
    pub fn set_mirrored(&self, is_mirrored: bool) {
        self.is_mirrored.store(is_mirrored, Ordering::Release);
    }

    pub(super) fn is_mirrored(&self) -> bool {
        self.is_mirrored.load(Ordering::Acquire)
    }

    /// The producer's transaction among `open`, if it is unconfirmed.
    pub fn find(
        &self,
        producer_id: ProducerId,
        open: impl Iterator<Item = Started>,
    ) -> Option<Started> {
        self.among(open).find(|it| it.producer.producer_id == producer_id)
    }

    /// Does not look at `open` if the log is confirmed.
    fn among(&self, open: impl Iterator<Item = Started>) -> impl Iterator<Item = Started> {
        let end = self.end();
        (end > 0).then_some(open).into_iter().flatten().filter(move |it| it.start < end)
    }

    /// Notes the transactions that are open in the log of the leader of `epoch`, up to `log_end`.
    pub fn examine(
        &self,
        epoch: LeaderEpoch,
        open: impl Iterator<Item = Started>,
        log_end: Offset,
    ) {
        let mut producers: Vec<_> = self.among(open).map(|it| it.producer.producer_id).collect();
        producers.sort_unstable();
        let found = if producers.is_empty() {
            Finding::EndedBelow(log_end)
        } else {
            Finding::Open(producers)
        };
        let mut finding = self.lock();
        match (&*finding, &found) {
            (Some((known, _)), _) if *known > epoch => {}
            // Under steady load, the high watermark would never reach a newer offset.
            (Some((known, Finding::EndedBelow(_))), Finding::EndedBelow(_)) if *known == epoch => {}
            _ => *finding = Some((epoch, found)),
        }
    }

    /// Those of the unconfirmed transactions that the leader of `epoch` has found, in ascending order.
    pub fn producers(&self, epoch: LeaderEpoch) -> Vec<ProducerId> {
        match &*self.lock() {
            Some((known, Finding::Open(open))) if *known == epoch && self.end() > 0 => open.clone(),
            _ => Vec::new(),
        }
    }

    /// The offset below which the leader of `epoch` has the markers of all unconfirmed transactions.
    pub(super) fn ended_below(&self, epoch: LeaderEpoch) -> Option<Offset> {
        match *self.lock() {
            Some((known, Finding::EndedBelow(offset))) if known == epoch => Some(offset),
            _ => None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<(LeaderEpoch, Finding)>> {
        self.finding.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PartitionView {
    /// Refuses a step that may belong to a later transaction than the producer's unconfirmed one.
    /// The caller must take the step before `open` can change.
    pub fn admit_step(
        &self,
        producer: ProducerIdentity,
        step: Step,
        open: impl Iterator<Item = Started>,
    ) -> Result<(), Failure> {
        let ProducerIdentity { producer_id, epoch } = producer;
        let Some(started) = self.unconfirmed.find(producer_id, open) else { return Ok(()) };
        let name = self.name();
        match step {
            Step::Abort => Ok(()),
            // KIP-890: an epoch has one transaction, which ends in the next epoch.
            Step::Commit { keeps_epoch: false }
                if started.producer.epoch.checked_add(1) == Some(epoch) =>
            {
                Ok(())
            }
            // Its coordinator keeps sending the marker.
            Step::Commit { .. } => {
                let message = format!(
                    "{name}: the log may have lost the end of an earlier transaction of producer \
                     {producer_id}, so the commit waits for an operator; see `tidemark cluster health`"
                );
                Err(Failure::new(ErrorCode::NotReady, message))
            }
            Step::Continue => {
                let message = format!(
                    "{name}: the log may have lost the end of this producer's last transaction; nothing \
                     was appended. Abort the transaction, and begin it again"
                );
                Err(Failure::new(ErrorCode::InvalidTransactionState, message))
            }
        }
    }
}
