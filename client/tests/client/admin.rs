//! Every call of `Admin` has one deadline, however many requests it takes.

use std::time::{Duration, Instant};

use tidemark_client::{
    Admin, Client,
    protocol::message::Api,
    testing::{FakeBroker, Fault},
};

use crate::common::quick;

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
