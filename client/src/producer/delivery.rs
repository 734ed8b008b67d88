//! The outcome of a batch, shared by the futures of its records.
//!
//! One allocation per batch, none per record: a record's future holds an index into its batch.
//! Polling it after the outcome is known takes no lock.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    task::{Context, Poll, Waker, ready},
};

use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, messages::ProduceReceipt};

use crate::{error::ProduceError, record::Delivered};

/// How a batch was written.
#[derive(Clone, Debug)]
pub(super) struct BatchReceipt {
    /// `None` with [`Acks::None`](tidemark_protocol::messages::Acks::None).
    pub(super) base_offset: Option<Offset>,
    pub(super) receipt: Option<Arc<ProduceReceipt>>,
}

/// The outcome that all records of a batch share.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) partition: PartitionIndex,
    end: OnceLock<End>,
    /// Futures that wait, at most one per record. Stays empty once `end` is set.
    wakers: Mutex<Vec<Waker>>,
}

#[derive(Debug)]
enum End {
    Settled(Result<BatchReceipt, ProduceError>),
    /// The records from `at` on are in the second of two new batches.
    Split {
        at: u32,
        halves: [Arc<Outcome>; 2],
    },
}

impl Outcome {
    pub(super) fn new(partition: PartitionIndex) -> Self {
        Self { partition, end: OnceLock::new(), wakers: Mutex::default() }
    }

    /// Sets the outcome and wakes all futures. Does nothing if there is an outcome already: the
    /// deadline may pass before a late answer arrives.
    pub(super) fn set(&self, result: Result<BatchReceipt, ProduceError>) {
        self.finish(End::Settled(result));
    }

    pub(super) fn split(&self, at: u32, halves: [Arc<Self>; 2]) {
        self.finish(End::Split { at, halves });
    }

    fn finish(&self, end: End) {
        if self.end.set(end).is_err() {
            return;
        }
        // Taken after the end is visible: a future that registers later sees the end.
        for waker in std::mem::take(&mut *self.wakers()) {
            waker.wake();
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.end.get().is_some()
    }

    fn wakers(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until each record is delivered or has failed.
    pub(super) async fn settled(self: Arc<Self>) {
        let mut pending = vec![self];
        while let Some(outcome) = pending.pop() {
            let mut slot = None;
            let end = std::future::poll_fn(|context| outcome.poll(context, &mut slot)).await;
            if let End::Split { halves, .. } = end {
                pending.extend(halves.clone());
            }
        }
    }

    /// `slot` is the caller's index among the wakers; the caller keeps it between polls.
    fn poll(&self, context: &Context<'_>, slot: &mut Option<usize>) -> Poll<&End> {
        if let Some(end) = self.end.get() {
            return Poll::Ready(end);
        }
        let mut wakers = self.wakers();
        if let Some(end) = self.end.get() {
            return Poll::Ready(end);
        }
        if let Some(at) = slot {
            wakers[*at].clone_from(context.waker());
        } else {
            *slot = Some(wakers.len());
            wakers.push(context.waker().clone());
        }
        Poll::Pending
    }
}

/// Resolves when a record is acknowledged, or its delivery has failed. Dropping it does not stop
/// the delivery; the next [`Producer::flush`](crate::Producer::flush) reports a failure.
#[derive(Debug)]
#[must_use = "a failed delivery is reported here and, once, by flush"]
pub struct Delivery {
    outcome: Arc<Outcome>,
    offset_delta: u32,
    timestamp_ms: TimestampMs,
    slot: Option<usize>,
}

impl Delivery {
    pub(super) fn new(outcome: Arc<Outcome>, offset_delta: u32, timestamp_ms: TimestampMs) -> Self {
        Self { outcome, offset_delta, timestamp_ms, slot: None }
    }

    /// The partition that the record goes to; known before the delivery.
    pub fn partition(&self) -> PartitionIndex {
        self.outcome.partition
    }

    /// The record's timestamp, in milliseconds since the Unix epoch.
    pub fn timestamp_ms(&self) -> TimestampMs {
        self.timestamp_ms
    }
}

impl Future for Delivery {
    type Output = Result<Delivered, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        loop {
            match ready!(this.outcome.poll(context, &mut this.slot)) {
                End::Settled(result) => {
                    return Poll::Ready(result.clone().map(|batch| Delivered {
                        partition: this.outcome.partition,
                        offset: batch.base_offset.map(|base| base + u64::from(this.offset_delta)),
                        timestamp_ms: this.timestamp_ms,
                        receipt: batch.receipt,
                    }));
                }
                End::Split { at, halves: [first, second] } => {
                    let (half, offset_delta) = match this.offset_delta.checked_sub(*at) {
                        Some(offset_delta) => (second, offset_delta),
                        None => (first, this.offset_delta),
                    };
                    *this = Self::new(half.clone(), offset_delta, this.timestamp_ms);
                }
            }
        }
    }
}
