//! Prints the records of a queue, and accepts each when it has left standard output.
//!
//! While the reader is slow, the worker holds only the record that is in the pipe, so that other workers can
//! have the rest.

use std::pin::pin;

use tidemark_client::{QueueOutcome, QueueReceipt, RequestError};

use super::{
    super::{
        outbox::{Delivery, Outbox},
        reader,
    },
    Worker,
};
use crate::{
    exit::CliError,
    format::{output, quantity},
};

/// Most records that are received at a time.
const RECEIVED_MAX: u32 = 1_000;

impl Worker<'_> {
    pub(super) async fn print(&self, mut outbox: Outbox<QueueReceipt>) -> Result<(), CliError> {
        let mut reader_closed = pin!(reader::closed());
        let mut count = RECEIVED_MAX;
        loop {
            let jobs = tokio::select! {
                biased;
                jobs = self.next(count) => jobs?,
                // With -e, the reader may have taken the last record. A write tells if it has not.
                () = &mut reader_closed, if !self.args.exit_at_end => {
                    return Err(reader::closed_error());
                }
            };
            let Some(jobs) = jobs else { return Ok(()) };
            let receipts = jobs.iter().map(|job| job.receipt).collect();
            outbox.extend(jobs.into_iter().map(|job| (job.record, job.receipt)));
            let accepted = self.deliver(&mut outbox, receipts).await;
            self.give_back(&outbox.take_undelivered()).await;
            // The next request follows the reader's pace.
            count = accepted?.saturating_mul(2).clamp(1, RECEIVED_MAX);
        }
    }

    /// Works off the outbox, whose records are `held`. Returns how many the reader has taken.
    async fn deliver(
        &self,
        outbox: &mut Outbox<QueueReceipt>,
        mut held: Vec<QueueReceipt>,
    ) -> Result<u32, CliError> {
        let mut accepted = 0;
        loop {
            let mut taken = Vec::new();
            let delivery = outbox.deliver(&mut taken).await;
            self.accept(&taken).await;
            accepted += taken.len();
            held.drain(..taken.len());
            match delivery? {
                Delivery::Closed => return Err(reader::closed_error()),
                Delivery::Pending if !self.is_stopping.get() => {}
                Delivery::Pending | Delivery::Complete | Delivery::Enough => {
                    return Ok(u32::try_from(accepted).unwrap_or(u32::MAX));
                }
            }
            let mut unprinted = Vec::new();
            outbox.retain(|receipt| {
                unprinted.push(*receipt);
                false
            });
            held.truncate(held.len() - unprinted.len());
            // If a lock is lost, accepting its record fails too, with a warning.
            self.acknowledge(&held, QueueOutcome::Renew).await;
            self.give_back(&unprinted).await;
        }
    }

    async fn accept(&self, receipts: &[QueueReceipt]) {
        let errors = self.acknowledge(receipts, QueueOutcome::Accept).await;
        if let Some(error) = errors.first() {
            let records = quantity::counted(errors.len() as u64, "record");
            output::note(format_args!("warning: {records} may be delivered again: {error}"));
        }
    }

    /// Returns records to the queue without using up an attempt. If that fails, their locks expire.
    async fn give_back(&self, receipts: &[QueueReceipt]) {
        self.taken.set(self.taken.get() - receipts.len() as u64);
        self.acknowledge(receipts, QueueOutcome::Return).await;
    }

    async fn acknowledge(
        &self,
        receipts: &[QueueReceipt],
        outcome: QueueOutcome,
    ) -> Vec<RequestError> {
        let outcomes: Vec<_> = receipts.iter().map(|receipt| (*receipt, outcome)).collect();
        self.queue.acknowledge(&outcomes).await.into_iter().filter_map(Result::err).collect()
    }
}
