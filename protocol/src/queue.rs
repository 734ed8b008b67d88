//! What brokers and clients of [queues](crate::messages::QueueFetchRequest) agree on besides messages:
//! record headers, names of settings, and acknowledgements.

use std::ops::Range;

use bytes::Bytes;

use crate::{
    Offset, PartitionIndex, TopicId, TopicPartition,
    batch::{RecordHeader, crc32c},
    messages::QueueOutcome,
};

/// The protocol type of a share group, in lists and descriptions of groups.
pub const SHARE: &str = "share";
/// The header that delays a record: decimal milliseconds since the Unix epoch.
pub const DELIVER_AT_HEADER: &str = "tidemark-deliver-at";
/// The header of a dead letter that lacks the copy of its record. Its value is the reason.
pub const OMITTED_HEADER: &str = "tidemark-dlq-omitted";
/// The topic setting that lets share groups write dead letters to a topic.
pub const ACCEPTS_DEAD_LETTERS: &str = "errors.deadletterqueue.group.enable";

/// Workers without a session, such as those on HTTP, are one member of their group for each topic. Its id
/// begins with this. It keeps the group from being deleted, but not from being reset.
pub const SHARED_MEMBER_PREFIX: &str = "http:";

/// Whether a renewal was refused because the group allows none. The lock is not lost then.
pub fn forbids_renewals(failure: &crate::Failure) -> bool {
    failure.message.contains(setting::RENEW)
}

/// The names of a share group's settings. `docs/operations/queues.md` describes them.
pub mod setting {
    pub const LOCK_DURATION: &str = "share.record.lock.duration.ms";
    pub const DELIVERY_LIMIT: &str = "share.delivery.count.limit";
    pub const LOCKS_MAX: &str = "share.partition.max.record.locks";
    pub const OFFSET_RESET: &str = "share.auto.offset.reset";
    pub const ISOLATION: &str = "share.isolation.level";
    pub const RENEW: &str = "share.renew.acknowledge.enable";
    pub const SESSION_TIMEOUT: &str = "share.session.timeout.ms";
    pub const HEARTBEAT_INTERVAL: &str = "share.heartbeat.interval.ms";
    pub const ASSIGNMENT_INTERVAL: &str = "share.assignment.interval.ms";
    pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
    pub const DEAD_LETTER_COPIES: &str = "errors.deadletterqueue.copy.record.enable";
    pub const BACKOFF: &str = "tidemark.share.retry.backoff.ms";
    pub const BACKOFF_MAX: &str = "tidemark.share.retry.backoff.max.ms";
    pub const ORDER: &str = "tidemark.share.order";
    pub const ON_DEAD: &str = "tidemark.share.key.on.dead";
    pub const DELAY: &str = "tidemark.share.delay.ms";
    pub const DELAY_HEADER: &str = "tidemark.share.delay.header.enable";
    pub const WAITING_MAX: &str = "tidemark.share.waiting.max";
    pub const FETCH_RECORDS_MAX: &str = "tidemark.share.fetch.max.records";
}

/// The headers of a dead letter, in order. All but the last are Kafka's (KIP-1191).
const LETTER_HEADERS: [&str; 7] = [
    "__dlq.errors.topic",
    "__dlq.errors.partition",
    "__dlq.errors.offset",
    "__dlq.errors.group",
    "__dlq.errors.delivery.count",
    "__dlq.errors.message",
    "tidemark-dlq-topic-id",
];

/// One outcome for consecutive offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acknowledgement {
    pub offsets: Range<Offset>,
    pub outcome: QueueOutcome,
}

impl Acknowledgement {
    pub fn new(offsets: Range<Offset>, outcome: QueueOutcome) -> Self {
        Self { offsets, outcome }
    }
}

/// A lease: the identity of a holder of records. Its upper half is derived from the member's id, so
/// that brokers can say who holds a record without storing names.
pub fn lease(member: &str, random: u64) -> u64 {
    u64::from(crc32c(member.as_bytes())) << 32 | random & u64::from(u32::MAX)
}

/// Accepting the offset before a gap's `log_start_offset` under this lease confirms a relayed report of that
/// many records.
pub const fn report_lease(records: u64) -> u64 {
    !records
}

/// Whether [`lease`] has made this lease for the member.
pub fn is_lease_of(lease: u64, member: &str) -> bool {
    self::lease(member, lease) == lease
}

/// What the headers of a dead letter say about the record that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    pub group: String,
    pub topic: String,
    pub partition: TopicPartition,
    pub offset: Offset,
    pub delivery_count: u16,
    pub message: String,
}

impl DeadLetter {
    pub fn new(
        (group, topic): (&str, &str),
        (partition, offset): (TopicPartition, Offset),
        delivery_count: u16,
        message: &str,
    ) -> Self {
        let (group, topic, message) = (group.to_owned(), topic.to_owned(), message.to_owned());
        Self { group, topic, partition, offset, delivery_count, message }
    }

    pub fn headers(&self) -> impl Iterator<Item = RecordHeader> {
        let values = [
            self.topic.clone(),
            self.partition.partition.to_string(),
            self.offset.to_string(),
            self.group.clone(),
            self.delivery_count.to_string(),
            self.message.clone(),
            self.partition.topic_id.to_string(),
        ];
        let header = |(key, value): (&str, String)| RecordHeader {
            key: key.to_owned(),
            value: Some(Bytes::from(value)),
        };
        LETTER_HEADERS.into_iter().zip(values).map(header)
    }

    /// `None` if the record is not a dead letter. The last header of each name counts, because the
    /// original record's own headers come first.
    pub fn from_headers(headers: &[RecordHeader]) -> Option<Self> {
        let [topic, partition, offset, group, count, message, topic_id] =
            LETTER_HEADERS.map(|name| {
                let header = headers.iter().rfind(|header| header.key == name)?;
                str::from_utf8(header.value.as_deref()?).ok()
            });
        let index: PartitionIndex = partition?.parse().ok()?;
        let partition = TopicPartition { topic_id: TopicId::parse(topic_id?)?, partition: index };
        let place = (partition, offset?.parse().ok()?);
        Some(Self::new((group?, topic?), place, count?.parse().ok()?, message?))
    }

    /// Whether a broker has added this header to a dead letter.
    pub fn is_own_header(header: &RecordHeader) -> bool {
        header.key == OMITTED_HEADER || LETTER_HEADERS.contains(&header.key.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_letter_of_a_dead_letter_names_the_last_origin() {
        let partition = TopicPartition { topic_id: TopicId([7; 16]), partition: 3 };
        let first = DeadLetter::new(("billing", "jobs"), (partition, 41), 5, "rejected");
        let second = DeadLetter::new(("audit", "jobs.dead"), (partition, 2), 1, "exhausted");
        let mut headers: Vec<_> = first.headers().chain(second.headers()).collect();
        assert_eq!(DeadLetter::from_headers(&headers[..7]), Some(first));
        assert_eq!(DeadLetter::from_headers(&headers), Some(second));
        headers[9].value = Some(Bytes::from_static(b"-1"));
        assert_eq!(DeadLetter::from_headers(&headers), None);
    }

    #[test]
    fn a_lease_names_its_member() {
        assert!(is_lease_of(lease("a", u64::MAX), "a"));
        assert!(!is_lease_of(lease("a", 1), "b"));
        assert_ne!(lease("a", 1), lease("a", 2));
    }
}
