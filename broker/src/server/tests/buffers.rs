//! How much of a connection's read buffer its requests retain.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use futures_util::FutureExt;
use tidemark_connection::{Pending, ProtocolHandler, Started};
use tidemark_kafka::KafkaHandler;
use tidemark_mirror::Mirrors;
use tidemark_native::NativeHandler;
use tidemark_protocol::{
    api::Api,
    frame::{FrameKind, encode_head},
    kafka::{
        Encodable,
        messages::{
            ProduceRequest, RequestHeader,
            produce_request::{PartitionProduceData, TopicProduceData},
        },
    },
    messages::Acks,
};
use tidemark_runtime::disk::{Fault, FaultyDisk};
use tidemark_security::access::{Caller, Identity};
use tokio::{sync::mpsc, task::yield_now, time::timeout};

use super::{
    harness::{TestBroker, WAIT_MAX, produce_request, recent},
    kafka::text,
};

const BUFFER_BYTES: usize = 512 << 10;

/// Whether the connection can read into its whole buffer again while this request waits.
async fn frees_buffer(mut handler: impl ProtocolHandler, frame: &[&[u8]]) -> bool {
    let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
    buffer.put_slice(&frame.concat());
    let request = handler.decode(&mut buffer).unwrap().unwrap();
    let Started::Reply { pending: Pending::Waiting(mut reply), .. } = handler.begin(request).await
    else {
        panic!("it is refused");
    };
    assert!((&mut reply).now_or_never().is_none(), "it does not wait for its flush");
    // The shard may append it on another thread.
    let freed = async {
        while !buffer.try_reclaim(BUFFER_BYTES) {
            yield_now().await;
        }
    };
    timeout(WAIT_MAX, freed).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_produce_request_releases_the_read_buffer_before_its_flush() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let broker = TestBroker::start_on(disk.clone(), dir.path(), &[]).await;
    let partition = broker.connect().await.create_topic("orders", 1).await;
    disk.set(Fault::SyncsWait("orders"));
    let (local_address, batch) = (broker.address, recent(&["x"]));
    let caller =
        Caller { local_address, peer_ip: local_address.ip(), identity: Identity::Anonymous };

    let mirrors = Arc::new(Mirrors::new(&broker.inner()));

    let request = produce_request(partition, Acks::All, &batch);
    let head = encode_head(FrameKind::Request, Api::Produce.number(), 1, &request, batch.len());
    let handler = NativeHandler::new(
        broker.inner(),
        Arc::clone(&mirrors),
        caller.clone(),
        mpsc::channel(1).0,
    );
    assert!(frees_buffer(handler, &[&head.unwrap(), &batch]).await);

    let data = PartitionProduceData::default().with_records(Some(batch));
    let data = TopicProduceData::default()
        .with_name(text("orders").into())
        .with_partition_data(vec![data]);
    let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000);
    let header =
        RequestHeader::default().with_request_api_version(7).with_client_id(Some(text("shop")));
    let mut body = BytesMut::new();
    header.encode(&mut body, 1).unwrap();
    request.with_topic_data(vec![data]).encode(&mut body, 7).unwrap();
    let length = u32::try_from(body.len()).unwrap().to_be_bytes();
    assert!(
        frees_buffer(
            KafkaHandler::new(broker.inner(), Arc::clone(&mirrors), caller, false),
            &[&length, &body]
        )
        .await
    );

    disk.set(Fault::None);
    broker.stop().await;
}
