//! The damage that a broker has detected in its replicas, and that is not repaired yet.

use serde::{Deserialize, Serialize};

use crate::PartitionIndex;

/// Asks a broker for the problems of its own replicas. It requires the ACL `describe cluster`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeDamageRequest {}

/// The problems of a broker's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DescribeDamageResponse {
    /// How many there are, including those that are not listed.
    pub count: u64,
    /// The first 100 in topics that the caller may describe, the most serious kinds first.
    pub problems: Vec<ReplicaProblem>,
}

/// One problem of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaProblem {
    pub topic: String,
    pub partition: PartitionIndex,
    /// `no_intact_copy`, `leader_lacks_committed`, `unopened`, `corrupt`, `unconfirmed_transaction`
    /// or `incomplete`. More may be added.
    pub kind: String,
    /// The cause, and what the broker does about it or an operator has to do.
    pub message: String,
}

impl ReplicaProblem {
    pub fn new(topic: &str, partition: PartitionIndex, kind: &str, message: String) -> Self {
        Self { topic: topic.to_owned(), partition, kind: kind.to_owned(), message }
    }
}
