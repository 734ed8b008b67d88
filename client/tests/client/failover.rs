//! Failover tests: when leaders and controllers move, crash or hang, the client promptly finds
//! their successors, and neither loses nor reorders records.

use std::time::Duration;

use tidemark_client::{
    Admin, AdminError, Client, ClientConfig, Consumer, ConsumerConfig, ErrorCode, NewTopic,
    OffsetSpec, Position, ProduceError, Producer, ProducerConfig, ProducerRecord, Transport,
    protocol::{message::Api, messages::BrokerChange},
};
use tidemark_fake::{FakeBroker, Fault};
use tokio::time::{Instant, sleep, timeout};

use super::common::{self, send_numbers, sequence, written};

/// Far more than any step takes, far less than the timeouts that a client runs into if it waits for
/// a dead broker.
const SOON: Duration = Duration::from_secs(5);
/// Shorter than a request to a coordinator waits for its answer.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// A cluster whose client has the default settings and knows only the first broker's address.
async fn cluster() -> (FakeBroker, FakeBroker, Client) {
    common::cluster(|first| ClientConfig::new(first.address())).await
}

/// A producer that has written ten records, and a consumer that has read them.
async fn reading_and_writing(client: &Client, transport: Transport) -> (Producer, Consumer) {
    let producer = client.producer(ProducerConfig::default());
    let mut consumer = client.consumer(ConsumerConfig { transport, ..ConsumerConfig::default() });
    consumer.assign_topic("t", Position::Earliest).await.unwrap();
    send_numbers(&producer, 0..10).await;
    producer.flush().await.unwrap();
    for _ in 0..10 {
        consumer.next().await.unwrap();
    }
    (producer, consumer)
}

/// Waits until a client has requested metadata from one of these brokers.
async fn metadata_requested(brokers: &[&FakeBroker]) {
    let asked = || brokers.iter().map(|broker| broker.requests(Api::Metadata)).sum::<usize>();
    let before = asked();
    while asked() == before {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_producer_finds_a_new_leader_soon_after_its_election_however_long_that_took() {
    for outage in [Duration::from_millis(30), Duration::from_millis(400)] {
        let (mut first, second, client) = cluster().await;
        let producer = client.producer(ProducerConfig::default());
        send_numbers(&producer, 0..10).await;
        producer.flush().await.unwrap();
        first.stop().await;
        send_numbers(&producer, 10..20).await;
        let failover = async {
            // The length of the outage is what this test is about.
            sleep(outage).await;
            second.lead("t", 0);
            Instant::now()
        };
        let flush = async {
            producer.flush().await.unwrap();
            Instant::now()
        };
        let (elected, delivered) = tokio::join!(failover, flush);
        let after = delivered - elected;
        // A pause is at most a quarter of the outage; the rest allows for a busy machine.
        assert!(after < outage / 4 + Duration::from_millis(150), "{after:?} after {outage:?}");
        assert_eq!(written(&second), sequence(0..20));
        producer.close().await.unwrap();
    }
}

#[tokio::test]
async fn a_producer_follows_a_leader_that_was_deposed_and_lives() {
    let (first, second, client) = cluster().await;
    let producer = client.producer(ProducerConfig::default());
    send_numbers(&producer, 0..10).await;
    producer.flush().await.unwrap();
    second.lead("t", 0);
    send_numbers(&producer, 10..20).await;
    timeout(SOON, producer.flush()).await.unwrap().unwrap();
    // Back to the first broker, with a later leader epoch than before.
    first.lead("t", 0);
    send_numbers(&producer, 20..30).await;
    timeout(SOON, producer.close()).await.unwrap().unwrap();
    assert_eq!(written(&first), sequence(0..30));
}

#[tokio::test]
async fn a_producer_leaves_a_former_leader_that_is_still_starting() {
    let (first, second, client) = cluster().await;
    let producer = client.producer(ProducerConfig::default());
    send_numbers(&producer, 0..10).await;
    producer.flush().await.unwrap();
    (0..1_000).for_each(|_| first.inject(Api::Produce, Fault::Refuse(ErrorCode::NotReady)));
    second.lead("t", 0);
    send_numbers(&producer, 10..20).await;
    timeout(SOON, producer.close()).await.unwrap().unwrap();
    assert_eq!(written(&second), sequence(0..20));
}

#[tokio::test]
async fn records_wait_in_order_while_a_partition_has_no_leader() {
    let (first, second, client) = cluster().await;
    let config = ProducerConfig { batch_bytes: 200, ..ProducerConfig::default() };
    let producer = client.producer(config);
    send_numbers(&producer, 0..10).await;
    producer.flush().await.unwrap();
    second.depose("t", 0);
    send_numbers(&producer, 10..200).await;
    let elect = async {
        metadata_requested(&[&first, &second]).await;
        second.lead("t", 0);
    };
    let (flushed, ()) = tokio::join!(timeout(SOON, producer.flush()), elect);
    flushed.unwrap().unwrap();
    assert_eq!(written(&second), sequence(0..200));
}

#[tokio::test]
async fn a_producer_leaves_a_hanging_leader_when_another_leads() {
    for retry_indeterminate in [true, false] {
        let (first, second, client) = cluster().await;
        let config =
            ProducerConfig { idempotent: false, retry_indeterminate, ..ProducerConfig::default() };
        let producer = client.producer(config);
        send_numbers(&producer, 0..10).await;
        producer.flush().await.unwrap();
        first.pause(true);
        let topic = ProducerRecord::to("t");
        let delivery = producer.send(topic.clone().value("10")).await.unwrap();
        second.lead("t", 0);
        let delivered = timeout(SOON, delivery).await.unwrap();
        if retry_indeterminate {
            assert_eq!(delivered.unwrap().offset, Some(10));
            assert_eq!(written(&second), sequence(0..11));
        } else {
            let error = delivered.unwrap_err();
            assert!(error.is_indeterminate(), "{error}");
            let next = producer.send(topic.value("11")).await.unwrap();
            assert_eq!(timeout(SOON, next).await.unwrap().unwrap().offset, Some(10));
        }
        // It continues, and finds a request with an old leader epoch.
        first.pause(false);
        // Gives the old leader time to write the record, which it must not do.
        sleep(Duration::from_millis(50)).await;
        assert_eq!(written(&second).len(), 11);
    }
}

#[tokio::test]
async fn a_lost_answer_makes_the_producer_repeat_whole_requests_in_order() {
    let (mut first, second, client) = cluster().await;
    first.inject(Api::Produce, Fault::Delay(Duration::from_millis(50)));
    first.inject(Api::Produce, Fault::BreakAfter);
    let config =
        ProducerConfig { batch_bytes: 150, idempotent: false, ..ProducerConfig::default() };
    let producer = client.producer(config);
    // The first record goes alone. The others gather in several batches meanwhile, and are written,
    // but the answer is lost.
    send_numbers(&producer, 0..1).await;
    while first.requests(Api::Produce) == 0 {
        tokio::task::yield_now().await;
    }
    send_numbers(&producer, 1..20).await;
    while first.requests(Api::Produce) < 2 {
        tokio::task::yield_now().await;
    }
    second.lead("t", 0);
    first.stop().await;
    send_numbers(&producer, 20..30).await;
    timeout(SOON, producer.flush()).await.unwrap().unwrap();
    let expected = [sequence(0..20), sequence(1..30)].concat();
    assert_eq!(written(&second), expected);
}

#[tokio::test]
async fn the_obstacle_and_the_error_name_what_delays_a_record() {
    // A retry that is in flight at the timeout would rightly make the outcome indeterminate.
    let never = Duration::from_mins(10);
    let (first, _second, client) = common::cluster(|first| ClientConfig {
        retry_backoff: never,
        retry_backoff_max: never,
        ..ClientConfig::new(first.address())
    })
    .await;
    first.inject(Api::Produce, Fault::RefuseFirstPartition(ErrorCode::NotEnoughReplicas));
    let delivery_timeout = Duration::from_secs(2);
    let config = ProducerConfig { delivery_timeout, ..ProducerConfig::default() };
    let producer = client.producer(config);
    assert!(producer.obstacle().is_none());
    let delivery = producer.send(ProducerRecord::to("t").value("x")).await.unwrap();
    // Appears after the first failure.
    while producer.obstacle().is_none() {
        sleep(Duration::from_millis(1)).await;
    }
    let (waited, obstacle) = producer.obstacle().unwrap();
    assert_eq!(obstacle.code(), Some(ErrorCode::NotEnoughReplicas));
    assert!(waited < delivery_timeout);
    let error = delivery.await.unwrap_err();
    assert!(
        matches!(error, ProduceError::DeliveryTimedOut { indeterminate: false, .. }),
        "{error}"
    );
    assert_eq!(error.code(), Some(ErrorCode::NotEnoughReplicas));
    assert!(error.to_string().contains("NotEnoughReplicas"), "{error}");
    assert!(producer.obstacle().is_none());

    // A leader that waits for its replicas does not answer at all.
    let (first, _second, client) = cluster().await;
    first.inject(Api::Produce, Fault::Swallow);
    let delivery_timeout = Duration::from_millis(1500);
    let producer = client.producer(ProducerConfig { delivery_timeout, ..Default::default() });
    let delivery = producer.send(ProducerRecord::to("t").value("x")).await.unwrap();
    // Appears when the broker has not answered for a while.
    while producer.obstacle().is_none() {
        sleep(Duration::from_millis(10)).await;
    }
    let (_, obstacle) = producer.obstacle().unwrap();
    assert!(
        obstacle.is_indeterminate() && obstacle.to_string().contains("not respond"),
        "{obstacle}"
    );
    let error = delivery.await.unwrap_err();
    assert!(error.is_indeterminate() && error.to_string().contains("acknowledge"), "{error}");
}

#[tokio::test]
async fn a_consumer_leaves_a_leader_that_dies_or_hangs() {
    for (transport, dies) in [
        (Transport::Push, true),
        (Transport::Push, false),
        (Transport::Fetch, true),
        (Transport::Fetch, false),
    ] {
        let (mut first, second, client) = cluster().await;
        let (producer, mut consumer) = reading_and_writing(&client, transport).await;
        if dies {
            first.stop().await;
        } else {
            first.pause(true);
        }
        second.lead("t", 0);
        send_numbers(&producer, 10..20).await;
        producer.flush().await.unwrap();
        for offset in 10..20 {
            let record = timeout(SOON, consumer.next()).await.unwrap().unwrap();
            assert_eq!(record.offset, offset, "{transport:?}, dies: {dies}");
        }
    }
}

#[tokio::test]
async fn clients_leave_a_leader_that_is_cut_off_when_another_leads() {
    for transport in [Transport::Push, Transport::Fetch] {
        let (mut first, second, client) = loop {
            let (first, second, client) = cluster().await;
            // The test needs a client that asks the leader first.
            if client.admin().metadata(None).await.unwrap().broker_id == first.id() {
                break (first, second, client);
            }
        };
        let (producer, mut consumer) = reading_and_writing(&client, transport).await;
        first.cut_off().await.unwrap();
        second.lead("t", 0);
        send_numbers(&producer, 10..20).await;
        timeout(2 * SOON, producer.flush()).await.unwrap().unwrap();
        for offset in 10..20 {
            let record = timeout(2 * SOON, consumer.next()).await.unwrap().unwrap();
            assert_eq!(record.offset, offset, "{transport:?}");
        }
    }
}

#[tokio::test]
async fn clients_find_a_new_leader_although_the_first_broker_asked_is_cut_off() {
    let (first, second, mut third, client) = loop {
        let (first, second, client) = cluster().await;
        let third = second.join().await.unwrap();
        client.admin().list_topics().await.unwrap();
        if client.admin().metadata(None).await.unwrap().broker_id == third.id() {
            break (first, second, third, client);
        }
    };
    let (producer, mut consumer) = reading_and_writing(&client, Transport::Push).await;
    third.cut_off().await.unwrap();
    second.lead("t", 0);
    send_numbers(&producer, 10..20).await;
    timeout(SOON, producer.flush()).await.unwrap().unwrap();
    for offset in 10..20 {
        assert_eq!(timeout(SOON, consumer.next()).await.unwrap().unwrap().offset, offset);
    }
    drop(first);
}

#[tokio::test]
async fn changes_find_another_controller() {
    let (mut first, mut second, client) = cluster().await;
    let admin = client.admin();
    // The old controller lives and refuses.
    second.control();
    admin.create_topic(NewTopic::new("u")).await.unwrap();
    // The old controller is gone before there is a new one. An idempotent change is retried even if
    // it may have been made.
    let third = second.join().await.unwrap();
    client.admin().list_topics().await.unwrap();
    first.stop().await;
    second.stop().await;
    let elect = async {
        metadata_requested(&[&third]).await;
        third.control();
    };
    let drain = admin.change_broker(1, BrokerChange::Drain, false);
    let (drained, ()) = tokio::join!(timeout(SOON, drain), elect);
    // The brokers in memory cannot drain; the answer shows that the controller was asked.
    assert_eq!(drained.unwrap().unwrap_err().code(), Some(ErrorCode::UnsupportedApi));
}

#[tokio::test]
async fn any_available_broker_answers_reads() {
    let (mut first, second, client) = cluster().await;
    let admin = client.admin();
    assert_eq!(admin.metadata(None).await.unwrap().brokers.len(), 2);
    // Stopped, paused and not ready, one after the other, for either broker.
    first.stop().await;
    assert_eq!(timeout(SOON, admin.metadata(None)).await.unwrap().unwrap().broker_id, 2);
    first.resume().unwrap();
    for (silent, left) in [(&first, 2), (&second, 1)] {
        silent.pause(true);
        for _ in 0..3 {
            let answer = timeout(SOON, admin.metadata(None)).await.unwrap().unwrap();
            assert_eq!(answer.broker_id, left);
        }
        silent.pause(false);
    }
    for _ in 0..10 {
        first.inject(Api::Metadata, Fault::Refuse(ErrorCode::NotReady));
    }
    let answer = timeout(SOON, admin.metadata(None)).await.unwrap().unwrap();
    assert_eq!(answer.broker_id, 2);
}

#[tokio::test]
async fn a_silent_broker_does_not_hold_up_the_search_for_a_coordinator() {
    let (first, second, client) = cluster().await;
    for silent in [&first, &second] {
        silent.pause(true);
        // Each looks for a coordinator of its own, at a broker that may be the silent one.
        for group in ["a", "b", "c"] {
            let offsets = timeout(SILENCE_MAX, client.admin().fetch_offsets(group, None)).await;
            offsets.expect("the other broker was asked").unwrap();
        }
        silent.pause(false);
    }
}

#[tokio::test]
async fn a_read_does_not_wait_for_a_hung_leader_that_was_fenced() {
    let (first, second, client) = cluster().await;
    let (admin, latest) = (client.admin(), [("t", 0, OffsetSpec::Latest)]);
    assert!(admin.list_offsets(&latest).await.unwrap()[0].is_ok());
    first.pause(true);
    first.fence(true);
    second.lead("t", 0);
    assert!(timeout(SOON, admin.list_offsets(&latest)).await.unwrap().unwrap()[0].is_ok());
}

#[tokio::test]
async fn offset_requests_go_to_the_new_leader() {
    let (mut first, second, client) = cluster().await;
    let admin = client.admin();
    let latest = [("t", 0, OffsetSpec::Latest)];
    assert!(admin.list_offsets(&latest).await.unwrap()[0].is_ok());
    second.lead("t", 0);
    assert!(timeout(SOON, admin.list_offsets(&latest)).await.unwrap().unwrap()[0].is_ok());
    first.lead("t", 0);
    assert!(timeout(SOON, admin.list_offsets(&latest)).await.unwrap().unwrap()[0].is_ok());
    first.stop().await;
    let elect = async {
        metadata_requested(&[&second]).await;
        second.lead("t", 0);
    };
    let (listed, ()) = tokio::join!(timeout(SOON, admin.list_offsets(&latest)), elect);
    assert!(listed.unwrap().unwrap()[0].is_ok());
}

#[tokio::test]
async fn a_retry_that_meets_the_deadline_keeps_the_outcome_of_each_partition() {
    let (first, second, client) = cluster().await;
    let latest = [("t", 0, OffsetSpec::Latest)];
    assert!(client.admin().list_offsets(&latest).await.unwrap()[0].is_ok());
    first.inject(Api::ListOffsets, Fault::Refuse(ErrorCode::NotLeader));
    for broker in [&first, &second] {
        broker.inject(Api::Metadata, Fault::Swallow);
    }
    let admin = client.admin().with_timeout(Duration::from_secs(2));
    let outcome = admin.list_offsets(&latest).await.unwrap().remove(0);
    assert_eq!(outcome.unwrap_err().code(), Some(ErrorCode::NotLeader));
}

#[tokio::test]
async fn a_fenced_broker_answers_and_an_unknown_one_is_an_error() {
    let (_first, second, client) = cluster().await;
    second.fence(true);
    let admin = client.admin();
    // The brokers in memory cannot describe themselves; the answer shows who was asked.
    let refused = admin.describe_broker(Some(2), false).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::UnsupportedApi));
    assert_eq!(second.requests(Api::DescribeBroker), 1);
    let missing = admin.describe_broker(Some(9), false).await.unwrap_err();
    assert!(missing.to_string().contains("broker 9"), "{missing}");
}

#[tokio::test]
async fn a_drain_is_retried_after_a_lost_connection_and_a_removal_is_not() {
    let (first, _second, client) = cluster().await;
    let admin = client.admin();
    first.inject(Api::ChangeBroker, Fault::BreakAfter);
    let refused = admin.change_broker(2, BrokerChange::Drain, false).await.unwrap_err();
    assert_eq!(refused.code(), Some(ErrorCode::UnsupportedApi), "the request is retried");
    first.inject(Api::ChangeBroker, Fault::BreakAfter);
    let lost = admin.change_broker(2, BrokerChange::Unregister, false).await.unwrap_err();
    assert!(lost.is_indeterminate(), "{lost}");
    assert_eq!(first.requests(Api::ChangeBroker), 3);
}

/// A broker that loses its answer to the first `lost`, and refuses all but the first `refused` until the client gives up.
async fn losing_then_refusing(lost: Api, refused: Api) -> (FakeBroker, Admin) {
    let (broker, client) = common::with_topic(1).await;
    broker.inject(lost, Fault::BreakAfter);
    if refused != lost {
        broker.inject(refused, Fault::Delay(Duration::ZERO));
    }
    (0..3_000).for_each(|_| broker.inject(refused, Fault::Refuse(ErrorCode::NotReady)));
    (broker, client.admin().with_timeout(Duration::from_secs(3)))
}

#[tokio::test]
async fn a_change_whose_answer_was_lost_stays_indeterminate_when_its_retries_are_refused() {
    let of_controller = async {
        let (_broker, admin) = losing_then_refusing(Api::ChangeBroker, Api::ChangeBroker).await;
        admin.change_broker(1, BrokerChange::Drain, false).await.unwrap_err()
    };
    let of_leader = async {
        let (_broker, admin) = losing_then_refusing(Api::DeleteRecords, Api::DeleteRecords).await;
        admin.delete_records(&[("t", 0, None)]).await.unwrap().remove(0).unwrap_err()
    };
    let of_coordinator = async {
        let (_broker, admin) = losing_then_refusing(Api::CommitOffsets, Api::FindCoordinator).await;
        admin.commit_offsets("g", Vec::new()).await.unwrap_err()
    };
    let errors = <[_; 3]>::from(tokio::join!(of_controller, of_leader, of_coordinator));
    assert_eq!(errors.each_ref().map(AdminError::is_indeterminate), [true; 3], "{errors:?}");
}

#[tokio::test]
async fn a_deletion_of_records_keeps_its_outcomes_when_no_broker_answers_any_more() {
    let (first, second, client) = cluster().await;
    let admin = client.admin();
    admin.create_topic(NewTopic::new("u").partitions(2)).await.unwrap();
    (0..2).for_each(|partition| first.lead("u", partition));
    let partitions = [("u", 0, None), ("u", 1, None)];
    admin.delete_records(&partitions).await.unwrap();
    second.depose("u", 0);
    for broker in [&first, &second] {
        broker.inject(Api::Metadata, Fault::Refuse(ErrorCode::NotReady));
    }
    let outcomes = admin.delete_records(&partitions).await.unwrap();
    assert!(matches!(outcomes[..], [Err(_), Ok(0)]), "{outcomes:?}");
}

#[tokio::test]
async fn a_broker_that_hangs_does_not_use_up_the_time_of_a_change() {
    let working = FakeBroker::start().await.unwrap();
    let hanging = [working.join().await.unwrap(), working.join().await.unwrap()];
    // A change now goes to any broker, as it does while no controller is active.
    working.use_dedicated_controller();
    for broker in &hanging {
        broker.pause(true);
    }
    // Each client begins with a random broker.
    let creations = (0..16).map(async |_| {
        let config = ClientConfig {
            connect_timeout: SOON,
            request_timeout: SOON,
            ..ClientConfig::new(working.address())
        };
        let admin = Client::connect(config).await.unwrap().admin();
        working.inject(Api::CreateTopic, Fault::Refuse(ErrorCode::TopicExists));
        let error = admin.create_topic(NewTopic::new("t")).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::TopicExists), "{error}");
    });
    futures_util::future::join_all(creations).await;
}
