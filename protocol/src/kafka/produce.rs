//! A direct codec for Produce requests and responses.
//!
//! Going through the length validation and the structures of `kafka-protocol` makes a single-record
//! request cost the broker a sixth more. The fields follow `ProduceRequest.json` and
//! `ProduceResponse.json`; tests compare every version with `kafka-protocol`.

use std::borrow::Cow;

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::ApiKey;

use super::{
    Request,
    layout::{Cursor, LayoutError},
    writer::{Endpoint, Writer},
};
use crate::TopicId;

/// Versions from which on fields are there, or look different.
const WITH_THROTTLE_TIME: i16 = 1;
const WITH_APPEND_TIME: i16 = 2;
const WITH_TRANSACTIONS: i16 = 3;
const WITH_LOG_START: i16 = 5;
const WITH_MESSAGES: i16 = 8;
const FLEXIBLE: i16 = 9;
const WITH_LEADERS: i16 = 10;
const WITH_TOPIC_IDS: i16 = 13;

/// Tag of a partition's leader.
const LEADER_TAG: u8 = 0;

/// The fields of a request in front of its topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms<'a> {
    pub transactional_id: Option<Cow<'a, str>>,
    pub acks: i16,
    pub timeout_ms: i32,
}

/// What follows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    Topic(ProducedTopic),
    /// A partition of the last topic. The records are a slice of what was received.
    Partition {
        index: i32,
        records: Bytes,
    },
}

/// How a request names a topic, which its response repeats. It refers to nothing that was received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicKey {
    Name(Box<str>),
    Id(TopicId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducedTopic {
    pub key: TopicKey,
    pub partitions: usize,
}

/// The answer for one partition. Each version gets the fields that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducedPartition {
    pub index: i32,
    pub error: i16,
    /// -1 when there is none, like the next two.
    pub base_offset: i64,
    pub append_time_ms: i64,
    pub log_start_offset: i64,
    /// The places in the request of the records that are to blame, and why.
    pub refused_records: Vec<(i32, String)>,
    pub message: Option<String>,
    /// The current leader and its epoch, where they explain the error.
    pub leader: Option<(i32, i32)>,
}

impl ProducedPartition {
    pub fn failed(index: i32, error: i16) -> Self {
        Self {
            index,
            error,
            base_offset: -1,
            append_time_ms: -1,
            log_start_offset: -1,
            refused_records: Vec::new(),
            message: None,
            leader: None,
        }
    }
}

impl Request {
    /// Gives `each` the topics and partitions of a produce request, in their order. Like Kafka, it replaces what is not UTF-8
    /// in a text.
    ///
    /// # Panics
    /// If this is a request of another API, or its version was changed.
    pub fn read_produce(&self, mut each: impl FnMut(Entry)) -> Terms<'_> {
        assert_eq!(self.api.key, ApiKey::Produce);
        let topic = |key, partitions| Entry::Topic(ProducedTopic { key, partitions });
        let walked = walk(&self.body, self.version, |step| {
            each(match step {
                Step::Name(name, count) => {
                    topic(TopicKey::Name(String::from_utf8_lossy(name).into()), count)
                }
                Step::Id(id, count) => topic(TopicKey::Id(id), count),
                Step::Partition(index, records) => {
                    Entry::Partition { index, records: self.body.slice_ref(records) }
                }
            });
        });
        walked.expect("the same walk has checked it").0
    }
}

/// Checks all lengths of a request's body. Returns how many bytes follow its last field.
pub(super) fn check(body: &[u8], version: i16) -> Result<usize, LayoutError> {
    walk(body, version, drop).map(|(_, left_bytes)| left_bytes)
}

/// An [`Entry`] for which nothing is allocated yet.
enum Step<'a> {
    Name(&'a [u8], usize),
    Id(TopicId, usize),
    Partition(i32, &'a [u8]),
}

fn walk<'a>(
    body: &'a [u8],
    version: i16,
    mut each: impl FnMut(Step<'a>),
) -> Result<(Terms<'a>, usize), LayoutError> {
    let mut cursor = Cursor::new(body, version, version >= FLEXIBLE);
    let transactional_id = if version >= WITH_TRANSACTIONS { cursor.string()? } else { None };
    let terms = Terms {
        transactional_id: transactional_id.map(String::from_utf8_lossy),
        acks: i16::from_be_bytes(cursor.take()?),
        timeout_ms: i32::from_be_bytes(cursor.take()?),
    };
    for _ in 0..cursor.required_count()? {
        let partitions;
        if version >= WITH_TOPIC_IDS {
            let id = TopicId(cursor.take()?);
            partitions = cursor.required_count()?;
            each(Step::Id(id, partitions));
        } else {
            let name = cursor.required_string()?;
            partitions = cursor.required_count()?;
            each(Step::Name(name, partitions));
        }
        for _ in 0..partitions {
            each(Step::Partition(i32::from_be_bytes(cursor.take()?), cursor.bytes()?));
            cursor.end_structure()?;
        }
        cursor.end_structure()?;
    }
    cursor.end_structure()?;
    Ok((terms, cursor.rest().len()))
}

/// A response of which the topics are written.
#[derive(Debug)]
pub struct ProduceAnswer {
    writer: Writer,
    version: i16,
}

impl ProduceAnswer {
    /// `partitions`: those of all topics, in the order of the request.
    ///
    /// # Panics
    /// If there are fewer than the topics have.
    pub fn new(
        (version, correlation): (i16, i32),
        topics: &[ProducedTopic],
        mut partitions: impl Iterator<Item = ProducedPartition>,
    ) -> Self {
        let mut answer = Self { writer: Writer::new(correlation, version >= FLEXIBLE), version };
        answer.writer.count(topics.len());
        for topic in topics {
            match &topic.key {
                TopicKey::Name(name) => answer.writer.string(name),
                TopicKey::Id(id) => answer.writer.out.put_slice(&id.0),
            }
            answer.writer.count(topic.partitions);
            for _ in 0..topic.partitions {
                answer.partition(&partitions.next().expect("each partition has an answer"));
            }
            answer.writer.no_tagged_fields();
        }
        answer
    }

    fn partition(&mut self, partition: &ProducedPartition) {
        let (version, writer) = (self.version, &mut self.writer);
        writer.out.put_i32(partition.index);
        writer.out.put_i16(partition.error);
        writer.out.put_i64(partition.base_offset);
        if version >= WITH_APPEND_TIME {
            writer.out.put_i64(partition.append_time_ms);
        }
        if version >= WITH_LOG_START {
            writer.out.put_i64(partition.log_start_offset);
        }
        if version >= WITH_MESSAGES {
            writer.count(partition.refused_records.len());
            for (place, why) in &partition.refused_records {
                writer.out.put_i32(*place);
                writer.string(why);
                writer.no_tagged_fields();
            }
            writer.nullable_string(partition.message.as_deref());
        }
        writer.tagged_leader(LEADER_TAG, partition.leader.filter(|_| version >= WITH_LEADERS));
    }

    /// The whole response, with the time that a client over its quota has to wait, and where new leaders are.
    ///
    /// # Errors
    /// If it is longer than 2 GiB.
    pub fn finish(self, throttle_time_ms: i32, endpoints: &[Endpoint]) -> Result<Bytes, String> {
        let Self { mut writer, version } = self;
        if version >= WITH_THROTTLE_TIME {
            writer.out.put_i32(throttle_time_ms);
        }
        writer.tagged_endpoints(if version >= WITH_LEADERS { endpoints } else { &[] });
        writer.finish()
    }
}

#[cfg(test)]
mod tests;
