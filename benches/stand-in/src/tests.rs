//! Tests of the store and of fetch sessions.

use tidemark_protocol::{
    batch::BatchHeader,
    kafka::{
        ResponseError,
        messages::{
            FetchRequest, TopicName,
            fetch_request::{FetchPartition, FetchTopic, ForgottenTopic},
        },
    },
};

use crate::{
    fetch::Session,
    store::{CHUNK_BYTES, Store},
};

const TOPIC: Option<usize> = Some(0);

fn store() -> Store {
    let mut store = Store::default();
    store.create("topic", vec![vec![1]; 2]);
    store
}

/// A batch that spans two offsets. Only its header is meaningful.
fn batch(bytes: usize) -> Vec<u8> {
    let mut batch = vec![0; bytes];
    batch[8..12].copy_from_slice(&u32::try_from(bytes - 12).unwrap().to_be_bytes());
    // The magic byte, and the low byte of the last offset delta.
    (batch[16], batch[26]) = (2, 1);
    batch
}

fn request(epoch: i32, offsets: &[(i32, i64)]) -> FetchRequest {
    let partitions = offsets.iter().map(|&(index, offset)| {
        FetchPartition::default().with_partition(index).with_fetch_offset(offset)
    });
    let topic = FetchTopic::default().with_topic(TopicName("topic".into()));
    let topics = vec![topic.with_partitions(partitions.collect())];
    FetchRequest::default().with_session_epoch(epoch).with_topics(topics)
}

/// The index, first offset and size of each partition in the response.
fn fetch(
    session: &mut Session,
    store: &mut Store,
    request: &FetchRequest,
) -> Vec<(i32, Option<u64>, usize)> {
    assert!(session.update(request, store));
    let partitions = session.read(store).into_iter().flat_map(|topic| topic.partitions);
    let first_offset = |records: &[u8]| BatchHeader::parse(records).ok().map(|it| it.base_offset);
    partitions.map(|it| (it.index, first_offset(&it.records), it.records.len())).collect()
}

#[test]
fn batches_are_held_until_the_consumer_fetches_past_them() {
    let (mut store, mut session, half) = (store(), Session::default(), CHUNK_BYTES / 2);
    for offset in [0, 2, 4] {
        assert_eq!(store.append(TOPIC, 0, &batch(half)), Ok(offset));
    }
    let mut from = |offset| {
        let response = fetch(&mut session, &mut store, &request(-1, &[(0, offset)]));
        (response[0], store.held_bytes)
    };
    assert_eq!(from(0), ((0, Some(0), 2 * half), 3 * half));
    assert_eq!(from(0), ((0, Some(0), 2 * half), 3 * half));
    assert_eq!(from(4), ((0, Some(4), half), half));
    assert_eq!(from(6), ((0, None, 0), 0));
    from(0);
    let error = session.read(&mut store)[0].partitions[0].error;
    assert_eq!(error, ResponseError::OffsetOutOfRange.code());
}

#[test]
fn a_session_remembers_its_partitions_and_reports_only_those_with_records() {
    let (mut store, mut session) = (store(), Session::default());
    assert!(!session.update(&request(1, &[]), &mut store));
    assert_eq!(fetch(&mut session, &mut store, &request(0, &[(0, 0), (1, 0)])).len(), 2);
    assert!(!session.is_ready(&mut store));

    store.append(TOPIC, 1, &batch(100)).unwrap();
    assert!(session.is_ready(&mut store));
    assert_eq!(fetch(&mut session, &mut store, &request(1, &[])), [(1, Some(0), 100)]);

    store.append(TOPIC, 0, &batch(100)).unwrap();
    let forgotten = ForgottenTopic::default().with_topic(TopicName("topic".into()));
    let forgetting =
        request(2, &[(1, 2)]).with_forgotten_topics_data(vec![forgotten.with_partitions(vec![0])]);
    assert_eq!(fetch(&mut session, &mut store, &forgetting), []);
    assert!(!session.is_ready(&mut store));
}

#[test]
fn refused_batches_and_deleted_topics_hold_no_memory() {
    let mut store = store();
    assert_eq!(store.append(TOPIC, 0, &batch(100)[..99]), Err(ResponseError::InvalidRecord));
    assert_eq!(store.append(TOPIC, 2, &batch(100)), Err(ResponseError::UnknownTopicOrPartition));
    for _ in 0..2 {
        store.append(TOPIC, 0, &batch(CHUNK_BYTES)).unwrap();
    }
    assert_eq!(store.held_bytes, 2 * CHUNK_BYTES);
    store.delete(0);
    assert_eq!(store.held_bytes, 0);
}
