//! Entry points for Kafka requests and message sets, shared by the `kafka` fuzz target and the
//! regular tests.

use std::fmt::Debug;

use bytes::{BufMut, Bytes, BytesMut};
use tidemark_protocol::{
    batch::batches,
    kafka::{
        Request, decode_request,
        message_set::{Bounds, to_batch, to_set},
        messages::{
            ApiKey, CreateTopicsRequest, DescribeTopicPartitionsRequest, FetchRequest,
            ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
            ShareAcknowledgeRequest, ShareFetchRequest,
        },
        share::acknowledgements,
        streams::{self, DescribeRequest, HeartbeatRequest, Wire},
    },
    limits,
};

const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The first byte says whether the rest is a request, from its key on, or a message set.
pub fn kafka(data: &[u8]) {
    match data.split_first() {
        Some((0, request)) => read_request(request),
        Some((_, set)) => read_set(Bytes::copy_from_slice(set)),
        None => {}
    }
}

/// Requests whose oldest versions are rewritten first.
fn read_request(data: &[u8]) {
    let mut frame = BytesMut::new();
    frame.put_u32(u32::try_from(data.len()).expect("fuzz inputs are small"));
    frame.put_slice(data);
    if let Some(Ok(Some(request))) = streams::decode_request(&mut frame, REQUEST_BYTES_MAX) {
        return match request.api {
            streams::Api::StreamsGroupHeartbeat => read_again::<HeartbeatRequest>(&request),
            _ => read_again::<DescribeRequest>(&request),
        };
    }
    let Ok(Some(request)) = decode_request(&mut frame, REQUEST_BYTES_MAX) else { return };
    let decode: fn(Request) -> bool = match request.api.key {
        ApiKey::Produce => |request| request.decode::<ProduceRequest>().is_ok(),
        ApiKey::Fetch => |request| request.decode::<FetchRequest>().is_ok(),
        ApiKey::ListOffsets => |request| request.decode::<ListOffsetsRequest>().is_ok(),
        ApiKey::OffsetCommit => |request| request.decode::<OffsetCommitRequest>().is_ok(),
        ApiKey::OffsetFetch => |request| request.decode::<OffsetFetchRequest>().is_ok(),
        ApiKey::CreateTopics => |request| request.decode::<CreateTopicsRequest>().is_ok(),
        ApiKey::DescribeTopicPartitions => {
            |request| request.decode::<DescribeTopicPartitionsRequest>().is_ok()
        }
        ApiKey::ShareFetch => |request| request.decode::<ShareFetchRequest>().is_ok(),
        ApiKey::ShareAcknowledge => read_acknowledgements,
        _ => return,
    };
    decode(request);
}

/// A request of a Streams group is the same after it is encoded and decoded again.
fn read_again<M: Wire + Debug + PartialEq>(request: &streams::Request) {
    // The encoder cuts longer strings, and an invalid byte takes three after decoding.
    const UNCUT_BYTES_MAX: usize = 10_000;
    let Ok(message) = request.decode::<M>() else { return };
    let again = streams::encode_request((request.api, request.version), 0, "", &message);
    let again = streams::decode_request(&mut again.expect("it is small").into(), usize::MAX);
    let again = again.and_then(Result::ok).flatten().expect("it was written here");
    if request.wire_bytes <= UNCUT_BYTES_MAX {
        assert_eq!(again.decode(), Ok(message));
    }
}

/// Acknowledgements ascend, and are no more than the types that were sent.
fn read_acknowledgements(request: Request) -> bool {
    let Ok(request) = request.decode::<ShareAcknowledgeRequest>() else { return false };
    for partition in request.topics.iter().flat_map(|topic| &topic.partitions) {
        let batches = partition.acknowledgement_batches.iter();
        let batches = batches.map(|it| (it.first_offset, it.last_offset, &*it.acknowledge_types));
        let Ok(read) = acknowledgements(batches.clone()) else { continue };
        assert!(read.len() <= batches.map(|(.., types)| types.len()).sum());
        assert!(read.iter().all(|one| !one.offsets.is_empty()));
        assert!(read.is_sorted_by(|left, right| left.offsets.end <= right.offsets.start));
    }
    true
}

/// A set that becomes a batch comes back as a set of as many messages.
fn read_set(set: Bytes) {
    let Ok(batch) = to_batch(set, usize::MAX) else { return };
    let Some(Ok(batch)) = batches(batch).next() else { return };
    if batch.validate_for_append(limits::BATCH_BYTES_MAX, usize::MAX).is_err() {
        return;
    }
    let count = batch.header.record_count;
    let again = to_set(batch.bytes().clone(), 1, 0, Bounds::UNLIMITED).expect("it is valid");
    let again = to_batch(again.set, usize::MAX).expect("it was written here");
    let again = batches(again).next().expect("there are records").expect("it was written here");
    assert_eq!(again.header.record_count, count);
}
