//! The native client logs in with a password, and reports what it may not do.

use std::{fmt::Debug, time::Duration};

use anyhow::{Context, Result, ensure};
use tidemark_client::{
    Client, ClientConfig, ConnectError, ConsumeError, ConsumerConfig, ErrorCode, GroupConfig,
    GroupError, NewTopic, Position, ProduceError, ProducerConfig, ProducerRecord, Security,
    TransactionError, TransactionalConfig,
};
use tidemark_tests::{
    rigs::shop::{PASSWORD, administrator, keeps_secrets, with_user},
    wait::await_log,
};
use tokio::task::block_in_place;

/// The time in which a client must report an error on a busy machine. A client that gets no error
/// waits longer.
const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn the_native_client_logs_in_again_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    let config = ClientConfig::new(broker.address());
    let connect = async |password: &str| {
        Client::connect_as(config.clone(), Security::default(), "shop", password).await
    };
    let refused = connect("wrong").await.expect_err("a wrong password");
    ensure!(matches!(refused, ConnectError::LoginRefused { .. }), "{refused}");
    let client = connect(PASSWORD).await?;
    client.admin().create_topic(NewTopic::new("shop-before")).await?;
    let broker = broker.kill()?.start()?;
    client.admin().create_topic(NewTopic::new("shop-after")).await?;

    let changed = format!("{PASSWORD}, changed");
    let administrator = administrator(&broker, &dir);
    let change = ["user", "password", "shop", "--password"];
    let change = block_in_place(|| administrator.pipe(&change, changed.as_bytes()));
    change.exits(0);
    connect(&changed).await?;
    block_in_place(|| keeps_secrets(&broker, &administrator))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_native_client_reports_denials_and_keeps_working() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = with_user(&dir).await?;
    let config = ClientConfig::new(broker.address());
    let unknown = Client::connect_as(config.clone(), Security::default(), "nobody", PASSWORD).await;
    ensure!(matches!(unknown, Err(ConnectError::LoginRefused { .. })), "an unknown user logs in");
    await_log(&broker, "(`tidemark user list` shows all users)")?;
    let client = Client::connect_as(config, Security::default(), "shop", PASSWORD).await?;
    let producer = client.producer(ProducerConfig::default());
    let mut consumer = client.consumer(ConsumerConfig::default());
    for topic in ["hidden", "missing"] {
        let refused = producer.send(ProducerRecord::to(topic).value("x"));
        told(refused, ProduceError::code, ErrorCode::TopicNotAuthorized).await?;
        let refused = consumer.assign_topic(topic, Position::Earliest);
        told(refused, ConsumeError::code, ErrorCode::TopicNotAuthorized).await?;
        consumer.assign([(topic, 0, Position::Offset(0))]).await?;
        told(consumer.next(), ConsumeError::code, ErrorCode::TopicNotAuthorized).await?;
    }
    producer.send(ProducerRecord::to("logins").value("x")).await?.await?;
    consumer.assign_topic("logins", Position::Earliest).await?;
    ensure!(consumer.next().await?.value.as_deref() == Some(b"x"), "another record");

    for (group, topic, code) in [
        ("shop-reader", "hidden", ErrorCode::TopicNotAuthorized),
        ("other", "logins", ErrorCode::GroupNotAuthorized),
    ] {
        let mut member = client.group_consumer(GroupConfig::new(group).topic(topic));
        told(member.poll(TIMEOUT), GroupError::code, code).await?;
    }
    let mut member = client.group_consumer(GroupConfig::new("shop-reader").topic("logins"));
    ensure!(!member.poll(TIMEOUT).await?.is_empty(), "nothing to read");
    let refused = client.transactional_producer(TransactionalConfig::new("other"));
    told(refused, TransactionError::code, ErrorCode::TransactionNotAuthorized).await
}

/// Checks that a call fails promptly with the expected error code.
async fn told<T: Debug, E: Debug>(
    call: impl Future<Output = Result<T, E>>,
    code: impl Fn(&E) -> Option<ErrorCode>,
    expected: ErrorCode,
) -> Result<()> {
    let outcome =
        tokio::time::timeout(TIMEOUT, call).await.context("the call gets no error in time")?;
    let told = outcome.as_ref().err().and_then(code);
    ensure!(told == Some(expected), "{outcome:?} instead of {expected:?}");
    Ok(())
}
