//! Share groups through the command line, the console and the Rust client. `.ci/long queues` runs Kafka's
//! clients through failures, and the large cases.

mod defaults;

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidemark_client::{
    Client, ErrorCode, Queue, QueueConfig, QueueOutcome, QueueReceipt, QueueRecord,
};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig},
    http,
    rigs::monitoring::assert_exposed,
    wait::eventually,
};

const TIMEOUT: Duration = Duration::from_mins(1);

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a worker until the queue is empty, and returns what its commands have printed.
fn work(cli: &Cli, group: &str, command: &str, more: &[&str]) -> String {
    cli.done(&[&["consume", "jobs", "-e", "--queue", group, "--exec", command], more].concat())
        .text()
        .to_owned()
}

#[track_caller]
fn assert_prints(cli: &Cli, line: &str, code: i32, parts: &[&str]) {
    let ran = cli.run(&words(line));
    let text = ran.exits(code).text();
    assert!(parts.iter().all(|part| text.contains(part)), "{line}: {text}");
}

fn described(cli: &Cli, group: &str) -> Value {
    cli.done(&["group", "describe", group, "-o", "json"]).json()["queue"].take()
}

#[test]
fn failed_records_are_retried_become_dead_letters_and_are_redriven() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.done(&words("group alter mailer --attempts 2 --backoff 100ms..1s --dead-letters dead"));
        cli.pipe(&["produce", "jobs"], b"$(echo run); echo run\nflaky\nwrong\n").exits(0);
        let script = r#"job=$(cat); echo "$job $TIDEMARK_RECORD_DELIVERY_COUNT"
            case $job in flaky) exit 1;; wrong) exit 65;; esac"#;
        assert_eq!(
            work(&cli, "mailer", script, &[]),
            "$(echo run); echo run 1\nflaky 1\nwrong 1\nflaky 2\n"
        );
        eventually("the dead letters", || {
            Ok(cli.done(&words("consume dead -e")).text() == "wrong\nflaky\n")
        })?;

        assert_prints(&cli, "group redrive mailer --dry-run", 0, &["2 records would be requeued"]);
        assert_prints(&cli, "group redrive mailer --yes", 0, &["2 records requeued"]);
        assert_eq!(cli.done(&words("consume jobs --queue mailer -e")).text(), "flaky\nwrong\n");
        assert_prints(&cli, "group redrive mailer --yes", 0, &["0 records requeued"]);

        // After the trim, only the copies in the dead letters are left.
        cli.done(&words("topic trim jobs --before 3 --yes"));
        assert_prints(&cli, "group redrive mailer --again --yes", 7, &["2 records deleted"]);
        assert_prints(
            &cli,
            "group redrive mailer --again --republish --yes",
            0,
            &["2 records republished"],
        );
        assert_eq!(work(&cli, "mailer", "cat", &["-f", "%o %v %h;"]), "3 flaky ;4 wrong ;");
        Ok(())
    })
}

#[test]
fn letters_wait_for_their_topic_and_operators_see_why() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let (cli, console) = (cluster.cli(), cluster.addresses(1)?.http_listen);
        cli.done(&words("topic create jobs -p 1"));
        cli.done(&words("group alter mailer --dead-letters dead"));
        cli.done(&words("topic delete dead --yes"));
        cli.pipe(&["produce", "jobs"], b"wrong\n").exits(0);
        work(&cli, "mailer", "exit 65", &[]);
        eventually("the stall", || {
            Ok(described(&cli, "mailer")["partitions"][0]["stall"]["reason"] == "dead_letters")
        })?;
        assert_prints(
            &cli,
            "group describe mailer",
            0,
            &["Why delivery has stopped", "does not exist"],
        );
        cli.run(&words("group alter mailer --dead-letters jobs")).says(&["needs another topic"]);
        let jobs = cli.done(&words("topic describe jobs"));
        ensure!(!jobs.text().contains("deadletterqueue"), "a refusal has changed the topic");
        work(&cli, "keeper", "exit 65", &[]);
        eventually("the metrics", || Ok(assert_exposed(cluster, "tidemark_queue_").is_ok()))?;
        let page: Value = serde_json::from_str(
            &http::get(console, "/console/api/group/queue?name=mailer")?.body,
        )?;
        let shown = &page["partitions"][0];
        ensure!(
            shown["records"]["archiving"] == 1 && shown["stall"]["reason"] == "dead_letters",
            "{page}"
        );
        cli.done(&words("group alter mailer --dead-letters dead"));
        assert_eq!(cli.done(&words("consume dead -n 1")).text(), "wrong\n");
        Ok(())
    })
}

#[test]
fn a_failed_record_blocks_only_its_key_and_a_delayed_one_waits() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.done(&words(
            "group alter ledger --order key --on-dead block --attempts 1 --delay-header",
        ));
        cli.pipe(&words("produce jobs -K ="), b"a=bad\na=a2\nb=b1\nb=b2\n").exits(0);
        assert_eq!(work(&cli, "ledger", "grep -v bad", &["--jobs", "4"]), "b1\nb2\n");
        assert_eq!(
            cli.done(&words("group records ledger --state parked -o name")).text(),
            "jobs/0/0\n"
        );
        assert_prints(&cli, "group skip ledger jobs/0/0 --yes", 0, &["1 record skipped"]);
        // The command outlasts its lock, and there is no second attempt.
        assert_eq!(work(&cli, "ledger", "sleep 1.5; cat", &["--lock", "1s"]), "a2");
        assert_eq!(described(&cli, "ledger")["partitions"][0]["start"], 4);

        cli.pipe(&words("produce jobs --delay 1h"), b"later\n").exits(0);
        cli.pipe(&words("produce jobs"), b"now\n").exits(0);
        assert_eq!(cli.done(&words("consume jobs --queue ledger -n 1")).text(), "now\n");
        assert_eq!(described(&cli, "ledger")["records"]["delayed"], 1);
        Ok(())
    })
}

#[test]
fn group_names_are_unique_across_kinds_and_a_wrong_command_stops_the_worker() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.pipe(&["produce", "jobs"], b"one\ntwo\n").exits(0);
        cli.done(&words("consume jobs --group billing -e"));
        cli.run(&words("consume jobs --queue billing -e")).exits(1).says(&["is a consumer group"]);
        cli.run(&words("consume jobs --queue mailer --exec ./missing"))
            .exits(1)
            .says(&["cannot be run"]);
        cli.run(&words("consume jobs --group mailer -e")).exits(1).says(&["share group"]);
        let listed = cli.done(&words("group list -o json")).json();
        let kinds = [0, 1]
            .map(|at| [&listed["groups"][at]["protocol"], &listed["groups"][at]["lag_records"]]);
        assert_eq!(json!(kinds), json!([["consumer", 0], ["share", 2]]));
        Ok(())
    })
}

async fn receive(queue: &Queue, count: usize) -> Result<Vec<QueueRecord>> {
    let mut records = Vec::new();
    while records.len() < count {
        let more = queue.receive(u32::try_from(count - records.len())?, TIMEOUT).await?;
        ensure!(!more.is_empty(), "{} of {count} records have come", records.len());
        records.extend(more);
    }
    Ok(records)
}

#[test]
fn another_client_acknowledges_a_receipt_and_the_outcome_survives_the_leader() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let (cli, runtime) = (cluster.cli(), tokio::runtime::Runtime::new()?);
        cli.done(&words("topic create jobs -p 1"));
        cli.pipe(&["produce", "jobs"], b"0\n1\n2\n3\n").exits(0);
        let connect = |topics: &[&str]| -> Result<Queue> {
            let client = runtime.block_on(Client::connect(cluster.client_config()))?;
            Ok(client.queue(QueueConfig::new("mailer", topics.iter().copied())))
        };
        let (worker, gateway) = (connect(&["jobs"])?, connect(&[])?);
        let records = runtime.block_on(receive(&worker, 4))?;
        let text = serde_json::to_string(&records.iter().map(|it| it.receipt).collect::<Vec<_>>())?;
        let receipts: Vec<QueueReceipt> = serde_json::from_str(&text)?;
        let outcomes = [(receipts[0], QueueOutcome::Accept), (receipts[2], QueueOutcome::Accept)];
        // The second acknowledgement changes nothing.
        for _ in 0..2 {
            runtime
                .block_on(gateway.acknowledge(&outcomes))
                .into_iter()
                .collect::<Result<(), _>>()?;
        }
        runtime.block_on(gateway.release(receipts[3]))?;
        assert_eq!(runtime.block_on(receive(&worker, 1))?[0].delivery_count, 2);
        let late = runtime.block_on(gateway.accept(receipts[3]));
        assert_eq!(late.err().and_then(|error| error.code()), Some(ErrorCode::InvalidRecordState));

        let topic = cluster.ask(async |admin| Ok(admin.describe_topic("jobs").await?.topic))?;
        cluster.kill(topic.partitions[0].leader.context("a leader")?)?;
        let again = runtime.block_on(receive(&worker, 2))?;
        let again: BTreeSet<_> =
            again.iter().map(|it| (it.record.offset, it.delivery_count)).collect();
        assert_eq!(again, [(1, 1), (3, 2)].into());
        ensure!(runtime.block_on(worker.receive(10, Duration::ZERO))?.is_empty());
        Ok(())
    })
}
