//! Decides which items of a backup a step restores.
//!
//! Invariant: once a step has succeeded, no later one restores its items into this cluster again, unless
//! it is told to. Their absence then means that someone has deleted them.

use tidemark_bucket::receipts::Receipts;
use tidemark_protocol::{ErrorCode, Failure};

use super::Restore;

/// The items of one part of the restore.
pub(crate) struct Items<'a> {
    restore: &'a Restore<'a>,
    receipts: Receipts,
}

impl<'a> Items<'a> {
    pub(super) async fn load(restore: &'a Restore<'a>, part: &str) -> Result<Self, Failure> {
        let mut receipts = Receipts::new(&restore.broker.cluster_id, restore.cluster_id, part);
        let damage = Box::pin(receipts.load(restore.bucket)).await?;
        if let Some(error) = damage.filter(|_| !restore.request.ignores_receipts) {
            let message = format!(
                "cannot tell what an earlier run has restored; `cluster restore --again` restores \
                 everything, even what you have deleted since: {error}"
            );
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        }
        Ok(Self { restore, receipts })
    }

    /// For items that depend on the wanted time, so that a restore to another one is a new restore.
    pub(super) async fn load_for_time(
        restore: &'a Restore<'a>,
        part: &str,
    ) -> Result<Self, Failure> {
        let time = match (restore.plan.consistent(), restore.request.at_ms) {
            (Some(cut), _) => format!("-cut-{}", cut.identity()),
            (None, Some(at_ms)) => format!("-at-{at_ms}"),
            (None, None) => String::new(),
        };
        Self::load(restore, &format!("{part}{time}")).await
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
