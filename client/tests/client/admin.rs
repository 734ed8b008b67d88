//! Every call of `Admin` has one deadline, however many requests it takes.

use std::time::{Duration, Instant};

use tidemark_client::{Admin, Client, ErrorCode, protocol::message::Api};
use tidemark_fake::{FakeBroker, Fault};

use crate::common::{LONG, quick, skip};

const TIMEOUT: Duration = Duration::from_secs(3);
/// Leaves room for a busy machine, and none for a second timeout.
const LIMIT: Duration = Duration::from_millis(4_400);

/// One broker that answers, followed by brokers that accept connections and never answer.
async fn with_silent_brokers(silent: usize) -> (Vec<FakeBroker>, Admin) {
    let mut brokers = vec![FakeBroker::start().await.unwrap()];
    for _ in 0..silent {
        brokers.push(brokers[0].join().await.unwrap());
    }
    let client = Client::connect(quick(&brokers[0])).await.unwrap();
    for broker in &brokers[1..] {
        broker.pause(true);
    }
    (brokers, client.admin().with_timeout(TIMEOUT))
}

#[tokio::test]
async fn health_names_all_silent_brokers_within_one_timeout() {
    let (_brokers, admin) = with_silent_brokers(3).await;
    let began = Instant::now();
    let problems = admin.health().await.unwrap().problems.join("\n");
    assert!(began.elapsed() < LIMIT, "{:?}", began.elapsed());
    for id in 2..=4 {
        assert!(problems.contains(&format!("broker {id} is not responding")), "{problems}");
    }
}

/// Two brokers whose controller is no broker, and a client that would ask the first of them first.
async fn with_dedicated_controller() -> ([FakeBroker; 2], Admin) {
    let first = FakeBroker::start().await.unwrap();
    let second = first.join().await.unwrap();
    first.use_dedicated_controller();
    let admin = Client::connect(quick(&first)).await.unwrap().admin().with_timeout(TIMEOUT);
    // A client turns away from a broker that keeps it waiting.
    second.pause(true);
    admin.metadata(None).await.unwrap();
    second.pause(false);
    ([first, second], admin)
}

#[tokio::test]
async fn a_read_from_a_dedicated_controller_avoids_a_hung_broker() {
    let (brokers, admin) = with_dedicated_controller().await;
    brokers[0].pause(true);
    assert_eq!(admin.newest_metadata(None).await.unwrap().broker_id, 2);
}

#[tokio::test]
async fn health_blames_no_controller_for_a_hung_broker_beside_a_slow_one() {
    let (brokers, admin) = with_dedicated_controller().await;
    brokers[0].inject(Api::Metadata, Fault::Delay(Duration::from_millis(750)));
    brokers[1].pause(true);
    let health = admin.health().await.unwrap();
    let problems = health.problems.join("\n");
    assert!(problems.contains("broker 2 is not responding"), "{problems}");
    assert!(!problems.contains("controller"), "{problems}");
    assert_eq!(health.verdict.name(), "unknown");
}

#[tokio::test]
async fn a_list_is_partial_after_one_timeout_that_includes_the_metadata() {
    let (brokers, admin) = with_silent_brokers(1).await;
    for _ in 0..4 {
        brokers[0].inject(Api::Metadata, Fault::Delay(Duration::from_millis(750)));
    }
    let began = Instant::now();
    let (groups, transactions) = tokio::join!(admin.list_groups(), admin.list_transactions());
    assert!(began.elapsed() < LIMIT, "{:?}", began.elapsed());
    for unreachable in [groups.unwrap().unreachable, transactions.unwrap().unreachable] {
        assert_eq!(unreachable.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [2]);
    }
}

#[tokio::test]
async fn the_lag_of_groups_has_only_the_time_that_their_list_has_left() {
    let (brokers, admin) = with_silent_brokers(1).await;
    brokers[0].list_group("billing");
    brokers[0].inject(Api::SummarizeGroups, Fault::Delay(LONG));
    let began = Instant::now();
    let (list, _) = admin.summarize_groups(None).await.unwrap();
    assert!(began.elapsed() < LIMIT, "{:?}", began.elapsed());
    assert_eq!((list.groups.len(), brokers[0].requests(Api::SummarizeGroups)), (1, 1));
}

#[tokio::test]
async fn a_backup_is_described_once_a_hung_broker_is_fenced() {
    let (brokers, admin) = with_silent_brokers(1).await;
    brokers[0].inject(Api::DescribeBucket, Fault::Refuse(ErrorCode::NotReady));
    let admin = admin.with_timeout(LONG);
    let fencing = async {
        skip(Duration::ZERO, || brokers[0].requests(Api::DescribeBucket) > 0).await;
        brokers[1].fence(true);
    };
    let describing = tokio::time::timeout(LONG / 20, admin.describe_backup(true));
    tokio::join!(describing, fencing).0.expect("it waits for the fenced broker").unwrap();
}

#[tokio::test]
async fn a_commit_after_a_pause_does_not_wait_for_a_replaced_coordinator() {
    let first = FakeBroker::start().await.unwrap();
    let brokers = [first.join().await.unwrap(), first];
    let admin = Client::connect(quick(&brokers[0])).await.unwrap().admin();
    admin.commit_offsets("billing", Vec::new()).await.unwrap();
    let replaced = brokers.iter().find(|broker| broker.requests(Api::CommitOffsets) > 0).unwrap();
    replaced.pause(true);
    replaced.fence(true);
    skip(Duration::from_secs(2), || true).await;
    // It is shorter than one attempt.
    admin.with_timeout(LIMIT).commit_offsets("billing", Vec::new()).await.unwrap();
}
