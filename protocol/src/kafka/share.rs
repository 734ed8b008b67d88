//! What the share group APIs (KIP-932) need besides the messages of `kafka-protocol`: a `ShareFetch`
//! response that does not copy records, and the reading of acknowledgements.

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::ApiKey;

use super::writer::{Endpoint, Writer};
use crate::{
    ErrorCode, Failure, Offset, TopicPartition,
    messages::{AcquiredRange, QueueOutcome},
    queue::Acknowledgement,
};

/// The first version of `ShareFetch` and `ShareAcknowledge` with renewals and acquire modes.
const WITH_RENEWALS: i16 = 2;

/// Reads the acknowledgement batches of one partition: first offset, last offset and types. The result
/// is never longer than the lists of types, whatever the offsets claim.
///
/// A gap becomes a release. Brokers acquire only offsets that have a record, so a client that reports
/// a gap has missed one.
pub fn acknowledgements<'a>(
    batches: impl IntoIterator<Item = (i64, i64, &'a [i8])>,
) -> Result<Vec<Acknowledgement>, Failure> {
    let invalid = |message: String| Failure::new(ErrorCode::InvalidRequest, message);
    let mut all: Vec<Acknowledgement> = Vec::new();
    for (first, last, types) in batches {
        let (start, end) = match (Offset::try_from(first), Offset::try_from(last)) {
            (Ok(first), Ok(last)) if first <= last => (first, last + 1),
            _ => return Err(invalid(format!("{first} to {last} is not a range of offsets"))),
        };
        if all.last().is_some_and(|before| before.offsets.end > start) {
            return Err(invalid("acknowledgements must ascend and must not overlap".to_owned()));
        }
        let step = match types.len() as u64 {
            1 => end - start,
            count if count == end - start => 1,
            count => {
                return Err(invalid(format!("{count} types for the offsets {first} to {last}")));
            }
        };
        for (code, start) in types.iter().zip(start..) {
            let outcome = match code {
                1 => QueueOutcome::Accept,
                0 | 2 => QueueOutcome::Release,
                3 => QueueOutcome::Reject,
                4 => QueueOutcome::Renew,
                _ => return Err(invalid(format!("unknown acknowledgement type {code}"))),
            };
            match all.last_mut() {
                Some(before) if (before.offsets.end, before.outcome) == (start, outcome) => {
                    before.offsets.end += step;
                }
                _ => all.push(Acknowledgement::new(start..start + step, outcome)),
            }
        }
    }
    Ok(all)
}

/// An error code with its message.
pub type Refusal = Option<(i16, String)>;

/// A response to `ShareFetch` or `ShareAcknowledge`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ShareResponse {
    pub throttle_time_ms: i32,
    pub error: Refusal,
    pub lock_ms: i32,
    /// Those of one topic are adjacent.
    pub partitions: Vec<(TopicPartition, SharePartition)>,
    pub endpoints: Vec<Endpoint>,
}

/// One partition of a [`ShareResponse`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SharePartition {
    pub fetch_error: Refusal,
    pub acknowledge_error: Refusal,
    /// The current leader and its epoch, if an error is that leadership has moved.
    pub leader: Option<(i32, i32)>,
    /// Whole batches.
    pub records: Vec<Bytes>,
    pub acquired: Vec<AcquiredRange>,
}

impl ShareResponse {
    /// Encodes the response to a request of `api` as slices, in the order in which they are sent.
    pub fn encode(
        &self,
        api: ApiKey,
        version: i16,
        correlation: i32,
    ) -> Result<Vec<Bytes>, String> {
        let is_fetch = api == ApiKey::ShareFetch;
        let (mut writer, mut done) = (Writer::new(correlation, true), Vec::new());
        writer.out.put_i32(self.throttle_time_ms);
        write_refusal(&mut writer, &self.error);
        if is_fetch || version >= WITH_RENEWALS {
            writer.out.put_i32(self.lock_ms);
        }
        let topics = self.partitions.chunk_by(|left, right| left.0.topic_id == right.0.topic_id);
        writer.count(topics.clone().count());
        for topic in topics {
            writer.out.put_slice(&topic[0].0.topic_id.0);
            writer.count(topic.len());
            for (id, partition) in topic {
                writer.out.put_u32(id.partition);
                if is_fetch {
                    write_refusal(&mut writer, &partition.fetch_error);
                }
                write_refusal(&mut writer, &partition.acknowledge_error);
                let (leader, epoch) = partition.leader.unwrap_or((-1, -1));
                writer.out.put_i32(leader);
                writer.out.put_i32(epoch);
                writer.no_tagged_fields();
                if is_fetch {
                    write_records(&mut writer, partition, &mut done);
                }
                writer.no_tagged_fields();
            }
            writer.no_tagged_fields();
        }
        writer.endpoints(&self.endpoints);
        writer.no_tagged_fields();
        writer.finish_after(done)
    }
}

fn write_refusal(writer: &mut Writer, refusal: &Refusal) {
    writer.out.put_i16(refusal.as_ref().map_or(0, |(code, _)| *code));
    writer.nullable_string(refusal.as_ref().map(|(_, message)| message.as_str()));
}

fn write_records(writer: &mut Writer, partition: &SharePartition, done: &mut Vec<Bytes>) {
    // Java's consumer skips a record that is out of order, and acknowledges it as a gap.
    let ascends = partition.acquired.is_sorted_by(|left, right| left.end <= right.start);
    assert!(ascends, "acquired ranges must ascend: {:?}", partition.acquired);
    writer.count(partition.records.iter().map(Bytes::len).sum());
    if !partition.records.is_empty() {
        done.push(writer.out.split().freeze());
        done.extend(partition.records.iter().cloned());
    }
    writer.count(partition.acquired.len());
    for range in &partition.acquired {
        writer.out.put_u64(range.start);
        writer.out.put_u64(range.end - 1);
        writer.out.put_u16(range.delivery_count);
        writer.no_tagged_fields();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf as _;
    use kafka_protocol::{messages::ShareFetchResponse, protocol::Decodable as _};

    use super::*;
    use crate::TopicId;

    #[test]
    fn equal_outcomes_become_one_range() {
        let batches = [(0, 4, &[1][..]), (5, 8, &[1, 0, 2, 3]), (10, 10, &[3])];
        let expected = [
            Acknowledgement::new(0..6, QueueOutcome::Accept),
            Acknowledgement::new(6..8, QueueOutcome::Release),
            Acknowledgement::new(8..9, QueueOutcome::Reject),
            Acknowledgement::new(10..11, QueueOutcome::Reject),
        ];
        assert_eq!(acknowledgements(batches).unwrap(), expected);
    }

    #[test]
    fn malformed_and_huge_ranges_allocate_nothing_by_their_length() {
        let malformed: [&[(i64, i64, &[i8])]; 7] = [
            &[(-1, 5, &[1])],
            &[(5, 4, &[1])],
            &[(0, i64::MAX, &[1, 1])],
            &[(0, i64::MAX, &[])],
            &[(0, 0, &[5])],
            &[(0, 0, &[-1])],
            &[(0, 9, &[1]), (9, 10, &[1])],
        ];
        let allocated = allocation_counter::measure(|| {
            for batches in malformed {
                let refusal = acknowledgements(batches.iter().copied()).unwrap_err();
                assert_eq!(refusal.code, ErrorCode::InvalidRequest, "{batches:?}");
            }
            let huge = acknowledgements([(0, i64::MAX, &[1][..])]).unwrap();
            assert_eq!(huge, [Acknowledgement::new(0..1 << 63, QueueOutcome::Accept)]);
        });
        assert!(allocated.bytes_max < 1024, "{allocated:?}");
    }

    #[test]
    fn a_fetch_response_is_what_kafkas_decoder_reads_and_shares_its_records() {
        let id = |topic, partition| TopicPartition { topic_id: TopicId([topic; 16]), partition };
        let records = vec![Bytes::from_static(&[7; 300]), Bytes::from_static(b"xyz")];
        let acquired = vec![AcquiredRange::new(3..5, 1), AcquiredRange::new(9..10, 300)];
        let served = SharePartition { records: records.clone(), acquired, ..Default::default() };
        let moved = SharePartition {
            acknowledge_error: Some((6, "moved".to_owned())),
            leader: Some((2, 5)),
            ..Default::default()
        };
        let response = ShareResponse {
            lock_ms: 30_000,
            partitions: vec![(id(1, 0), served), (id(1, 4), moved.clone()), (id(2, 0), moved)],
            endpoints: vec![Endpoint { id: 2, host: "two".to_owned(), port: 9092, rack: None }],
            ..Default::default()
        };
        let slices = response.encode(ApiKey::ShareFetch, 1, 42).unwrap();
        assert!(slices.iter().any(|slice| slice.as_ptr() == records[0].as_ptr()), "it was copied");
        let mut whole = Bytes::from(slices.concat());
        assert_eq!(whole.get_u32() as usize, whole.len());
        assert_eq!((whole.get_i32(), whole.get_u8()), (42, 0));
        let read = ShareFetchResponse::decode(&mut whole, 1).unwrap();
        assert_eq!((whole.len(), read.responses.len(), read.node_endpoints.len()), (0, 2, 1));
        let [served, moved] = &read.responses[0].partitions[..] else { panic!("{read:?}") };
        assert_eq!(served.records.as_deref(), Some(&records.concat()[..]));
        let ranges = served.acquired_records.iter();
        let ranges = ranges.map(|it| (it.first_offset, it.last_offset, it.delivery_count));
        assert_eq!(ranges.collect::<Vec<_>>(), [(3, 4, 1), (9, 9, 300)]);
        assert_eq!((moved.error_code, moved.acknowledge_error_code), (0, 6));
        assert_eq!((moved.current_leader.leader_id, served.current_leader.leader_id), (2, -1));
    }
}
