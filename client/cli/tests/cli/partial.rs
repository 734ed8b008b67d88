//! Tests of lists and searches when some brokers or coordinators do not respond: partial results go to
//! standard output, errors go to standard error, and the exit code marks the list as incomplete.

use std::process::Output;

use futures_util::future::join_all;
use tidemark_client::{
    Client, ClientConfig, ErrorCode, NewTopic, ProducerConfig, ProducerRecord, TransactionalConfig,
    protocol::message::Api,
};
use tidemark_fake::{FakeBroker, Fault};
use tokio::process::Command;

/// The exit code for partly done work; see `exit.rs`.
const PARTIAL: i32 = 7;

async fn run(broker: &FakeBroker, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidemark"));
    // Without the variables and profiles of the calling shell.
    command.env_clear();
    command.args(words).args(["--brokers", &broker.address()]).output().await.unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn an_incomplete_list_names_what_is_missing() {
    let first = FakeBroker::start().await.unwrap();
    let client = Client::connect(ClientConfig::new(first.address())).await.unwrap();
    let producer = client.transactional_producer(TransactionalConfig::new("bank")).await.unwrap();
    producer.close().await;
    let second = first.join().await.unwrap();

    let whole = run(&first, &["txn", "list"]).await;
    assert_eq!(whole.status.code(), Some(0), "{}", text(&whole.stderr));
    assert!(text(&whole.stdout).contains("bank") && whole.stderr.is_empty());

    first.inject(Api::ListTransactions, Fault::RefuseFirstPartition(ErrorCode::CorruptData));
    second.inject(Api::ListTransactions, Fault::Refuse(ErrorCode::UnsupportedApi));
    let partial = run(&first, &["txn", "list"]).await;
    assert_eq!(partial.status.code(), Some(PARTIAL), "{}", text(&partial.stderr));
    assert!(text(&partial.stdout).contains("bank"), "{}", text(&partial.stdout));
    let missing: Vec<&str> = text(&partial.stderr).lines().collect();
    assert_eq!(missing.len(), 2, "{missing:?}");
    assert!(
        missing[0].contains("__transactions/0") && missing[1].contains("broker 2"),
        "{missing:?}"
    );
}

#[tokio::test]
async fn a_member_whose_instance_name_is_taken_says_so_once() {
    let broker = FakeBroker::start().await.unwrap();
    let client = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
    client.admin().create_topic(NewTopic::new("t")).await.unwrap();
    for _ in 0..2 {
        broker.inject(Api::GroupHeartbeat, Fault::Refuse(ErrorCode::UnreleasedInstance));
    }
    let waited = run(&broker, &["consume", "t", "--group", "g", "--instance", "one"]).await;
    let notes = text(&waited.stderr);
    assert_eq!(notes.matches("waiting: injected").count(), 1, "{notes}");
}

#[tokio::test]
async fn a_broker_before_0_5_gives_no_list_but_its_cure() {
    let old = FakeBroker::start().await.unwrap();
    old.inject(Api::CheckRight, Fault::Refuse(ErrorCode::UnsupportedApi));
    let refused = run(&old, &["txn", "list"]).await;
    let said = text(&refused.stderr);
    assert_eq!((refused.status.code(), text(&refused.stdout)), (Some(1), ""), "{said}");
    assert!(said.contains("0.4.0 or earlier") && said.contains("upgrading.md"), "{said}");
}

#[tokio::test]
async fn a_search_prints_what_it_can_read_and_names_the_other_partitions() {
    let broker = FakeBroker::start().await.unwrap();
    let client = Client::connect(ClientConfig::new(broker.address())).await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(3)).await.unwrap();
    let producer = client.producer(ProducerConfig::default());
    for partition in 0..3 {
        let record = ProducerRecord::to("t").partition(partition).value(format!("m{partition}"));
        producer.send(record).await.unwrap().await.unwrap();
    }
    broker.depose("t", 0);
    broker.depose("t", 2);
    let search = async |mode: &str| {
        run(&broker, &["consume", "t", "--grep", "m", mode, "--timeout", "3s"]).await
    };
    for searched in join_all(["-e", "--last=5"].map(&search)).await {
        let said = text(&searched.stderr);
        assert_eq!((searched.status.code(), text(&searched.stdout)), (Some(PARTIAL), "m1\n"));
        assert!(said.contains("t/0:") && said.contains("t/2:") && !said.contains("t/1"), "{said}");
    }
    // The leader tells its offsets, but sends no records.
    (0..10_000).for_each(|_| broker.inject(Api::Subscribe, Fault::Refuse(ErrorCode::NotReady)));
    for searched in join_all(["-e", "--last=5"].map(&search)).await {
        let said = text(&searched.stderr);
        assert_eq!(searched.status.code(), Some(PARTIAL), "{said}");
        assert!(said.contains("t/1: offset 0 has not arrived") && said.contains("t/2:"), "{said}");
    }
}
