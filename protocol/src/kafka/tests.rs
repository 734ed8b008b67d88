//! Tests that every version of every API is decoded and encoded consistently with `kafka-protocol`,
//! and that malicious lengths are rejected.

use std::{collections::BTreeMap, slice};

use kafka_protocol::messages::{
    ApiVersionsRequest, FetchResponse, ProduceRequest, RequestKind, ResponseHeader,
};

use super::{
    apis::APIS,
    fetch::{Endpoint, FetchHeader, FetchedPartition, FetchedTopic, encode_fetch_response},
    *,
};
use crate::TopicId;

/// A request on the wire.
pub(super) fn frame(key: i16, version: i16, header_version: i16, body: &[u8]) -> BytesMut {
    let mut frame = BytesMut::new();
    frame.put_i32(0);
    frame.put_i16(key);
    frame.put_i16(version);
    frame.put_i32(77);
    frame.put_i16(3);
    frame.put_slice(b"cli");
    if header_version >= 2 {
        frame.put_u8(0);
    }
    frame.put_slice(body);
    let length = frame.len();
    end_response(&mut frame, length).unwrap();
    frame
}

#[test]
fn every_layout_is_what_the_decoder_reads() {
    for api in APIS {
        for version in api.min..=api.max {
            let example = api.example(version, 1);
            assert_eq!(api.check(version, &example), Ok(0), "{:?} {version}", api.key);
            let known = api.known(version);
            let mut left = if known == version {
                Bytes::from(example)
            } else {
                api.request_in(version, known, &example).unwrap()
            };
            let decoded = RequestKind::decode(api.key, &mut left, known);
            assert!(decoded.is_ok(), "{:?} {version}: {decoded:?}", api.key);
            assert_eq!(left.len(), 0, "{:?} {version}: {decoded:?}", api.key);
        }
    }
}

/// Responses are rewritten only to versions that are older than the crate's.
#[test]
fn only_apis_with_removed_versions_have_a_response_layout() {
    for api in APIS {
        let known = api.key.valid_versions();
        assert!(api.max <= known.max, "{:?}", api.key);
        let has_layout = rewrite::response_layout(api.key).is_some();
        assert_eq!(has_layout, api.min < known.min, "{:?}", api.key);
    }
}

#[test]
fn a_claimed_length_reserves_no_memory() {
    const CLAIMED: usize = 100 << 20;
    let mut buffer = BytesMut::from(&u32::try_from(CLAIMED).unwrap().to_be_bytes()[..]);
    assert!(decode_request(&mut buffer, CLAIMED).unwrap().is_none());
    assert!(buffer.capacity() <= 128 << 10, "{}", buffer.capacity());
    // Room grows with what arrives.
    while buffer.len() < CLAIMED / 10 {
        buffer.resize(buffer.capacity(), 0);
        assert!(decode_request(&mut buffer, CLAIMED).unwrap().is_none());
        assert!(buffer.capacity() > buffer.len() && buffer.capacity() <= 3 * buffer.len());
    }
}

#[test]
fn no_length_is_believed() {
    /// The examples have a few hundred bytes.
    const ALLOCATED_BYTES_MAX: u64 = 64 << 10;
    // A million and two billion, each as a 32-bit integer and as a varint.
    const COUNTS: [&[u8]; 4] = [
        &[0, 0x10, 0, 0],
        &[0x80, 0x80, 0x40],
        &[0x7f, 0xff, 0xff, 0xff],
        &[0xff, 0xff, 0xff, 0xff, 0x07],
    ];

    for api in APIS {
        for version in api.min..=api.max {
            let (example, known) = (api.example(version, 1), api.known(version));
            for position in 0..example.len() {
                for count in COUNTS {
                    let mut hostile = example.clone();
                    let end = (position + count.len()).min(hostile.len());
                    hostile.splice(position..end, count.iter().copied());
                    let allocated = allocation_counter::measure(|| {
                        if api.check(version, &hostile).is_ok()
                            && let Ok(mut body) = api.request_in(version, known, &hostile)
                        {
                            drop(RequestKind::decode(api.key, &mut body, known));
                        }
                    });
                    let (key, bytes) = (api.key, allocated.bytes_max);
                    assert!(
                        bytes <= ALLOCATED_BYTES_MAX,
                        "{key:?} v{version} allocated {bytes} bytes for {count:x?} at byte {position}"
                    );
                }
            }
        }
    }
}

#[test]
fn requests_are_cut_off_one_by_one() {
    let example = apis::find(0).unwrap().example(7, 1);
    let whole = frame(0, 7, 1, &example);
    let mut buffer = BytesMut::new();
    for byte in &whole {
        assert!(decode_request(&mut buffer, 1000).unwrap().is_none());
        buffer.put_u8(*byte);
    }
    buffer.put_slice(b"next");
    let request = decode_request(&mut buffer, 1000).unwrap().unwrap();
    assert_eq!((request.version, request.correlation, request.wire_bytes), (7, 77, whole.len()));
    assert_eq!(request.client_id.as_deref(), Some("cli"));
    assert_eq!(&buffer[..], b"next");
    let produce: ProduceRequest = request.decode().unwrap();
    let records = produce.topic_data[0].partition_data[1].records.as_ref().unwrap();
    assert_eq!(&records[..], b"12345");
}

#[test]
fn a_client_may_have_any_bytes_for_a_name() {
    let mut request = frame(18, 0, 1, &[]);
    let length = request.len();
    request[length - 1] = 0xe9;
    let request = decode_request(&mut request, 1000).unwrap().unwrap();
    assert_eq!(request.client_id.as_deref(), Some("cl\u{fffd}"));
}

#[test]
fn what_cannot_be_answered_is_refused_with_a_reason() {
    let refused = |mut bytes: BytesMut| decode_request(&mut bytes, 1000).unwrap_err().to_string();
    assert_eq!(refused(frame(9999, 0, 1, &[])), "unsupported API key 9999");
    assert!(
        refused(frame(0, 99, 2, &[]))
            .contains("version 99 is not supported; supported versions: 0..13")
    );
    assert!(refused(BytesMut::from(&b"GET / HTTP/1.1"[..])).contains("the limit is 1000"));
    assert!(refused(BytesMut::from(&[0xff; 8][..])).contains("a request of -1 bytes"));
    assert!(refused(BytesMut::from(&[0, 0, 0, 2, 0, 0][..])).contains("truncated at 2 bytes"));
    assert!(refused(frame(3, 1, 1, &[0x7f, 0, 0, 0])).contains("count 2130706432"));
}

#[test]
fn a_wrong_length_is_reported_with_its_field() {
    for (key, version, path) in
        [(0, 7, "topic_data.partition_data.records"), (11, 5, "protocols.metadata")]
    {
        let mut body = apis::find(key).unwrap().example(version, 1);
        body.pop();
        let error = decode_request(&mut frame(key, version, 1, &body), 1000).unwrap_err();
        let reason = format!("`{path}`: invalid length or count 5 with 4 bytes remaining");
        assert!(error.to_string().ends_with(&reason), "{error}");
    }
}

#[test]
fn a_client_that_asks_in_a_version_of_the_future_can_be_told() {
    let request = decode_request(&mut frame(18, 99, 2, b"whatever"), 1000).unwrap().unwrap();
    assert_eq!((request.is_served, request.version), (false, 0));
    assert_eq!(request.correlation, 77);
    let request = decode_request(&mut frame(18, 3, 2, b"\x04abc\x021\0"), 1000).unwrap().unwrap();
    let versions: ApiVersionsRequest = request.decode().unwrap();
    assert_eq!(&*versions.client_software_name, "abc");
}

#[test]
fn a_client_says_whom_it_means() {
    let body = b"\x04abc\x021\x05demo\0\0\0\x02\0";
    let request = decode_request(&mut frame(18, 5, 2, body), 1000).unwrap().unwrap();
    assert_eq!((request.client_software(), request.meant_node()), (Some("abc"), Some(("demo", 2))));
    let nobody = b"\x04abc\x021\0\xff\xff\xff\xff\0";
    let request = decode_request(&mut frame(18, 5, 2, nobody), 1000).unwrap().unwrap();
    assert_eq!(request.meant_node(), None);
    let request = decode_request(&mut frame(18, 3, 2, b"\x04abc\x021\0"), 1000).unwrap().unwrap();
    assert_eq!(request.meant_node(), None);
}

#[test]
fn fetch_responses_are_what_kafkas_decoder_reads() {
    let partition = |index, records: &'static [u8]| FetchedPartition {
        index,
        error: 0,
        high_watermark: 10,
        last_stable_offset: 9,
        log_start_offset: 1,
        aborted: (index == 2).then(|| vec![(5, 6)]),
        records: Bytes::from_static(records),
        leader: None,
    };
    let long = &[7; 300];
    let topic = |name: &'static str, partitions| FetchedTopic {
        name: StrBytes::from_static_str(name),
        id: TopicId([9; 16]),
        partitions,
    };
    let topics = [
        topic("a", vec![partition(0, b"xyz"), partition(1, b""), partition(2, long)]),
        topic(
            "b",
            vec![FetchedPartition { leader: Some((2, 5)), ..FetchedPartition::failed(0, 6) }],
        ),
    ];
    let leader = Endpoint { id: 2, host: "h".repeat(200), port: 9092, rack: Some("r".to_owned()) };
    let api = apis::find(1).unwrap();
    for version in api.known(0)..=api.max {
        let header = FetchHeader::new(version, 42);
        let leaders = slice::from_ref(&leader);
        let slices =
            encode_fetch_response(header, &topics, leaders, &BTreeMap::new(), &BTreeMap::new())
                .unwrap();
        assert!(slices.iter().any(|slice| slice.as_ptr() == long.as_ptr()), "it was copied");
        let mut whole = Bytes::from(slices.concat());
        assert_eq!(whole.get_u32() as usize, whole.len());
        let header = ResponseHeader::decode(&mut whole, FetchResponse::header_version(version));
        assert_eq!(header.unwrap().correlation_id, 42);
        let response = FetchResponse::decode(&mut whole, version).unwrap();
        assert_eq!(whole.len(), 0, "version {version}");
        let [a, b] = &response.responses[..] else { panic!("{response:?}") };
        assert_eq!(a.topic.as_str(), if version < 13 { "a" } else { "" });
        assert_eq!(a.partitions[0].records.as_deref(), Some(&b"xyz"[..]));
        assert_eq!(a.partitions[2].records.as_deref(), Some(&long[..]));
        let aborted = a.partitions[2].aborted_transactions.as_ref().unwrap();
        assert_eq!((*aborted[0].producer_id, aborted[0].first_offset), (5, 6));
        let failed = &b.partitions[0];
        assert_eq!((failed.error_code, failed.high_watermark), (6, -1));
        let hint = (*failed.current_leader.leader_id, failed.current_leader.leader_epoch);
        assert_eq!(hint, if version < 12 { (-1, -1) } else { (2, 5) });
        let endpoints =
            response.node_endpoints.iter().map(|one| (*one.node_id, one.host.len(), one.port));
        let expected = if version < 16 { vec![] } else { vec![(2, 200, 9092)] };
        assert_eq!(endpoints.collect::<Vec<_>>(), expected, "version {version}");
    }
}

#[test]
fn subscriptions_are_read_in_every_version() {
    use kafka_protocol::messages::{
        ConsumerProtocolSubscription, consumer_protocol_subscription::TopicPartition,
    };

    let owned = TopicPartition::default()
        .with_topic(StrBytes::from_static_str("orders").into())
        .with_partitions(vec![0, 3]);
    let oldest = ConsumerProtocolSubscription::default()
        .with_topics(vec![StrBytes::from_static_str("orders")])
        .with_user_data(Some(Bytes::from_static(b"x")));
    let newest = oldest.clone().with_owned_partitions(vec![owned]).with_generation_id(7);
    for (version, written) in [(0, &oldest), (2, &newest), (3, &newest)] {
        let bytes = encode_embedded(written, version).unwrap();
        assert_eq!(decode_subscription(bytes.clone()).as_ref(), Some(written));
        for end in 0..bytes.len() {
            assert_eq!(decode_subscription(bytes.slice(..end)), None, "{end} bytes");
        }
    }
}

#[test]
fn what_consumers_assign_to_each_other_is_read_and_its_lengths_are_not_believed() {
    use kafka_protocol::messages::{
        ConsumerProtocolAssignment, consumer_protocol_assignment::TopicPartition,
    };

    let assigned = TopicPartition::default()
        .with_topic(StrBytes::from_static_str("orders").into())
        .with_partitions(vec![0, 3]);
    let written = ConsumerProtocolAssignment::default().with_assigned_partitions(vec![assigned]);
    for version in [0, 3, 9] {
        let mut bytes = BytesMut::new();
        bytes.put_i16(version);
        written.encode(&mut bytes, version.min(3)).unwrap();
        let bytes = bytes.freeze();
        assert_eq!(decode_assignment(bytes.clone()).as_ref(), Some(&written), "version {version}");
        for end in 0..bytes.len() {
            assert_eq!(decode_assignment(bytes.slice(..end)), None, "{end} bytes");
        }
        for position in 0..bytes.len() - 4 {
            let mut hostile = bytes.to_vec();
            hostile[position..position + 4].copy_from_slice(&[0x7f, 0xff, 0xff, 0xff]);
            // Refused, or something else: in no case allocated.
            drop(decode_assignment(hostile.into()));
        }
    }
}
