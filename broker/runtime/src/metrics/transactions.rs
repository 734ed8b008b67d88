//! Transactions by outcome, and duplicate batches.

use std::fmt;

use metrics::Counter;

use super::{registry::Registry, table};

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionEnd {
    /// Committed by its producer.
    Committed,
    /// Aborted by its producer.
    Aborted,
    TimedOut,
    /// Aborted by an operator.
    Operator,
    /// Aborted because another process began under its id.
    Fenced,
}

impl TransactionEnd {
    const ALL: [Self; 5] =
        [Self::Committed, Self::Aborted, Self::TimedOut, Self::Operator, Self::Fenced];

    /// The label's value.
    const fn name(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::TimedOut => "timed_out",
            Self::Operator => "operator",
            Self::Fenced => "fenced",
        }
    }
}

/// Handles of the metrics on transactional and idempotent producers.
pub struct TransactionMetrics {
    ends: [Counter; TransactionEnd::ALL.len()],
    repeated: Counter,
}

impl fmt::Debug for TransactionMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("TransactionMetrics").finish_non_exhaustive()
    }
}

impl TransactionMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let end = |end: TransactionEnd| registry.counter(&table::TRANSACTIONS_ENDED, &[end.name()]);
        Self {
            ends: TransactionEnd::ALL.map(end),
            repeated: registry.counter(&table::BATCHES_REPEATED, &[]),
        }
    }

    /// Counts a transaction whose outcome was decided.
    pub fn ended(&self, end: TransactionEnd) {
        self.ends[end as usize].increment(1);
    }

    /// Counts repeated batches, which were answered with the offsets of the first copy.
    pub fn repeated(&self, batches: u64) {
        self.repeated.increment(batches);
    }
}
