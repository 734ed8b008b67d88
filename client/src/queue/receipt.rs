//! The handle by which a received record is acknowledged, and its text form.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    BrokerId, Offset, TopicId, TopicPartition,
    messages::{QueueOutcome, RecordOutcome},
};

/// Identifies one delivery of a record. Any client that may read the group and the topic can
/// acknowledge the record with it while its lock lasts.
///
/// It converts to and from opaque text that is safe in a URL, also with serde.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct QueueReceipt {
    /// The leader that has the lock.
    pub(super) broker: BrokerId,
    pub(super) partition: TopicPartition,
    pub(super) offset: Offset,
    pub(super) lease: u64,
}

/// The text is not that of a [`QueueReceipt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a receipt; pass the one that came with the record, unchanged")]
#[non_exhaustive]
pub struct InvalidReceipt;

impl QueueReceipt {
    pub(super) fn with(self, outcome: QueueOutcome) -> RecordOutcome {
        RecordOutcome::new(self.partition, self.offset, self.lease, outcome)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('.');
        let (topic_id, partition) = (TopicId::parse(parts.next()?)?, parts.next()?.parse().ok()?);
        let (offset, broker) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let lease = u64::from_str_radix(parts.next()?, 16).ok()?;
        let partition = TopicPartition { topic_id, partition };
        parts.next().is_none().then_some(Self { broker, partition, offset, lease })
    }
}

impl fmt::Display for QueueReceipt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { broker, partition: TopicPartition { topic_id, partition }, offset, lease } =
            self;
        write!(out, "{topic_id}.{partition}.{offset}.{broker}.{lease:x}")
    }
}

impl FromStr for QueueReceipt {
    type Err = InvalidReceipt;

    fn from_str(text: &str) -> Result<Self, InvalidReceipt> {
        Self::parse(text).ok_or(InvalidReceipt)
    }
}

impl From<QueueReceipt> for String {
    fn from(receipt: QueueReceipt) -> Self {
        receipt.to_string()
    }
}

impl TryFrom<String> for QueueReceipt {
    type Error = InvalidReceipt;

    fn try_from(text: String) -> Result<Self, InvalidReceipt> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_text_is_never_the_same_receipt() {
        let partition = TopicPartition { topic_id: TopicId([0xab; 16]), partition: 12 };
        let receipt = QueueReceipt { broker: 3, partition, offset: u64::MAX, lease: u64::MAX };
        let text = receipt.to_string();
        assert_eq!(text.parse(), Ok(receipt));
        for at in 0..text.len() {
            assert_ne!(text[..at].parse(), Ok(receipt));
            for inserted in [".", "-", "9", "é", "\0"] {
                let damaged = format!("{}{inserted}{}", &text[..at], &text[at..]);
                assert_ne!(damaged.parse(), Ok(receipt), "{damaged}");
            }
        }
    }
}
