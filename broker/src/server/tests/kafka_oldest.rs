//! Byte-level tests of the oldest protocol versions, for clients that never send `ApiVersions`.

use bytes::{BufMut, Bytes, BytesMut};
use tidemark_protocol::{
    batch::{BatchBuilder, Compression, batches},
    kafka::{
        apis,
        message_set::{Bounds, to_batch, to_set},
        messages::{
            ApiKey, EndTxnRequest, EndTxnResponse, FindCoordinatorRequest, FindCoordinatorResponse,
            InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse,
            produce_request::{PartitionProduceData, TopicProduceData},
        },
    },
    messages::FetchRequest,
};
use tokio::time::Instant;

use super::{
    fetch_request,
    harness::{TestBroker, WAIT_MAX, keyless, recent, values},
    kafka::{Kafka, text},
};

const TOPIC: &str = "abc";
/// Encodes one topic with one partition, with `fields` after the partition's number.
fn one(fields: &[u8]) -> Vec<u8> {
    [b"\0\0\0\x01\0\x03abc\0\0\0\x01\0\0\0\0", fields].concat()
}

async fn ask(client: &mut Kafka, key: i16, version: i16, body: &[u8]) -> Bytes {
    client.send(apis::find(key).unwrap(), version, body).await;
    client.receive(version, 0).await
}

fn fetch(offset: u64, max_bytes: u32) -> Vec<u8> {
    let mut asked = BytesMut::new();
    asked.put_u64(offset);
    asked.put_u32(max_bytes);
    [&b"\xff\xff\xff\xff\0\0\0\x64\0\0\0\x01"[..], &one(&asked)].concat()
}

/// Encodes a produce request with acks=all.
fn produce(set: &[u8]) -> Vec<u8> {
    let length = u32::try_from(set.len()).unwrap().to_be_bytes();
    [&b"\xff\xff\0\0\x23\x28"[..], &one(&[&length, set].concat())].concat()
}

/// Sarama's defaults of 2016 use magic 0, and version 0 of every API.
#[tokio::test(flavor = "multi_thread")]
async fn records_are_written_found_and_read_in_version_0() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;

    let set = to_set(recent(&["a", "b"]), 0, 0, Bounds::UNLIMITED).unwrap().set;
    let produced = ask(&mut client, 0, 0, &produce(&set)).await;
    // The response has no error, and offset 0.
    assert_eq!(produced, one(&[0; 10]));

    // This requests at most one offset at the log's end, and the response lists exactly one.
    let body = [&b"\xff\xff\xff\xff"[..], &one(b"\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\x01")];
    let listed = ask(&mut client, 2, 0, &body.concat()).await;
    assert_eq!(listed, one(b"\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02"));

    let fetched = ask(&mut client, 1, 0, &fetch(0, 1 << 20)).await;
    let head = one(b"\0\0\0\0\0\0\0\0\0\x02");
    assert_eq!(fetched[..head.len()], head);
    let found = to_batch(fetched.slice(head.len() + 4..), usize::MAX).unwrap();
    assert_eq!(values(found), ["a", "b"]);

    // This message set is shorter than its declared length.
    let produced = ask(&mut client, 0, 0, &produce(&set[..set.len() - 1])).await;
    assert_eq!(produced, one(b"\0\x57\xff\xff\xff\xff\xff\xff\xff\xff"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_consumer_gets_one_message_that_exceeds_its_limit() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let partition = native.create_topic(TOPIC, 1).await;
    let mut long = BatchBuilder::new(Compression::Zstd);
    for value in ["a", "b", "c"] {
        long.push(5, None, Some(value.as_bytes()), &[]);
    }
    native.produce(partition, long.build().unwrap()).await.unwrap();
    let mut client = Kafka::connect(broker.address).await;
    for (offset, value) in [(0, "a"), (1, "b"), (2, "c")] {
        assert_eq!(messages(&mut client, offset).await, [value]);
    }
    // At the log's end, the response is empty after the requested wait.
    assert_eq!(messages(&mut client, 3).await, [""; 0]);
    broker.stop().await;
}

async fn messages(client: &mut Kafka, offset: u64) -> Vec<String> {
    let fetched = ask(client, 1, 0, &fetch(offset, 1)).await;
    let head_bytes = one(&[0; 14]).len();
    assert_eq!(fetched[head_bytes - 14..head_bytes - 12], [0; 2], "{fetched:?}");
    values(to_batch(fetched.slice(head_bytes..), usize::MAX).unwrap())
}

/// An old consumer advances only by messages, so it would be stuck at a transaction marker.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_consumer_gets_past_transaction_markers() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start(dir.path()).await;
    let mut native = broker.connect().await;
    let partition = native.create_topic(TOPIC, 1).await;
    let mut client = Kafka::connect(broker.address).await;

    // The first request for a coordinator creates the topic that it needs.
    let find = FindCoordinatorRequest::default().with_key(text("tx")).with_key_type(1);
    let _: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 1, &find).await;
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(text("tx").into()))
        .with_transaction_timeout_ms(9000);
    let deadline = Instant::now() + WAIT_MAX;
    let producer = loop {
        let made: InitProducerIdResponse = client.call(ApiKey::InitProducerId, 1, &init).await;
        if made.error_code == 0 {
            break made;
        }
        assert!(Instant::now() < deadline, "{made:?}");
    };
    let (id, epoch) = (producer.producer_id, producer.producer_epoch);
    let mut batch = BatchBuilder::new(Compression::None).with_producer(id.0, epoch, 0);
    batch.set_transactional();
    batch.push(5, None, Some(b"part"), &[]);
    let data = PartitionProduceData::default().with_records(Some(batch.build().unwrap()));
    let data =
        TopicProduceData::default().with_name(text(TOPIC).into()).with_partition_data(vec![data]);
    let produce = ProduceRequest::default()
        .with_transactional_id(Some(text("tx").into()))
        .with_acks(-1)
        .with_timeout_ms(9000)
        .with_topic_data(vec![data]);
    let produced: ProduceResponse = client.call(ApiKey::Produce, 9, &produce).await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0, "{produced:?}");
    let end = EndTxnRequest::default()
        .with_transactional_id(text("tx").into())
        .with_producer_id(id)
        .with_producer_epoch(epoch)
        .with_committed(true);
    let ended: EndTxnResponse = client.call(ApiKey::EndTxn, 1, &end).await;
    assert_eq!(ended.error_code, 0);

    assert_eq!(messages(&mut client, 0).await, ["part"]);
    // The marker is written after the response.
    let mark = fetch_request(partition, 1, 20_000);
    let (_, mark) = native.call::<FetchRequest>(&mark, Bytes::new()).await;
    assert!(batches(mark).next().unwrap().unwrap().header.is_control());
    native.produce(partition, keyless("behind")).await.unwrap();
    assert_eq!(messages(&mut client, 1).await, ["behind"]);
    broker.stop().await;
}
