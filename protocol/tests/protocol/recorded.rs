//! Release 0.5.0 and this one read each other's headers. `tests/data/headers-0.5.0.txt` has the bytes
//! that 0.5.0 writes for each message that has gained fields, with and without those fields.

use std::{fmt::Debug, fs, path::Path};

use serde::{Serialize, de::DeserializeOwned};
use tidemark_protocol::{Failure, messagepack, messages::*};

const LIST_ELEMENTS_MAX: usize = 100;

fn recorded(name: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data/headers-0.5.0.txt");
    let text = fs::read_to_string(path).unwrap();
    let hex = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    messagepack::encode(value, &mut bytes).unwrap();
    bytes
}

/// Decodes a recorded header.
fn read<T: DeserializeOwned>(name: &str) -> T {
    messagepack::decode(&recorded(name), LIST_ELEMENTS_MAX)
        .unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Decodes a recorded header, and asserts that this release writes the same bytes.
fn same<T: Serialize + DeserializeOwned>(name: &str) -> T {
    let header = read(name);
    assert_eq!(encoded(&header), recorded(name), "{name}");
    header
}

fn same_response<T: Serialize + DeserializeOwned>(name: &str) -> T {
    same::<Result<T, Failure>>(name).unwrap()
}

fn assert_survives<T: Serialize + DeserializeOwned + PartialEq + Debug>(sent: &T) {
    assert_eq!(&messagepack::decode::<T>(&encoded(sent), LIST_ELEMENTS_MAX).unwrap(), sent);
}

#[test]
fn requests_for_records_keep_their_bytes() {
    let fetch: FetchRequest = same("FetchRequest");
    assert_eq!((fetch.isolation, fetch.rack.as_deref()), (Isolation::ReadCommitted, Some("a")));
    assert_eq!(FetchRequest { rack: None, ..fetch }, same("FetchRequest/short"));
    let fetch: FetchRequest = read("FetchRequest/shortest");
    assert_eq!((fetch.isolation, fetch.rack), (Isolation::ReadUncommitted, None));

    let subscribe: SubscribeRequest = same("SubscribeRequest");
    assert_eq!(subscribe.rack.as_deref(), Some("a"));
    assert_eq!(SubscribeRequest { rack: None, ..subscribe }, same("SubscribeRequest/short"));
    let subscribe: SubscribeRequest = read("SubscribeRequest/shortest");
    assert_eq!((subscribe.isolation, subscribe.rack), (Isolation::ReadUncommitted, None));

    let delete: DeleteRecordsRequest = same("DeleteRecordsRequest");
    assert!(delete.keeps_offloaded);
    let short = DeleteRecordsRequest { keeps_offloaded: false, ..delete };
    assert_eq!(short, read("DeleteRecordsRequest/short"));
}

#[test]
fn paged_messages_keep_their_bytes() {
    let request: MetadataRequest = same("MetadataRequest");
    assert!(request.from.is_some() && request.with_hidden);
    let short = MetadataRequest { from: None, with_hidden: false, ..request };
    assert_eq!(short, read("MetadataRequest/short"));
    let page: MetadataResponse = same_response("MetadataResponse");
    assert!(page.page.is_some());
    assert_eq!(MetadataResponse { page: None, ..page }, same_response("MetadataResponse/short"));

    let request: DescribeTopicRequest = same("DescribeTopicRequest");
    assert_eq!(request.from_partition, Some(0));
    let short = DescribeTopicRequest { from_partition: None, ..request };
    assert_eq!(short, read("DescribeTopicRequest/short"));
    let page: DescribeTopicResponse = same_response("DescribeTopicResponse");
    assert!(page.page.is_some());
    let short = DescribeTopicResponse { page: None, ..page };
    assert_eq!(short, same_response("DescribeTopicResponse/short"));

    let request: DescribeLogDirsRequest = same("DescribeLogDirsRequest");
    assert_eq!((request.from_topic.as_deref(), request.omit_topics), (Some("clicks"), false));
    assert_eq!(DescribeLogDirsRequest::default(), read("DescribeLogDirsRequest/short"));
    let page: DescribeLogDirsResponse = same_response("DescribeLogDirsResponse");
    assert!(page.page.is_some());
    let short = DescribeLogDirsResponse { page: None, ..page };
    assert_eq!(short, same_response("DescribeLogDirsResponse/short"));
}

#[test]
fn messages_of_controllers_keep_their_bytes() {
    assert!(same::<DescribeQuorumRequest>("DescribeQuorumRequest").include_levels);
    assert!(!read::<DescribeQuorumRequest>("DescribeQuorumRequest/short").include_levels);
    let quorum = read::<Result<DescribeQuorumResponse, Failure>>("DescribeQuorumResponse").unwrap();
    let levels = quorum.levels.clone().unwrap();
    assert_eq!((levels.cluster, levels.nodes[0].supported), (2, Some(3)));
    let short = DescribeQuorumResponse { levels: None, ..quorum };
    assert_eq!(short, same_response("DescribeQuorumResponse/short"));

    assert_eq!(IntroduceRequest::new(3, "demo".to_owned(), 3), same("IntroduceRequest"));
    let short: IntroduceRequest = read("IntroduceRequest/short");
    assert_eq!((short.node, short.feature_level), (3, None));

    let request: FetchMetadataRequest = same("FetchMetadataRequest");
    assert_eq!(request.snapshot_position, Some(0));
    let short = FetchMetadataRequest { snapshot_position: None, ..request };
    assert_eq!(short, read("FetchMetadataRequest/short"));
    let chunk: FetchMetadataResponse = same_response("FetchMetadataResponse");
    assert_eq!(chunk.snapshot_bytes, Some(5_000_000));
    let short = FetchMetadataResponse { snapshot_bytes: None, ..chunk };
    assert_eq!(short, same_response("FetchMetadataResponse/short"));
}

#[test]
fn messages_of_replication_keep_their_bytes() {
    let request: ReplicateRequest = same("ReplicateRequest");
    assert_eq!(request.index, 1);
    assert_eq!(ReplicateRequest { index: 0, ..request }, read("ReplicateRequest/short"));
    assert_eq!(ReplicateResponse { streams_max: 16 }, same_response("ReplicateResponse"));

    let request: ReplicaPositionsRequest = same("ReplicaPositionsRequest");
    assert_eq!((request.awaited, request.unconfirmed_ends), (vec![true], vec![1]));
    let short = ReplicaPositionsRequest::new(request.stream, request.positions, vec![false]);
    assert_eq!(short, same("ReplicaPositionsRequest/short"));

    let push: ReplicaPushHeader = same("ReplicaPushHeader");
    assert_eq!((push.headers_crcs[0], &push.deleted_below), (0x1234_5678, &vec![Some(2), None]));
    let short = ReplicaPushHeader { deleted_below: Vec::new(), ..push };
    assert_eq!(short, same("ReplicaPushHeader/short"));
}

#[test]
fn a_field_with_its_default_is_written_if_a_later_one_is() {
    let rack = Some("a".to_owned());
    assert_survives(&FetchRequest { rack: rack.clone(), ..read("FetchRequest/shortest") });
    assert_survives(&SubscribeRequest { rack, ..read("SubscribeRequest/shortest") });
    assert_survives(&MetadataRequest { with_hidden: true, ..MetadataRequest::default() });
    let positions = ReplicaPositionsRequest::new(7, Vec::new(), Vec::new());
    assert_survives(&positions.with_unconfirmed_ends([0, 5].into_iter()));
}
