//! Fetch responses that do not copy records.
//!
//! `kafka-protocol` copies records into the response. Here a response is a list of slices: the
//! fields between the records are encoded, and the records are shared. The fields are those of
//! `FetchResponse.json`; a test decodes every version with `kafka-protocol`.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::StrBytes;

use super::{begin_response, end_response};
use crate::TopicId;

/// Versions from which on fields are there, or look different.
const WITH_THROTTLE_TIME: i16 = 1;
const WITH_TRANSACTIONS: i16 = 4;
const WITH_SESSIONS: i16 = 7;
const WITH_LOG_START: i16 = 5;
const WITH_PREFERRED_REPLICA: i16 = 11;
const FLEXIBLE: i16 = 12;
const WITH_TOPIC_IDS: i16 = 13;
const WITH_ENDPOINTS: i16 = 16;

/// Tags of optional fields.
const LEADER_TAG: u8 = 1;
const ENDPOINTS_TAG: u8 = 0;

/// No such offset or replica.
const NONE: i8 = -1;

/// A topic as the request named it, in the order of the request.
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
    /// The current leader and its epoch, where they explain the error.
    pub leader: Option<(i32, i32)>,
}

/// Where a leader is found that a partition of the response names.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub id: i32,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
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

/// The slices of a whole response, in order. There are no fetch sessions: every request names all
/// its partitions.
pub fn encode_fetch(
    version: i16,
    correlation: i32,
    topics: &[FetchedTopic],
) -> Result<Vec<Bytes>, String> {
    encode_throttled_fetch((version, correlation), 0, topics, &[])
}

/// As [`encode_fetch`], with the time that a client over its quota has to wait, and where new leaders are.
pub fn encode_throttled_fetch(
    (version, correlation): (i16, i32),
    throttle_time_ms: i32,
    topics: &[FetchedTopic],
    endpoints: &[Endpoint],
) -> Result<Vec<Bytes>, String> {
    let is_flexible = version >= FLEXIBLE;
    let out = begin_response(i16::from(is_flexible), correlation);
    let mut writer = Writer { out, done: Vec::new(), done_bytes: 0, is_flexible };
    if version >= WITH_THROTTLE_TIME {
        writer.out.put_i32(throttle_time_ms);
    }
    if version >= WITH_SESSIONS {
        // No error, no session.
        writer.out.put_i16(0);
        writer.out.put_i32(0);
    }
    writer.count(topics.len());
    for topic in topics {
        if version >= WITH_TOPIC_IDS {
            writer.out.put_slice(&topic.id.0);
        } else {
            writer.string(&topic.name);
        }
        writer.count(topic.partitions.len());
        for partition in &topic.partitions {
            writer.partition(version, partition);
        }
        writer.no_tagged_fields();
    }
    if version >= WITH_ENDPOINTS && !endpoints.is_empty() {
        writer.endpoints(endpoints);
    } else {
        writer.no_tagged_fields();
    }
    writer.finish()
}

struct Writer {
    /// The slice that is being written, behind those in `done`.
    out: BytesMut,
    done: Vec<Bytes>,
    done_bytes: usize,
    is_flexible: bool,
}

impl Writer {
    fn partition(&mut self, version: i16, partition: &FetchedPartition) {
        self.out.put_i32(partition.index);
        self.out.put_i16(partition.error);
        self.out.put_i64(partition.high_watermark);
        if version >= WITH_TRANSACTIONS {
            self.out.put_i64(partition.last_stable_offset);
        }
        if version >= WITH_LOG_START {
            self.out.put_i64(partition.log_start_offset);
        }
        match &partition.aborted {
            _ if version < WITH_TRANSACTIONS => {}
            None if self.is_flexible => self.out.put_u8(0),
            None => self.out.put_i32(NONE.into()),
            Some(aborted) => {
                self.count(aborted.len());
                for (producer_id, first_offset) in aborted {
                    self.out.put_i64(*producer_id);
                    self.out.put_i64(*first_offset);
                    self.no_tagged_fields();
                }
            }
        }
        if version >= WITH_PREFERRED_REPLICA {
            self.out.put_i32(NONE.into());
        }
        self.count(partition.records.len());
        self.records(&partition.records);
        match partition.leader {
            Some((id, epoch)) if self.is_flexible => {
                // One tagged field of so many bytes, which has none itself.
                self.out.put_slice(&[1, LEADER_TAG, 9]);
                self.out.put_i32(id);
                self.out.put_i32(epoch);
                self.no_tagged_fields();
            }
            _ => self.no_tagged_fields(),
        }
    }

    /// As the only tagged field.
    fn endpoints(&mut self, endpoints: &[Endpoint]) {
        let outer = std::mem::take(&mut self.out);
        self.count(endpoints.len());
        for endpoint in endpoints {
            self.out.put_i32(endpoint.id);
            self.string(&endpoint.host);
            self.out.put_i32(endpoint.port.into());
            match &endpoint.rack {
                Some(rack) => self.string(rack),
                None => self.out.put_u8(0),
            }
            self.no_tagged_fields();
        }
        let field = std::mem::replace(&mut self.out, outer);
        self.out.put_slice(&[1, ENDPOINTS_TAG]);
        self.unsigned(field.len());
        self.out.put_slice(&field);
    }

    fn records(&mut self, records: &Bytes) {
        if records.is_empty() {
            return;
        }
        let before = self.out.split().freeze();
        self.done_bytes += before.len() + records.len();
        self.done.extend([before, records.clone()]);
    }

    /// The length of an array or of bytes.
    fn count(&mut self, count: usize) {
        if self.is_flexible {
            return self.unsigned(count + 1);
        }
        self.out.put_u32(u32::try_from(count).expect("a response is far below 4 GiB"));
    }

    /// A variable integer.
    fn unsigned(&mut self, number: usize) {
        let mut left = u32::try_from(number).expect("a response is far below 4 GiB");
        while left >= 0x80 {
            self.out.put_u8(left.to_le_bytes()[0] | 0x80);
            left >>= 7;
        }
        self.out.put_u8(left.to_le_bytes()[0]);
    }

    fn string(&mut self, string: &str) {
        if self.is_flexible {
            self.count(string.len());
        } else {
            self.out.put_u16(u16::try_from(string.len()).expect("it came in a request"));
        }
        self.out.put_slice(string.as_bytes());
    }

    fn no_tagged_fields(&mut self) {
        if self.is_flexible {
            self.out.put_u8(0);
        }
    }

    fn finish(mut self) -> Result<Vec<Bytes>, String> {
        let wire_bytes = self.done_bytes + self.out.len();
        if self.done.is_empty() {
            end_response(&mut self.out, wire_bytes)?;
            return Ok(vec![self.out.freeze()]);
        }
        let mut first = BytesMut::from(self.done[0].as_ref());
        end_response(&mut first, wire_bytes)?;
        self.done[0] = first.freeze();
        self.done.push(self.out.freeze());
        Ok(self.done)
    }
}
