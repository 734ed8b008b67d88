//! Decides which items of a backup a step restores.
//!
//! Invariant: once a step has succeeded, no later one restores its items into this cluster again, unless
//! it is told to. Their absence then means that someone has deleted them.

use tidemark_bucket::receipts::Receipts;
use tidemark_protocol::{ErrorCode, Failure};

use super::Restore;

/// The items of one part of the restore.
pub(super) struct Items<'a> {
    restore: &'a Restore<'a>,
    receipts: Receipts,
}

impl<'a> Items<'a> {
    pub(super) async fn load(restore: &'a Restore<'a>, part: &str) -> Result<Self, Failure> {
        let mut receipts = Receipts::new(&restore.broker.cluster_id, restore.cluster_id, part);
        match Box::pin(receipts.load(restore.bucket)).await {
            Err(error) if error.is_damage() && !restore.request.ignores_receipts => {
                let message = format!(
                    "cannot tell what an earlier run has restored; `cluster restore --again` restores \
                     everything, even what you have deleted since: {error}"
                );
                Err(Failure::new(ErrorCode::InvalidRequest, message))
            }
            Err(error) if !error.is_damage() => Err(error.into()),
            _ => Ok(Self { restore, receipts }),
        }
    }

    pub(super) fn was_restored(&self, item: &str) -> bool {
        self.receipts.has(item)
    }

    pub(super) fn is_due(&self, item: &str) -> bool {
        self.restore.request.ignores_receipts || !self.was_restored(item)
    }

    /// Counts the item as restored, if the step succeeds.
    pub(super) fn add(&mut self, item: String) {
        self.receipts.add(item);
    }

    /// Adds the item, and returns whether it is due.
    pub(super) fn take(&mut self, item: String) -> bool {
        let is_due = self.is_due(&item);
        self.add(item);
        is_due
    }

    /// Ends the step.
    pub(super) async fn store(self) -> Result<(), Failure> {
        Ok(Box::pin(self.receipts.store(self.restore.bucket)).await?)
    }
}
