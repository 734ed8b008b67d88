//! Sequential transactions on real brokers: committed, aborted, fenced and timed out.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use tidemark_client::{
    Client, ConsumerConfig, ErrorCode, GroupConfig, Isolation, NewTopic, OffsetSpec, Position,
    ProducerConfig, ProducerRecord, TransactionError, TransactionalConfig, TransactionalProducer,
};
use tidemark_protocol::{
    api::Api,
    messages::{InitProducerIdRequest, TransactionalProducer as Registration},
};
use tidemark_tests::{
    cluster::{self, ClusterConfig, TIMEOUT},
    raw::Raw,
    wait::eventually,
};

use super::rig::{read_all, runtime};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn config(id: &str) -> TransactionalConfig {
    TransactionalConfig { timeout: TIMEOUT, ..TransactionalConfig::new(id) }
}

async fn flat(client: &Client, topic: &str, isolation: Isolation) -> Result<Vec<String>> {
    Ok(read_all(client, topic, isolation).await?.into_values().flatten().collect())
}

/// Writes a record, and waits until it is acknowledged.
async fn send(producer: &mut TransactionalProducer, topic: &str, value: &str) -> Result<()> {
    let record = ProducerRecord::to(topic).partition(0).value(value.to_owned());
    producer.send(record).await?.await?;
    Ok(())
}

#[test]
fn read_committed_returns_only_committed_records() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("t").partitions(1))?;
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut producer = client.transactional_producer(config("one")).await?;
            for (value, commit) in [("a", true), ("b", false), ("c", true), ("d", false)] {
                producer.begin()?;
                send(&mut producer, "t", value).await?;
                send(&mut producer, "t", &format!("{value}{value}")).await?;
                if commit { producer.commit().await? } else { producer.abort().await? }
            }
            let committed = flat(&client, "t", Isolation::ReadCommitted).await?;
            ensure!(committed == ["a", "aa", "c", "cc"], "{committed:?}");
            let all = flat(&client, "t", Isolation::ReadUncommitted).await?;
            ensure!(all.len() == 8, "{all:?}");
            // An open transaction delays all records behind it, whichever producer wrote them.
            producer.begin()?;
            send(&mut producer, "t", "open").await?;
            let other = client.producer(ProducerConfig::default());
            other.send(ProducerRecord::to("t").partition(0).value("behind")).await?.await?;
            producer.send(ProducerRecord::to("t").partition(0).value("open, too")).await?.await?;
            let committed = flat(&client, "t", Isolation::ReadCommitted).await?;
            ensure!(committed == ["a", "aa", "c", "cc"], "{committed:?}");
            producer.commit().await?;
            let committed = flat(&client, "t", Isolation::ReadCommitted).await?;
            ensure!(committed.len() == 7, "{committed:?}");
            producer.close().await;
            Ok(())
        })
    })
}

#[test]
fn every_start_at_the_end_gets_an_open_transaction_whole() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("t").partitions(1))?;
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let other = client.producer(ProducerConfig::default());
            other.send(ProducerRecord::to("t").partition(0).value("before")).await?.await?;
            let mut producer = client.transactional_producer(config("one")).await?;
            producer.begin()?;
            send(&mut producer, "t", "open").await?;
            for (isolation, end) in [(Isolation::ReadCommitted, 1), (Isolation::ReadUncommitted, 2)]
            {
                let config = ConsumerConfig { isolation, ..ConsumerConfig::default() };
                let mut consumer = client.consumer(config);
                for position in [Position::Latest, Position::Timestamp(i64::MAX)] {
                    consumer.assign([("t", 0, position)]).await?;
                    ensure!(consumer.position("t", 0) == Some(end), "{isolation:?}, {position:?}");
                }
                ensure!(consumer.end_offsets().await?[0].2 == end, "{isolation:?}");
                let admin = client.admin().with_isolation(isolation);
                let listed =
                    admin.list_offsets(&[("t", 0, OffsetSpec::Latest)]).await?.remove(0)?;
                ensure!(listed.offset == end, "{isolation:?}");
            }
            producer.close().await;
            Ok(())
        })
    })
}

#[test]
fn a_second_producer_with_the_same_id_fences_the_first() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("t").partitions(1))?;
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut first = client.transactional_producer(config("one")).await?;
            first.begin()?;
            send(&mut first, "t", "zombie").await?;
            let mut second = client.transactional_producer(config("one")).await?;
            let error = first.commit().await.err().context("it was fenced")?;
            let error = if error.is_fenced() {
                error
            } else {
                first.abort().await.err().context("it was fenced")?
            };
            ensure!(error.is_fenced(), "{error}");
            second.begin()?;
            send(&mut second, "t", "owner").await?;
            second.commit().await?;
            let committed = flat(&client, "t", Isolation::ReadCommitted).await?;
            ensure!(committed == ["owner"], "{committed:?}");
            Ok(())
        })
    })
}

#[test]
fn a_timed_out_transaction_is_aborted_and_its_producer_continues() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("t").partitions(1))?;
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let slow = TransactionalConfig {
                transaction_timeout: Duration::from_millis(500),
                ..config("slow")
            };
            let mut producer = client.transactional_producer(slow).await?;
            producer.begin()?;
            send(&mut producer, "t", "late").await?;
            let other = client.producer(ProducerConfig::default());
            other.send(ProducerRecord::to("t").partition(0).value("next")).await?.await?;
            // The later record becomes readable as soon as the transaction before it has ended.
            let isolated =
                ConsumerConfig { isolation: Isolation::ReadCommitted, ..ConsumerConfig::default() };
            let mut consumer = client.consumer(isolated);
            consumer.assign_topic("t", Position::Earliest).await?;
            let records = consumer.poll(TIMEOUT).await?;
            let values: Vec<_> = records.iter().filter_map(|it| it.value.as_deref()).collect();
            ensure!(values == [b"next"], "{records:?}");
            let error = producer.commit().await.err().context("it is over")?;
            ensure!(error.code() == Some(ErrorCode::TransactionAborted), "{error}");
            producer.abort().await?;
            producer.begin()?;
            send(&mut producer, "t", "again").await?;
            producer.commit().await?;
            let committed = flat(&client, "t", Isolation::ReadCommitted).await?;
            ensure!(committed == ["next", "again"], "{committed:?}");
            Ok(())
        })
    })
}

#[test]
fn the_command_line_shows_transactions_and_aborts_one() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("t").partitions(1))?;
        let cli = cluster.cli();
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut producer = client.transactional_producer(config("hanging")).await?;
            producer.begin()?;
            let record = ProducerRecord::to("t").partition(0).value("never");
            producer.send(record).await?.await?;
            let listed = cli.done(&["txn", "list"]);
            let listed = listed.text();
            ensure!(listed.contains("hanging") && listed.contains("ongoing"), "{listed}");
            let described = cli.done(&["txn", "describe", "hanging"]);
            ensure!(described.text().contains("t/0"), "{}", described.text());
            // The end of the partition is before the open transaction.
            cli.done(&["consume", "t", "-e", "--read-committed", "--group", "before"]);
            cli.done(&["txn", "abort", "hanging", "--yes"]);
            let error = producer.commit().await.err().context("it was aborted")?;
            ensure!(error.code() == Some(ErrorCode::TransactionAborted), "{error}");
            producer.abort().await?;
            let consumed = cli.done(&["consume", "t", "-e", "--read-committed"]);
            ensure!(consumed.bytes().is_empty(), "{}", consumed.text());
            let consumed = cli.done(&["consume", "t", "-e", "--read-uncommitted"]);
            ensure!(consumed.text() == "never\n", "{}", consumed.text());
            Ok(())
        })
    })
}

#[test]
fn hanging_transactions_are_found_and_aborted() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("t").partitions(1))?;
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut producer = client.transactional_producer(config("lost")).await?;
            producer.begin()?;
            send(&mut producer, "t", "never").await?;
            producer.send_offsets("g", None, [("t", 0, 1)]).await?;
            let hanging = ["txn", "hanging", "--open-for", "1ms", "-o", "name"];
            let none = cluster.cli().done(&hanging);
            ensure!(none.text().is_empty(), "its coordinator has it: {}", none.text());
            cluster.kill(1)
        })?;
        // The only copy of the coordinators' logs is lost.
        let files = cluster.files(1)?;
        fs::remove_dir_all(files.join("topics/__transactions"))?;
        fs::remove_file(files.join("checkpoint")).ok();
        cluster.start_all()?;

        let cli = cluster.cli();
        cli.pipe(&["produce", "t", "--quiet"], b"behind\n").exits(0);
        let by_default = cli.run(&["txn", "hanging", "-o", "name"]);
        ensure!(by_default.text().is_empty(), "it has not been open for long");
        let hanging = ["txn", "hanging", "--open-for", "1ms"];
        let named = [&hanging[..], &["-o", "name"]].concat();
        let deadline = Instant::now() + TIMEOUT;
        let found = loop {
            // The command fails until all coordinators have read their logs.
            let found = cli.run(&named);
            if found.is_done() {
                break found;
            }
            ensure!(Instant::now() < deadline, "not all coordinators have loaded their logs");
            thread::sleep(POLL_INTERVAL);
        };
        let text = found.text();
        ensure!(text.lines().count() == 2 && text.contains("t/0\n"), "{text}");
        ensure!(text.contains("__groups/"), "offsets hang, too: {text}");
        let abort = [&hanging[..], &["--abort"]].concat();
        cli.run(&abort).exits(4);
        cli.done(&[&abort[..], &["--yes"]].concat());
        ensure!(cli.done(&named).text().is_empty(), "some still hang");
        let read = cli.done(&["consume", "t", "-e", "--read-committed"]);
        ensure!(read.text() == "behind\n", "{}", read.text());
        Ok(())
    })
}

#[test]
fn a_transaction_whose_offsets_were_refused_cannot_commit() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("from").partitions(1))?;
        cluster.create_topic(NewTopic::new("to").partitions(1))?;
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let source = client.producer(ProducerConfig::default());
            source.send(ProducerRecord::to("from").partition(0).value("x")).await?.await?;
            let mut settings = GroupConfig::new("copy").topic("from");
            settings.auto_commit = None;
            let mut member = client.group_consumer(settings);
            ensure!(member.poll(TIMEOUT).await?.len() == 1, "it is read");
            let mut producer = client.transactional_producer(config("one")).await?;

            producer.begin()?;
            send(&mut producer, "to", "nowhere").await?;
            let offsets = producer.send_offsets("copy", None, [("nowhere", 0, 1)]).await;
            let error = offsets.expect_err("there is no such topic");
            ensure!(matches!(error, TransactionError::UnknownTopic { .. }), "{error}");
            let error = producer.commit().await.expect_err("its offsets are missing");
            ensure!(matches!(error, TransactionError::State(_)), "{error}");
            producer.abort().await?;

            // The member is removed from the group, so the records that it has read go to others.
            client.admin().remove_member("copy", member.member_id(), false).await?;
            producer.begin()?;
            send(&mut producer, "to", "put out").await?;
            let offsets = [("from", 0, 1)];
            let refused = producer.send_offsets("copy", Some(member.member()), offsets).await;
            let error = refused.expect_err("it is no member any more");
            ensure!(error.code() == Some(ErrorCode::UnknownMember), "{error}");
            ensure!(producer.commit().await.is_err(), "its offsets are missing");
            producer.abort().await?;

            // The member rejoins by itself, and nothing was committed.
            let before = member.member().epoch;
            while member.poll(TIMEOUT).await?.is_empty() {}
            ensure!(member.member().epoch > before, "another epoch");
            producer.begin()?;
            send(&mut producer, "to", "once").await?;
            producer.send_offsets("copy", Some(member.member()), offsets).await?;
            producer.commit().await?;
            let read = flat(&client, "to", Isolation::ReadCommitted).await?;
            ensure!(read == ["once"], "{read:?}");
            member.close().await?;
            Ok(())
        })
    })
}

#[test]
fn ids_that_exceed_one_response_are_all_listed() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let ids: Vec<_> = (0..4_500).map(|number| format!("{number:0>950}")).collect();
        let request = |id: &String| InitProducerIdRequest {
            timeout_ms: 60_000,
            transaction: Some(Registration {
                transactional_id: id.clone(),
                transaction_timeout_ms: 60_000,
                expected: None,
            }),
        };
        // The first producer creates the coordinators.
        cluster.ask(async |_| {
            let client = Client::connect(cluster.client_config()).await?;
            client.transactional_producer(config(&ids[0])).await?.close().await;
            Ok(())
        })?;
        let (cli, mut raw) = (cluster.cli(), Raw::open(cluster.broker(1)?)?);
        eventually("all coordinators", || Ok(cli.run(&["txn", "list"]).is_done()))?;
        for chunk in ids.chunks(50) {
            let send = |id| raw.request(Api::InitProducerId.number(), &request(id), &[]);
            for correlation in chunk.iter().map(send).collect::<Result<Vec<_>>>()? {
                raw.response::<InitProducerIdRequest>(correlation)?.0?;
            }
        }
        let listed = cli.done(&["txn", "list", "-o", "name"]);
        ensure!(listed.text().lines().eq(&ids), "{} ids", listed.text().lines().count());
        Ok(())
    })
}

#[test]
fn a_marker_at_the_start_of_a_log_does_not_hide_the_age_of_its_records() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        cluster.create_topic(NewTopic::new("pay").partitions(1))?;
        runtime()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut producer = client.transactional_producer(config("till")).await?;
            for value in ["first", "second"] {
                producer.begin()?;
                send(&mut producer, "pay", value).await?;
                producer.commit().await?;
            }
            anyhow::Ok(())
        })?;
        let cli = cluster.cli();
        cli.done(&["topic", "trim", "pay", "--before", "1", "--yes"]);
        cli.run(&["topic", "alter", "pay", "--set", "retention_ms=1s"]).exits(4);
        cli.done(&["topic", "alter", "pay", "--set", "retention_ms=1d"]);
        Ok(())
    })
}
