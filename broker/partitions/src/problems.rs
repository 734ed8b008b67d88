//! The problems of a replica that make the cluster unhealthy.
//!
//! Damage to a log is read from the log itself. Whatever else a component knows about a replica, it
//! raises here. `cluster health`, `/health/ready` and the metrics then show it until it is cleared,
//! or the replica is removed.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// A kind of problem, the most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// No replica has an intact copy of some offsets.
    NoIntactCopy,
    /// This follower holds committed records that its leader lacks.
    LeaderLacksCommitted,
    /// The log cannot be opened.
    Unopened,
    /// Offsets are corrupt, unreadable or missing on disk.
    Corrupt,
    /// The markers of open transactions may be among the records that an incomplete log lacks.
    UnconfirmedTransaction,
    /// The log may lack its newest records.
    Incomplete,
}

impl ProblemKind {
    pub const ALL: [Self; 6] = [
        Self::NoIntactCopy,
        Self::LeaderLacksCommitted,
        Self::Unopened,
        Self::Corrupt,
        Self::UnconfirmedTransaction,
        Self::Incomplete,
    ];

    /// The name in metric labels and in responses.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoIntactCopy => "no_intact_copy",
            Self::LeaderLacksCommitted => "leader_lacks_committed",
            Self::Unopened => "unopened",
            Self::Corrupt => "corrupt",
            Self::UnconfirmedTransaction => "unconfirmed_transaction",
            Self::Incomplete => "incomplete",
        }
    }
}

/// The problems that were raised for one replica.
#[derive(Debug, Default)]
pub struct Problems {
    raised: Mutex<BTreeMap<ProblemKind, String>>,
}

impl Problems {
    /// Raises a problem, or replaces its message. The message gives the cause, and what is being
    /// done or has to be done. Reports add the broker and the partition.
    pub fn raise(&self, kind: ProblemKind, message: impl Into<String>) {
        self.lock().insert(kind, message.into());
    }

    pub fn clear(&self, kind: ProblemKind) {
        self.lock().remove(&kind);
    }

    pub fn all(&self) -> BTreeMap<ProblemKind, String> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ProblemKind, String>> {
        self.raised.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
