//! Fetch responses that do not copy records.
//!
//! `kafka-protocol` copies records into the response. Here a response is a list of slices: the
//! fields between the records are encoded, and the records are shared. The fields are those of
//! `FetchResponse.json`; a test decodes every version with `kafka-protocol`.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use kafka_protocol::{messages::fetch_response::EpochEndOffset, protocol::StrBytes};

pub use super::writer::Endpoint;
use super::writer::Writer;
use crate::TopicId;

/// The first versions that have each field or encoding.
const WITH_THROTTLE_TIME: i16 = 1;
const WITH_TRANSACTIONS: i16 = 4;
const WITH_SESSIONS: i16 = 7;
const WITH_LOG_START: i16 = 5;
const WITH_PREFERRED_REPLICA: i16 = 11;
const FLEXIBLE: i16 = 12;
const WITH_TOPIC_IDS: i16 = 13;
const WITH_ENDPOINTS: i16 = 16;

/// Tags of a partition's diverging epoch and of its leader.
const DIVERGING_EPOCH_TAG: u8 = 0;
const LEADER_TAG: u8 = 1;

/// No such offset or replica.
const NONE: i8 = -1;

/// Consecutive partitions of one topic. The version decides whether its name or its id is sent.
#[derive(Clone, Debug)]
pub struct FetchedTopic {
    pub name: StrBytes,
    pub id: TopicId,
    pub partitions: Vec<FetchedPartition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedPartition {
    pub index: i32,
    pub error: i16,
    /// -1 when it is not known, like the other offsets.
    pub high_watermark: i64,
    pub last_stable_offset: i64,
    pub log_start_offset: i64,
    /// Producers of aborted transactions, and their first offsets. `None` for `ReadUncommitted`
    /// readers.
    pub aborted: Option<Vec<(i64, i64)>>,
    pub records: Bytes,
    /// The current leader and its epoch, if the error is that leadership has moved.
    pub leader: Option<(i32, i32)>,
}

impl FetchedPartition {
    pub fn failed(index: i32, error: i16) -> Self {
        let unknown = i64::from(NONE);
        Self {
            index,
            error,
            high_watermark: unknown,
            last_stable_offset: unknown,
            log_start_offset: unknown,
            aborted: None,
            records: Bytes::new(),
            leader: None,
        }
    }
}

/// The fields of a response that precede its topics.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct FetchHeader {
    pub version: i16,
    pub correlation: i32,
    pub throttle_time_ms: i32,
    /// 0 if there is no fetch session.
    pub session_id: i32,
}

impl FetchHeader {
    /// A header without throttling and without a session.
    pub fn new(version: i16, correlation: i32) -> Self {
        Self { version, correlation, throttle_time_ms: 0, session_id: 0 }
    }
}

/// Encodes a response as slices, in the order in which they are sent.
///
/// `endpoints` are the addresses of the leaders that partitions name. The keys of `diverging` and
/// `preferred_replicas` are indexes among the partitions of all topics; a partition with an error
/// gets no diverging epoch.
pub fn encode_fetch_response(
    header: FetchHeader,
    topics: &[FetchedTopic],
    endpoints: &[Endpoint],
    diverging: &BTreeMap<usize, EpochEndOffset>,
    preferred_replicas: &BTreeMap<usize, i32>,
) -> Result<Vec<Bytes>, String> {
    let FetchHeader { version, correlation, throttle_time_ms, session_id } = header;
    let mut writer = Writer::new(correlation, version >= FLEXIBLE);
    // The finished slices.
    let mut done = Vec::new();
    if version >= WITH_THROTTLE_TIME {
        writer.out.put_i32(throttle_time_ms);
    }
    if version >= WITH_SESSIONS {
        // No top-level error.
        writer.out.put_i16(0);
        writer.out.put_i32(session_id);
    }
    writer.count(topics.len());
    let mut place = 0;
    for topic in topics {
        if version >= WITH_TOPIC_IDS {
            writer.out.put_slice(&topic.id.0);
        } else {
            writer.string(&topic.name);
        }
        writer.count(topic.partitions.len());
        for partition in &topic.partitions {
            write_fields(&mut writer, version, partition, preferred_replicas.get(&place).copied());
            if !partition.records.is_empty() {
                done.extend([writer.out.split().freeze(), partition.records.clone()]);
            }
            match diverging.get(&place).filter(|_| partition.error == 0 && version >= FLEXIBLE) {
                Some(end) => write_diverging_epoch(&mut writer, end),
                None => writer.tagged_leader(LEADER_TAG, partition.leader),
            }
            place += 1;
        }
        writer.no_tagged_fields();
    }
    writer.tagged_endpoints(if version >= WITH_ENDPOINTS { endpoints } else { &[] });
    writer.finish_after(done)
}

/// Writes the tagged fields of a partition: one field of 13 bytes, the diverging epoch.
fn write_diverging_epoch(writer: &mut Writer, end: &EpochEndOffset) {
    writer.out.put_slice(&[1, DIVERGING_EPOCH_TAG, 13]);
    writer.out.put_i32(end.epoch);
    writer.out.put_i64(end.end_offset);
    writer.no_tagged_fields();
}

/// Writes a partition up to the length of its records.
fn write_fields(
    writer: &mut Writer,
    version: i16,
    partition: &FetchedPartition,
    preferred_replica: Option<i32>,
) {
    writer.out.put_i32(partition.index);
    writer.out.put_i16(partition.error);
    writer.out.put_i64(partition.high_watermark);
    if version >= WITH_TRANSACTIONS {
        writer.out.put_i64(partition.last_stable_offset);
    }
    if version >= WITH_LOG_START {
        writer.out.put_i64(partition.log_start_offset);
    }
    match &partition.aborted {
        _ if version < WITH_TRANSACTIONS => {}
        None if writer.is_flexible => writer.out.put_u8(0),
        None => writer.out.put_i32(NONE.into()),
        Some(aborted) => {
            writer.count(aborted.len());
            for (producer_id, first_offset) in aborted {
                writer.out.put_i64(*producer_id);
                writer.out.put_i64(*first_offset);
                writer.no_tagged_fields();
            }
        }
    }
    if version >= WITH_PREFERRED_REPLICA {
        writer.out.put_i32(preferred_replica.unwrap_or(NONE.into()));
    }
    writer.count(partition.records.len());
}
