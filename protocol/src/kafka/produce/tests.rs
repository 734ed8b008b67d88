//! Tests that every version is decoded and encoded as by `kafka-protocol`, using rewriting for the
//! versions that it lacks.

use kafka_protocol::messages::{
    ProduceRequest, ProduceResponse,
    produce_response::{
        BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
        TopicProduceResponse,
    },
};
use uuid::Uuid;

use super::*;
use crate::kafka::{
    Decodable, StrBytes, apis, decode_request, encode_served_response, layout, tests::frame,
};

fn request(version: i16, body: &[u8]) -> Option<Request> {
    let header_version = ApiKey::Produce.request_header_version(version);
    decode_request(&mut frame(0, version, header_version, body), usize::MAX).ok()?
}

fn entries_of(message: &ProduceRequest, version: i16) -> Vec<Entry> {
    let mut entries = Vec::new();
    for topic in &message.topic_data {
        let key = if version >= WITH_TOPIC_IDS {
            TopicKey::Id(TopicId(topic.topic_id.into_bytes()))
        } else {
            TopicKey::Name(topic.name.as_str().into())
        };
        entries.push(Entry::Topic(ProducedTopic { key, partitions: topic.partition_data.len() }));
        entries.extend(topic.partition_data.iter().map(|data| Entry::Partition {
            index: data.index,
            records: data.records.clone().unwrap_or_default(),
        }));
    }
    entries
}

/// An example of each version, and each way to cut it short or to overwrite one of its bytes.
fn bodies(version: i16) -> impl Iterator<Item = Vec<u8>> {
    let example = apis::find(0).unwrap().example(version, 1);
    (0..example.len()).flat_map(move |at| {
        let changed = [0, 1, 2, 0x7f, 0x80, 0xe9, 0xff].map(|byte| {
            let mut body = example.clone();
            body[at] = byte;
            body
        });
        let mut null = example.clone();
        null[at..].iter_mut().take(4).for_each(|byte| *byte = 0xff);
        changed.into_iter().chain([null, example[..=at].to_vec()])
    })
}

#[test]
fn requests_are_read_or_refused_as_by_the_library() {
    let api = apis::find(0).unwrap();
    let (mut read, mut refused) = (0, 0);
    for version in api.min..=api.max {
        for body in bodies(version) {
            let Some(request) = request(version, &body) else {
                let passes = layout::check(api.layout, version, version >= FLEXIBLE, &body).is_ok();
                let decodes = || {
                    let known = api.known(version);
                    let rewritten = api.request_in(version, known, &body);
                    rewritten.is_ok_and(|mut it| ProduceRequest::decode(&mut it, known).is_ok())
                };
                assert!(!passes || !decodes(), "version {version}: {body:?}");
                refused += 1;
                continue;
            };
            let message: ProduceRequest = request.clone().decode().unwrap();
            let mut entries = Vec::new();
            let terms = request.read_produce(|entry| entries.push(entry));
            assert_eq!(entries, entries_of(&message, version), "version {version}: {body:?}");
            let id = message.transactional_id.as_ref().map(|id| id.as_str().into());
            let (acks, timeout_ms) = (message.acks, message.timeout_ms);
            assert_eq!(terms, Terms { transactional_id: id, acks, timeout_ms });
            read += 1;
        }
    }
    assert!(read > 1000 && refused > 1000, "{read} read, {refused} refused");
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// As the library has it. It refuses to write some fields in versions that lack them.
fn library_partition(ours: &ProducedPartition, version: i16) -> PartitionProduceResponse {
    let mut theirs = PartitionProduceResponse::default()
        .with_index(ours.index)
        .with_error_code(ours.error)
        .with_base_offset(ours.base_offset)
        .with_log_append_time_ms(ours.append_time_ms)
        .with_log_start_offset(ours.log_start_offset)
        .with_error_message(ours.message.as_deref().map(text));
    for (place, why) in &ours.refused_records {
        let record = BatchIndexAndErrorMessage::default().with_batch_index(*place);
        theirs.record_errors.push(record.with_batch_index_error_message(Some(text(why))));
    }
    if let Some((id, epoch)) = ours.leader.filter(|_| version >= WITH_LEADERS) {
        let leader = LeaderIdAndEpoch::default().with_leader_id(id.into());
        theirs.current_leader = leader.with_leader_epoch(epoch);
    }
    theirs
}

#[test]
fn responses_have_the_bytes_that_the_library_writes() {
    let partitions = [
        ProducedPartition {
            base_offset: 7,
            append_time_ms: 8,
            log_start_offset: 3,
            ..ProducedPartition::failed(0, 0)
        },
        ProducedPartition {
            refused_records: vec![(1, "no key".to_owned()), (4, "é".repeat(100))],
            message: Some("refused".to_owned()),
            ..ProducedPartition::failed(-5, 87)
        },
        ProducedPartition { leader: Some((2, 5)), ..ProducedPartition::failed(9, 6) },
    ];
    let endpoints = [Endpoint { id: 2, host: "h".repeat(200), port: 9092, rack: None }];
    let api = apis::find(0).unwrap();
    for version in api.min..=api.max {
        let (mut topics, mut theirs) = (Vec::new(), ProduceResponse::default());
        for (name, some) in [("a", &partitions[..2]), ("none", &[]), ("b", &partitions[2..])] {
            let (topic, id) = (TopicProduceResponse::default(), [name.as_bytes()[0]; 16]);
            let (key, topic) = if version >= WITH_TOPIC_IDS {
                (TopicKey::Id(TopicId(id)), topic.with_topic_id(Uuid::from_bytes(id)))
            } else {
                (TopicKey::Name(name.into()), topic.with_name(text(name).into()))
            };
            topics.push(ProducedTopic { key, partitions: some.len() });
            let answers = some.iter().map(|one| library_partition(one, version));
            theirs.responses.push(topic.with_partition_responses(answers.collect()));
        }
        if version >= WITH_LEADERS {
            let endpoint = NodeEndpoint::default().with_node_id(2.into()).with_port(9092);
            theirs.node_endpoints.push(endpoint.with_host(text(&endpoints[0].host)));
        }
        let theirs = encode_served_response(api, &theirs.with_throttle_time_ms(11), version, 42);
        let ours = ProduceAnswer::new((version, 42), &topics, partitions.iter().cloned());
        assert_eq!(ours.finish(11, &endpoints).unwrap(), theirs.unwrap(), "version {version}");
    }
}

#[test]
fn a_message_that_is_too_long_for_kafka_is_cut() {
    let topics = [ProducedTopic { key: TopicKey::Name("t".into()), partitions: 1 }];
    let message = Some("é".repeat(20_000));
    let partition = ProducedPartition { message, ..ProducedPartition::failed(0, 53) };
    let answer = ProduceAnswer::new((WITH_MESSAGES, 1), &topics, [partition].into_iter());
    let mut body = answer.finish(0, &[]).unwrap().slice(8..);
    let response = ProduceResponse::decode(&mut body, WITH_MESSAGES).unwrap();
    let message = &response.responses[0].partition_responses[0].error_message;
    assert_eq!(message.as_deref(), Some(&*"é".repeat(16_383)));
}
