//! What a broker still serves when parts of its memory budget are exhausted, and whom it evicts.

use std::time::Duration;

use bytes::{Buf, Bytes};
use tidemark_protocol::{
    TopicPartition,
    batch::{BatchBuilder, Compression},
    kafka::{
        apis,
        messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse},
    },
    messages::{
        Acks, FetchRequest, Isolation, ListOffsetsPartition, ListOffsetsRequest, MetadataRequest,
        OffsetQuery, ProduceRequest,
    },
};
use tidemark_runtime::{
    disk::FaultyDisk,
    memory::{CONNECTION_RESERVE_BYTES, Lease, Pool},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{
    fetch_request,
    harness::{Client, TestBroker, WAIT_MAX, now_ms, produce_request, recent},
    kafka::Kafka,
};

const SMALLEST: &[(&str, &str)] = &[("memory_bytes", "32MiB")];
const IMPATIENT: &[(&str, &str)] = &[("memory_bytes", "32MiB"), ("send_timeout", "200ms")];

fn exhaust(pool: &Pool) -> Lease {
    pool.charge(pool.capacity_bytes())
}

/// Polls a condition, because memory pools notify only the tasks that wait for memory.
async fn until(mut holds: impl FnMut() -> bool) {
    let polling = async {
        while !holds() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_MAX, polling).await.expect("it does not happen");
}

fn sized(value_bytes: usize) -> Bytes {
    recent(&[&"x".repeat(value_bytes)])
}

async fn with_topic(dir: &tempfile::TempDir) -> (TestBroker, Client, TopicPartition) {
    let broker = TestBroker::start_with(dir.path(), SMALLEST).await;
    let mut client = broker.connect().await;
    let partition = client.create_topic_with("abc", 1, &[("max_batch_bytes", "16MiB")]).await;
    (broker, client, partition)
}

/// A connection that has sent only the beginning of a request of 2.5 MiB.
async fn begin_upload(broker: &TestBroker) -> TcpStream {
    let mut stream = TcpStream::connect(broker.address).await.unwrap();
    let head = [&(5_u32 << 19).to_be_bytes()[..], &vec![0; 40_000]].concat();
    stream.write_all(&head).await.unwrap();
    stream
}

/// Sends `Fetch` 0 for offset 0 of the topic `abc`.
async fn ask_for_messages(client: &mut Kafka) {
    let terms = b"\xff\xff\xff\xff\0\0\0\x64\0\0\0\x01";
    let partition = b"\0\0\0\x01\0\x03abc\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0";
    client.send(apis::find(1).unwrap(), 0, &[&terms[..], partition].concat()).await;
}

/// The length of the message set in the response.
async fn messages_bytes(client: &mut Kafka) -> usize {
    let mut response = client.receive(0, 0).await.split_off(17);
    assert_eq!(response.get_i16(), 0);
    response.advance(8);
    response.get_u32() as usize
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_waits_for_memory_while_small_ones_pass() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut large, partition) = with_topic(&dir).await;
    let memory = &broker.inner().memory;
    let held = [&memory.read_buffers, &memory.uploads, &memory.requests].map(exhaust);
    // The request is larger than any pool.
    let waiting = large.produce(partition, sized(8 << 20));
    let meanwhile = async {
        until(|| memory.uploads.waiting() == 1).await;
        assert!(
            broker.metrics().contains("tidemark_memory_waiting_requests{purpose=\"uploads\"} 1")
        );
        let small = broker.connect().await.produce(partition, sized(20_000)).await;
        let fast = broker.connect().await.produce(partition, sized(1 << 20)).await;
        drop(held);
        [small, fast].map(|receipt| receipt.unwrap().base_offset)
    };
    let (waited, passed) = tokio::join!(waiting, meanwhile);
    assert_eq!((passed, waited.unwrap().base_offset), ([0, 1], 2));
    assert_eq!((memory.uploads.used_bytes(), memory.fast_uploads.used_bytes()), (0, 0));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_that_stalls_is_evicted_for_one_that_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client, partition) = with_topic(&dir).await;
    let memory = &broker.inner().memory;
    let _held = [&memory.read_buffers, &memory.uploads].map(exhaust);
    let mut stalled = begin_upload(&broker).await;
    until(|| memory.fast_uploads.used_bytes() > 0).await;
    timeout(WAIT_MAX, client.produce(partition, sized(1 << 20))).await.unwrap().unwrap();
    assert!(stalled.read_u8().await.is_err());
    until(|| broker.metric("tidemark_memory_evictions_total") > 0.0).await;
    broker.stop().await;
}

/// Nothing waits for the pool for slow clients, so that pool's more lenient rule cannot be what evicts the upload.
#[tokio::test(flavor = "multi_thread")]
async fn a_fast_upload_that_stalls_is_evicted_for_its_speed() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start_with(dir.path(), SMALLEST).await;
    let memory = &broker.inner().memory;
    let _held = [&memory.read_buffers, &memory.uploads].map(exhaust);
    let mut stalled = begin_upload(&broker).await;
    until(|| memory.fast_uploads.used_bytes() > 0).await;
    let whole_pool = memory.fast_uploads.claim(memory.fast_uploads.capacity_bytes());
    timeout(WAIT_MAX, whole_pool).await.expect("the stalled upload keeps its memory");
    assert!(stalled.read_u8().await.is_err());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_upload_is_also_evicted_from_the_pool_for_slow_clients() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start_with(dir.path(), IMPATIENT).await;
    let memory = &broker.inner().memory;
    let _held = [&memory.read_buffers, &memory.fast_uploads].map(exhaust);
    let mut stalled = begin_upload(&broker).await;
    until(|| memory.uploads.used_bytes() > 0).await;
    let whole_pool = memory.uploads.claim(memory.uploads.capacity_bytes());
    timeout(WAIT_MAX, whole_pool).await.expect("the stalled upload keeps its memory");
    assert!(stalled.read_u8().await.is_err());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_does_not_wait_for_memory_forever() {
    let dir = tempfile::tempdir().unwrap();
    let broker = TestBroker::start_with(dir.path(), IMPATIENT).await;
    let memory = &broker.inner().memory;
    let _held = [&memory.read_buffers, &memory.uploads, &memory.fast_uploads].map(exhaust);
    let mut waiting = begin_upload(&broker).await;
    let closed = timeout(WAIT_MAX, waiting.read_u8()).await.expect("the request still waits");
    assert!(closed.is_err());
    until(|| memory.uploads.waiting() + memory.fast_uploads.waiting() == 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_beyond_its_reserve_begins_no_request_while_memory_is_short() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client, partition) = with_topic(&dir).await;
    let _held = exhaust(&broker.inner().memory.requests);
    // Together they exceed the reserve, so the write behind them cannot end their wait.
    for _ in 0..100 {
        client.send(&fetch_request(partition, 0, 500), Bytes::new()).await;
    }
    let batch = sized(1);
    client.send(&produce_request(partition, Acks::All, &batch), batch.clone()).await;
    let (response, records) = client.receive::<FetchRequest>().await;
    response.unwrap().partitions.remove(0).unwrap();
    assert!(records.is_empty(), "the write has begun beside all fetches");
    for _ in 1..100 {
        client.receive::<FetchRequest>().await.0.unwrap();
    }
    client.receive::<ProduceRequest>().await.0.unwrap().partitions.remove(0).unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_from_a_leader_wait_for_the_followers_memory() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_790, SMALLEST).await;
    let mut client = nodes[0].connect().await;
    let partition = client.create_topic_with("abc", 1, &[("min_insync_replicas", "3")]).await;
    let metadata = client.ask(&MetadataRequest::default()).await.unwrap();
    let leader = metadata.topics[0].partitions[0].leader.unwrap() as usize - 1;
    let mut producer = nodes[leader].connect().await;
    let pool = &nodes[(leader + 1) % 3].inner().memory.replication;
    let (held, batch) = (exhaust(pool), sized(2 * CONNECTION_RESERVE_BYTES));
    producer.send(&produce_request(partition, Acks::All, &batch), batch.clone()).await;
    until(|| pool.waiting() > 0).await;
    drop(held);
    producer.receive::<ProduceRequest>().await.0.unwrap().partitions.remove(0).unwrap();
    until(|| pool.used_bytes() == 0).await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_and_pipelined_writes_continue_when_clients_hold_all_memory() {
    let disks = [(); 3].map(|()| (tempfile::tempdir().unwrap(), FaultyDisk::default()));
    let nodes = TestBroker::start_cluster(&disks, 9_730, SMALLEST).await;
    let mut client = nodes[0].connect().await;
    let partition = client.create_topic_with("abc", 1, &[("min_insync_replicas", "3")]).await;
    let metadata = client.ask(&MetadataRequest::default()).await.unwrap();
    let leader = &nodes[metadata.topics[0].partitions[0].leader.unwrap() as usize - 1];
    let exhausted = |node: &TestBroker| {
        let memory = &node.inner().memory;
        [
            &memory.read_buffers,
            &memory.uploads,
            &memory.fast_uploads,
            &memory.requests,
            &memory.responses,
        ]
        .map(exhaust)
    };
    let held: Vec<_> = nodes.iter().map(exhausted).collect();
    let (mut producer, batch) = (leader.connect().await, sized(30_000));
    let writing = async {
        for _ in 0..20 {
            producer.send(&produce_request(partition, Acks::All, &batch), batch.clone()).await;
        }
        for offset in 0..20 {
            let receipt =
                producer.receive::<ProduceRequest>().await.0.unwrap().partitions.remove(0);
            assert_eq!(receipt.unwrap().base_offset, offset);
        }
    };
    timeout(WAIT_MAX, writing).await.expect("acks=all does not finish");
    drop(held);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_expands_beyond_a_network_threads_share_waits_and_is_served_in_every_way() {
    const VALUE_BYTES: usize = 6 << 20;
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client, partition) = with_topic(&dir).await;
    let mut builder = BatchBuilder::new(Compression::Zstd);
    builder.push(now_ms(), None, Some(&vec![0; VALUE_BYTES]), &[]);
    let held = broker.inner().memory.claim_decompression().await;
    let releasing = async {
        let waits = "tidemark_memory_waiting_requests{purpose=\"decompression\"} 1";
        until(|| broker.metrics().contains(waits)).await;
        drop(held);
    };
    let (receipt, ()) =
        tokio::join!(client.produce(partition, builder.build().unwrap()), releasing);
    receipt.unwrap();

    let query = OffsetQuery::Timestamp;
    let partitions =
        vec![ListOffsetsPartition { partition, leader_epoch: None, query, timestamp_ms: 1 }];
    let search = ListOffsetsRequest { partitions, isolation: Isolation::ReadUncommitted };
    assert_eq!(client.ask(&search).await.unwrap().partitions.remove(0).unwrap().offset, 0);
    let mut old = Kafka::connect(broker.address).await;
    ask_for_messages(&mut old).await;
    assert!(messages_bytes(&mut old).await > VALUE_BYTES);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn converted_responses_shrink_when_memory_is_short() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client, partition) = with_topic(&dir).await;
    client.produce(partition, sized(10_000).repeat(50).into()).await.unwrap();
    let (memory, mut old) = (&broker.inner().memory, Kafka::connect(broker.address).await);
    let held = exhaust(&memory.conversion);
    ask_for_messages(&mut old).await;
    assert!((10_000..=CONNECTION_RESERVE_BYTES).contains(&messages_bytes(&mut old).await));
    drop(held);
    ask_for_messages(&mut old).await;
    assert!(messages_bytes(&mut old).await > 500_000);
    until(|| memory.conversion.used_bytes() == 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_consumer_is_evicted_for_one_that_needs_its_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client, partition) = with_topic(&dir).await;
    client.produce(partition, sized(12 << 20)).await.unwrap();
    let (mut stalled, mut reading) =
        (Kafka::connect(broker.address).await, Kafka::connect(broker.address).await);
    ask_for_messages(&mut stalled).await;
    until(|| broker.inner().memory.conversion.used_bytes() > 0).await;
    // A response is empty if the memory does not come in time.
    let fetching = async {
        loop {
            ask_for_messages(&mut reading).await;
            if messages_bytes(&mut reading).await > 12 << 20 {
                break;
            }
        }
    };
    // This is less than `send_timeout`, which would close the stalled connection anyway.
    timeout(Duration::from_secs(20), fetching).await.expect("the memory is not freed");
    until(|| broker.metric("tidemark_memory_evictions_total") > 0.0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_response_waits_for_memory_while_small_ones_pass() {
    let dir = tempfile::tempdir().unwrap();
    let (broker, mut client, _) = with_topic(&dir).await;
    let memory = &broker.inner().memory;
    let (held, all_topics) = (exhaust(&memory.responses), MetadataRequest::default());
    let meanwhile = async {
        until(|| memory.responses.waiting() == 1).await;
        let mut other = Kafka::connect(broker.address).await;
        let _: ApiVersionsResponse =
            other.call(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default()).await;
        drop(held);
    };
    let (metadata, ()) = tokio::join!(client.ask(&all_topics), meanwhile);
    assert_eq!(metadata.unwrap().topics.len(), 1);
    assert_eq!(memory.responses.used_bytes(), 0);
    broker.stop().await;
}
