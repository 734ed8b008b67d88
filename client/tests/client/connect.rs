//! Tests of connections and the admin client.

use std::time::Duration;

use tidemark_client::{
    Admin, AdminError, Client, ClientConfig, ConnectError, ConsumerConfig, ErrorCode, NewTopic,
    OffsetSpec, Position, ProducerConfig, ProducerRecord, protocol::message::Api,
};
use tidemark_fake::{FakeBroker, Fault};
use tokio::{io::AsyncWriteExt, net::TcpListener};

use super::common::{LONG, quick, skip, with_topic};

async fn write(client: &Client, count: u32) {
    let producer = client.producer(ProducerConfig::default());
    for number in 0..count {
        let timestamp_ms = i64::from(number) * 10;
        let record = ProducerRecord::to("t").partition(0).timestamp_ms(timestamp_ms);
        drop(producer.send(record).await.unwrap());
    }
    producer.close().await.unwrap();
}

async fn topics(admin: &Admin) -> Result<usize, AdminError> {
    Ok(admin.list_topics().await?.len())
}

#[tokio::test]
async fn each_problem_with_an_address_has_its_own_error() {
    let connect = |bootstrap: Vec<String>| {
        Client::connect(ClientConfig {
            bootstrap,
            connect_timeout: LONG,
            ..ClientConfig::default()
        })
    };
    assert!(matches!(connect(vec![]).await, Err(ConnectError::NoBootstrap)));
    let no_port = connect(vec!["localhost".into()]).await;
    assert!(matches!(no_port, Err(ConnectError::BadAddress { .. })));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let silence = async {
        let stream = listener.accept().await.unwrap();
        skip(LONG, || true).await;
        stream
    };
    let (silent, _stream) = tokio::join!(connect(vec![address.clone()]), silence);
    assert!(matches!(silent, Err(ConnectError::TimedOut { .. })), "{silent:?}");
    let other_server = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request").await.unwrap();
        stream
    };
    let (refused, _stream) = tokio::join!(connect(vec![address.clone()]), other_server);
    assert!(matches!(refused, Err(ConnectError::NotTidemark { .. })), "{refused:?}");
    let closing = async { drop(listener.accept().await.unwrap()) };
    let (refused, ()) = tokio::join!(connect(vec![address.clone()]), closing);
    assert!(refused.as_ref().is_err_and(ConnectError::is_retriable), "{refused:?}");
    let newer = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"TIDE\0\x07\0\x09").await.unwrap();
        stream
    };
    let (refused, _stream) = tokio::join!(connect(vec![address.clone()]), newer);
    assert!(matches!(refused, Err(ConnectError::Version { min: 7, max: 9, .. })), "{refused:?}");
    drop(listener);
    let refused = connect(vec![address]).await;
    assert!(matches!(refused, Err(ConnectError::Refused { .. })), "{refused:?}");
}

#[tokio::test]
async fn one_reachable_bootstrap_broker_is_enough() {
    let broker = FakeBroker::start().await.unwrap();
    let bootstrap = vec!["127.0.0.1:1".into(), broker.address()];
    let client = Client::connect(ClientConfig { bootstrap, ..quick(&broker) }).await.unwrap();
    assert_eq!(&*client.cluster_id(), "fake");
}

#[tokio::test]
async fn reads_are_retried_after_a_lost_connection_and_changes_are_not() {
    let (broker, client) = with_topic(2).await;
    let admin = client.admin();
    for fault in [Fault::BreakBefore, Fault::BreakAfter, Fault::Refuse(ErrorCode::NotReady)] {
        broker.inject(Api::Metadata, fault);
    }
    assert_eq!(topics(&admin).await.unwrap(), 1);

    broker.inject(Api::CreateTopic, Fault::Refuse(ErrorCode::NotReady));
    admin.create_topic(NewTopic::new("u")).await.unwrap();
    broker.inject(Api::CreateTopic, Fault::BreakAfter);
    let lost = admin.create_topic(NewTopic::new("v")).await.unwrap_err();
    assert!(lost.is_indeterminate(), "{lost}");
    assert_eq!(topics(&admin).await.unwrap(), 3, "the lost request created it");
    let exists = admin.create_topic(NewTopic::new("v")).await.unwrap_err();
    assert_eq!(exists.code(), Some(ErrorCode::TopicExists));
}

/// Releases before 0.5.0 do not know `check_right`.
#[tokio::test]
async fn an_old_broker_is_named_with_the_cure_and_gets_no_request() {
    let broker = FakeBroker::start().await.unwrap();
    broker.inject(Api::CheckRight, Fault::Refuse(ErrorCode::UnsupportedApi));
    let error = Client::connect(quick(&broker)).await.unwrap_err();
    assert!(matches!(error, ConnectError::OldBroker { .. }) && !error.is_retriable(), "{error}");
    assert!(error.to_string().contains("upgrade all nodes to 0.5.0"), "{error}");
    assert_eq!(broker.requests(Api::Metadata), 0);
}

#[tokio::test]
async fn an_old_broker_is_refused_even_if_the_bootstrap_broker_is_new() {
    let (new, client) = with_topic(1).await;
    let old = new.join().await.unwrap();
    old.inject(Api::CheckRight, Fault::Refuse(ErrorCode::UnsupportedApi));
    let error = client.admin().describe_broker(Some(2), false).await.unwrap_err();
    assert!(error.to_string().contains("runs Tidemark 0.4.0 or earlier"), "{error}");
    assert_eq!(old.requests(Api::DescribeBroker), 0);
}

#[tokio::test]
async fn a_starting_broker_is_not_taken_for_an_old_one() {
    let broker = FakeBroker::start().await.unwrap();
    broker.inject(Api::CheckRight, Fault::Refuse(ErrorCode::NotReady));
    Client::connect(quick(&broker)).await.unwrap();
}

#[tokio::test]
async fn requests_to_a_silent_broker_are_retried_on_a_new_connection() {
    let broker = FakeBroker::start().await.unwrap();
    let request_timeout = quick(&broker).request_timeout;
    let client = Client::connect(quick(&broker)).await.unwrap();
    let admin = client.admin().with_timeout(LONG);
    broker.inject(Api::DescribeBroker, Fault::Swallow);
    broker.inject(Api::Metadata, Fault::Delay(LONG));
    // The broker never answers the first request, and the second one waits behind it. Both are
    // retried on another connection.
    let counts = || (broker.requests(Api::DescribeBroker), broker.requests(Api::Metadata));
    let expiry = skip(request_timeout, || counts() == (1, 2));
    let (described, listed, ()) =
        tokio::join!(admin.describe_broker(None, false), topics(&admin), expiry);
    assert_eq!(described.unwrap_err().code(), Some(ErrorCode::UnsupportedApi));
    assert_eq!(listed.unwrap(), 0);
    assert_eq!(counts(), (2, 3));
}

#[tokio::test]
async fn a_silent_broker_costs_a_check_of_health_one_timeout() {
    let (broker, client) = with_topic(1).await;
    let before = broker.requests(Api::Metadata);
    broker.inject(Api::Metadata, Fault::Swallow);
    let admin = client.admin().with_timeout(Duration::from_millis(300));
    // A second question would be answered.
    admin.health().await.unwrap_err();
    assert!(broker.requests(Api::Metadata) <= before + 1);
}

#[tokio::test]
async fn each_offset_has_an_outcome_in_the_order_of_the_request() {
    let (broker, client) = with_topic(2).await;
    write(&client, 10).await;
    broker.trim("t", 0, 2);
    broker.inject(Api::ListOffsets, Fault::RefuseFirstPartition(ErrorCode::NotLeader));
    broker.inject(Api::ListOffsets, Fault::Refuse(ErrorCode::NotLeader));
    let questions = [
        ("t", 0, OffsetSpec::Latest),
        ("nope", 0, OffsetSpec::Latest),
        ("t", 1, OffsetSpec::Latest),
        ("t", 0, OffsetSpec::Earliest),
        ("t", 2, OffsetSpec::Earliest),
        ("t", 0, OffsetSpec::Timestamp(45)),
        ("t", 0, OffsetSpec::MaxTimestamp),
    ];
    let answers = client.admin().list_offsets(&questions).await.unwrap();
    let offsets: Vec<_> = answers.iter().map(|a| a.as_ref().ok().map(|a| a.offset)).collect();
    assert_eq!(offsets, [Some(10), None, Some(0), Some(2), None, Some(5), Some(9)]);
    assert!(matches!(answers[1], Err(AdminError::UnknownTopic { .. })));
    assert!(matches!(answers[4], Err(AdminError::UnknownPartition { partitions: 2, .. })));
    assert_eq!(answers[5].as_ref().unwrap().timestamp_ms, 50);
}

#[tokio::test]
async fn records_can_be_deleted_and_topics_can_grow_and_be_deleted() {
    let (_broker, client) = with_topic(2).await;
    write(&client, 10).await;
    let admin = client.admin();
    let starts = admin.delete_records(&[("t", 0, Some(4)), ("t", 1, None)]).await.unwrap();
    let starts: Vec<_> = starts.into_iter().map(Result::unwrap).collect();
    assert_eq!(starts, [4, 0]);
    assert_eq!(admin.add_partitions("t", 5, false).await.unwrap(), 5);
    admin.delete_topic("t", None).await.unwrap();
    let gone = admin.delete_topic("t", None).await.unwrap_err();
    assert!(matches!(gone, AdminError::UnknownTopic { .. }), "{gone}");
}

#[tokio::test]
async fn dropped_clients_and_consumers_close_their_connections() {
    let (broker, client) = with_topic(2).await;
    write(&client, 10).await;
    let mut consumer = client.consumer(ConsumerConfig::default());
    consumer.assign_topic("t", Position::Earliest).await.unwrap();
    consumer.poll(Duration::from_secs(10)).await.unwrap();
    assert_eq!(broker.connections(), 3, "one for control, one to produce, one for the consumer");
    drop(consumer);
    drop(client);
    tokio::time::timeout(Duration::from_secs(10), broker.all_closed()).await.unwrap();
}
