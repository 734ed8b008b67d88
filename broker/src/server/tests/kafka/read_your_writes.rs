//! A record that the only replica has acknowledged with `acks=1` is visible to the next request,
//! although the high watermark waits for the fsync.

use std::time::Duration;

use tidemark_protocol::kafka::messages::{
    ApiKey, DeleteRecordsRequest, DeleteRecordsResponse, FetchRequest, FetchResponse,
    ListOffsetsRequest, ListOffsetsResponse, ProduceResponse,
    delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
    fetch_request::{FetchPartition, FetchTopic},
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};
use tidemark_runtime::disk::{Fault, FaultyDisk};

use super::{Kafka, text};
use crate::server::tests::{
    harness::TestBroker,
    journal::WITHOUT_JOURNAL,
    kafka_unacknowledged::{PRODUCE, TOPIC, produce},
};

async fn write(client: &mut Kafka, acks: i16) {
    let produced: ProduceResponse =
        client.call(ApiKey::Produce, PRODUCE, &produce(acks, &[0])).await;
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
}

async fn end_offset(mut client: Kafka) -> i64 {
    let topic = ListOffsetsTopic::default()
        .with_name(text(TOPIC).into())
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    let listed: ListOffsetsResponse = client.call(ApiKey::ListOffsets, 7, &request).await;
    listed.topics[0].partitions[0].offset
}

/// The high watermark of a fetch that does not wait for records.
async fn fetched_end(client: &mut Kafka, max_bytes: i32) -> i64 {
    let topic = FetchTopic::default()
        .with_topic(text(TOPIC).into())
        .with_partitions(vec![FetchPartition::default().with_partition_max_bytes(max_bytes)]);
    let request = FetchRequest::default().with_topics(vec![topic]);
    let fetched: FetchResponse = client.call(ApiKey::Fetch, 12, &request).await;
    fetched.responses[0].partitions[0].high_watermark
}

/// The new log start offset.
async fn delete_before(mut client: Kafka, offset: i64) -> i64 {
    let topic = DeleteRecordsTopic::default()
        .with_name(text(TOPIC).into())
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(offset)]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(9000);
    let deleted: DeleteRecordsResponse = client.call(ApiKey::DeleteRecords, 2, &request).await;
    deleted.topics[0].partitions[0].low_watermark
}

/// Sends `request` after a third record was acknowledged and before its fsync completes.
async fn before_the_fsync(request: impl AsyncFnOnce(Kafka) -> i64) -> i64 {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), WITHOUT_JOURNAL).await;
    broker.connect().await.create_topic(TOPIC, 1).await;
    let mut producer = Kafka::connect(broker.address).await;
    write(&mut producer, -1).await;
    write(&mut producer, -1).await;
    disk.set(Fault::SyncsWait(TOPIC));
    write(&mut producer, 1).await;
    let behind = fetched_end(&mut producer, 1).await;

    let mut response = Box::pin(request(Kafka::connect(broker.address).await));
    let early = tokio::time::timeout(Duration::from_millis(50), &mut response).await;
    disk.set(Fault::None);
    assert_eq!(behind, 2, "a consumer that has older records to read does not wait");
    assert!(early.is_err(), "a response before the fsync: {early:?}");
    let offset = response.await;
    broker.stop().await;
    offset
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_offset_includes_acknowledged_records() {
    assert_eq!(before_the_fsync(end_offset).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_includes_acknowledged_records() {
    let fetch = async |mut client| fetched_end(&mut client, 1 << 20).await;
    assert_eq!(before_the_fsync(fetch).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_records_can_be_deleted() {
    for offset in [-1, 3] {
        assert_eq!(before_the_fsync(async |client| delete_before(client, offset).await).await, 3);
    }
}
