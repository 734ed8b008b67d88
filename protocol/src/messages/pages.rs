//! Cursors, for the responses that grow with the cluster and so arrive in pages.

use serde::{Deserialize, Serialize};

use crate::{BrokerId, PartitionIndex};

/// Where a page begins, in the order of topic names and partitions. The default is the first page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PageCursor {
    /// The page skips the topics whose names sort before this one, bytewise.
    pub topic: String,
    /// The page skips that topic's partitions below this one.
    pub partition: PartitionIndex,
}

impl PageCursor {
    pub fn new(topic: String, partition: PartitionIndex) -> Self {
        Self { topic, partition }
    }
}

/// Marks a response as a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PageEnd {
    /// The responding broker.
    pub broker: BrokerId,
    /// `None`: this is the last page.
    pub next: Option<PageCursor>,
}

impl PageEnd {
    pub fn new(broker: BrokerId, next: Option<PageCursor>) -> Self {
        Self { broker, next }
    }
}
