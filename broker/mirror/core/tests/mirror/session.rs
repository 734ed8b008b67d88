//! Fetch sessions, with requests and responses as `kafka-protocol` reads and writes them.

use bytes::{Buf as _, Bytes};
use kafka_protocol::{
    messages::{
        FetchRequest, FetchResponse, RequestHeader,
        fetch_response::{FetchableTopicResponse, PartitionData},
    },
    protocol::{Decodable as _, HeaderVersion as _},
};
use tidemark_mirror_core::kafka::{CLIENT_ID, Fetch, FetchSession, Wanted, decode, encode};
use tidemark_protocol::{Offset, TopicId};

use crate::wire::{frame, name};

const ID: i32 = 77;

/// The session id and the epoch, and the partitions that are listed and forgotten.
type Sent = ((i32, i32), Vec<i32>, Vec<i32>);
/// Each partition's high watermark or error, or `None` for an error of the session.
type Seen = Option<Vec<(usize, Result<Offset, i16>)>>;

/// With the high watermarks of these partitions. A negative one is an error.
fn response(id: i32, partitions: &[(i32, i64)]) -> FetchResponse {
    let partition = |&(index, end): &(i32, i64)| {
        let data = PartitionData::default().with_partition_index(index).with_log_start_offset(0);
        data.with_high_watermark(end).with_error_code(if end < 0 { 6 } else { 0 })
    };
    let topic = FetchableTopicResponse::default().with_topic(name());
    let topic = topic.with_partitions(partitions.iter().map(partition).collect());
    FetchResponse::default().with_session_id(id).with_responses(vec![topic])
}

/// Fetches partitions from these offsets.
fn exchange(
    session: &mut FetchSession,
    version: i16,
    offsets: &[(u32, Offset)],
    response: &FetchResponse,
) -> (Sent, Seen) {
    let topic = || ("t".into(), Some(TopicId([0; 16])));
    let wanted: Vec<_> = offsets.iter().map(|it| Wanted::new(topic(), it.0, 0, it.1)).collect();
    let call = session.request(Fetch::new(&wanted, 1000, 0), version);
    let mut bytes: Bytes = encode(CLIENT_ID, &call, (version, 0));
    bytes.advance(4);
    RequestHeader::decode(&mut bytes, FetchRequest::header_version(version)).unwrap();
    let request = FetchRequest::decode(&mut bytes, version).unwrap();
    assert!(bytes.is_empty());
    let listed = request.topics.iter().flat_map(|it| &it.partitions).map(|it| it.partition);
    let forgotten = request.forgotten_topics_data.iter().flat_map(|it| it.partitions.clone());
    let sent = ((request.session_id, request.session_epoch), listed.collect(), forgotten.collect());
    let response = decode(&call, (version, 0), frame(response, version)).0.unwrap();
    let seen = session.complete(&call, response).unwrap().map(|mut it| {
        it.partitions.sort_by_key(|(at, _)| *at);
        it.partitions.into_iter().map(|(at, it)| (at, it.map(|it| it.high_watermark))).collect()
    });
    (sent, seen)
}

const BOTH: &[(u32, Offset)] = &[(0, 5), (1, 8)];

fn opened(version: i16) -> FetchSession {
    let mut session = FetchSession::default();
    let (sent, _) = exchange(&mut session, version, BOTH, &response(ID, &[(0, 5), (1, 8)]));
    assert_eq!(sent, ((0, 0), vec![0, 1], vec![]));
    session
}

#[test]
fn only_changes_are_sent_and_the_other_partitions_keep_their_offsets() {
    for version in 7..=13 {
        let mut session = opened(version);
        let mut next =
            |offsets, ends| exchange(&mut session, version, offsets, &response(ID, ends));
        let idle = (((ID, 1), vec![], vec![]), Some(vec![(0, Ok(5)), (1, Ok(9))]));
        assert_eq!(next(BOTH, &[(1, 9)]), idle);
        let moved = (((ID, 2), vec![1], vec![]), Some(vec![(0, Err(6)), (1, Ok(9))]));
        assert_eq!(next(&[(0, 5), (1, 9)], &[(0, -1)]), moved);
        assert_eq!(next(&[(1, 9)], &[]), (((ID, 3), vec![], vec![0]), Some(vec![(0, Ok(9))])));
        assert_eq!(next(&[(0, 5), (1, 9)], &[(0, 5)]).0, ((ID, 4), vec![0], vec![]));
    }
}

#[test]
fn an_error_of_the_session_is_followed_by_a_full_request() {
    for error in [70, 71, 106] {
        let mut session = opened(12);
        let evicted = FetchResponse::default().with_error_code(error);
        assert_eq!(exchange(&mut session, 12, BOTH, &evicted).1, None);
        let (sent, _) = exchange(&mut session, 12, BOTH, &response(ID + 1, &[(0, 5), (1, 8)]));
        assert_eq!((sent, session.is_open()), (((ID, 0), vec![0, 1], vec![]), true));
    }
}

#[test]
fn a_throttled_response_says_nothing_about_any_partition() {
    let mut session = opened(12);
    let throttled = response(ID, &[]).with_throttle_time_ms(50);
    assert_eq!(exchange(&mut session, 12, &[(0, 6), (1, 8)], &throttled).1, Some(vec![]));
    let (sent, _) = exchange(&mut session, 12, &[(0, 6), (1, 8)], &response(ID, &[]));
    assert_eq!(sent, ((ID, 2), vec![], vec![]));
}

#[test]
fn requests_are_full_without_a_session_in_another_version_and_after_an_omission() {
    let full = |session: &mut FetchSession, version| {
        let (((_, epoch), listed, _), seen) =
            exchange(session, version, BOTH, &response(0, &[(0, 5)]));
        assert!(epoch <= 0 && !session.is_open());
        assert_eq!((listed, seen), (vec![0, 1], Some(vec![(0, Ok(5))])));
    };
    for version in [6, 7] {
        let mut session = FetchSession::default();
        full(&mut session, version);
        full(&mut session, version);
    }
    full(&mut opened(12), 13);
    let mut session = FetchSession::default();
    exchange(&mut session, 12, BOTH, &response(ID, &[(0, 5)]));
    full(&mut session, 12);
}
