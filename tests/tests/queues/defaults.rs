//! A queue with default settings loses no job, and runs none that was not committed.

use std::{
    io::Read as _,
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use tidemark_client::{Client, ProducerRecord, QueueConfig, TransactionalConfig};
use tidemark_tests::{
    cli::Cli,
    cluster::{self, ClusterConfig},
    http,
    wait::eventually,
};

use super::{assert_prints, described, words, work};

fn lag(cli: &Cli) -> Value {
    cli.done(&words("group list -o json")).json()["groups"][0]["lag_records"].take()
}

#[test]
fn failed_jobs_back_off_and_are_kept_across_a_restart_until_they_are_redriven() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.done(&words("group alter mailer --attempts 2"));
        cli.pipe(&words("produce jobs -K ="), b"a=bad\nb=good\nc=bad\nd=bad\n").exits(0);
        let began = Instant::now();
        cli.done(&["consume", "jobs", "-e", "--queue", "mailer", "--exec", "grep -v bad"])
            .says(&["jobs/0/0 failed after attempt 2", "it is kept"]);
        assert!(began.elapsed() >= Duration::from_secs(1));

        cluster.kill(1)?;
        cluster.heal()?;
        let metrics = cluster.addresses(1)?.http_listen;
        let await_kept = |count: u64| {
            let series =
                format!("tidemark_queue_kept_records{{group=\"mailer\",topic=\"jobs\"}} {count}\n");
            eventually(&series, || Ok(http::get(metrics, "/metrics")?.body.contains(&series)))
        };
        await_kept(3)?;
        assert_eq!(lag(&cli), 0);
        let queue = described(&cli, "mailer");
        assert_eq!(
            json!([queue["records"]["kept"], queue["partitions"][0]["start"]]),
            json!([3, 4])
        );

        // Neither a worker nor an operator has opened the queue since the restart.
        cli.done(&words("topic trim jobs --before 1 --yes"));
        await_kept(2)?;
        assert_eq!(cli.done(&words("group records mailer -o name")).text(), "jobs/0/2\njobs/0/3\n");
        assert_prints(&cli, "group redrive mailer --dry-run", 0, &["2 records would be requeued"]);
        assert_prints(&cli, "group redrive mailer --before -1h --yes", 0, &["0 records requeued"]);
        assert_prints(&cli, "group redrive mailer --key d --yes", 0, &["1 record requeued"]);
        assert_eq!(work(&cli, "mailer", "cat", &["-f", "%k"]), "d");
        assert_prints(&cli, "group redrive mailer --yes", 0, &["1 record requeued"]);
        assert_eq!(work(&cli, "mailer", "cat", &["-f", "%k"]), "c");
        assert_eq!(described(&cli, "mailer")["records"]["kept"], 0);
        Ok(())
    })
}

#[test]
fn only_committed_records_are_delivered_unless_the_group_says_otherwise() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        let runtime = tokio::runtime::Runtime::new()?;
        let _open = runtime.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut config = TransactionalConfig::new("shop");
            config.transaction_timeout = Duration::from_mins(10);
            let mut producer = client.transactional_producer(config).await?;
            for value in ["aborted", "paid", "open"] {
                producer.begin()?;
                producer.send(ProducerRecord::to("jobs").value(value)).await?.await?;
                match value {
                    "aborted" => producer.abort().await?,
                    "paid" => producer.commit().await?,
                    _ => {}
                }
            }
            anyhow::Ok(producer)
        })?;
        let ran = cli.done(&words("consume jobs --queue bank -e"));
        assert_eq!(ran.says(&["jobs/0", "open transaction"]).text(), "paid\n");

        let body = r#"{"topic": "jobs", "max_records": 10, "wait_ms": 60000}"#;
        let reply = http::post_json(cluster.addresses(1)?.listen, "/v1/queues/web/receive", body)?;
        let jobs = serde_json::from_str::<Value>(&reply.body)?["jobs"].take();
        assert_eq!(json!([jobs[0]["record"]["value"], jobs[1]]), json!(["paid", null]));

        cli.done(&words("group alter audit --set share.isolation.level=read_uncommitted"));
        assert_eq!(
            cli.done(&words("consume jobs --queue audit -e")).text(),
            "aborted\npaid\nopen\n"
        );
        Ok(())
    })
}

/// Release 0.5.0 delivered aborted jobs by default, so an upgraded cluster can have such letters.
#[test]
fn the_dead_letter_of_an_aborted_job_is_never_republished() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        tokio::runtime::Runtime::new()?.block_on(async {
            let client = Client::connect(cluster.client_config()).await?;
            let mut producer = client.transactional_producer(TransactionalConfig::new("a")).await?;
            producer.begin()?;
            producer.send(ProducerRecord::to("jobs").value("aborted")).await?.await?;
            anyhow::Ok(producer.abort().await?)
        })?;
        cli.done(&words("group alter bank --dead-letters dead"));
        cli.done(&words("group alter bank --set share.isolation.level=read_uncommitted"));
        cli.run(&["consume", "jobs", "--queue", "bank", "-e", "--exec", "exit 65"]);
        assert_eq!(cli.done(&words("consume dead -n 1")).text(), "aborted\n");

        cli.done(&words("group alter bank --set share.isolation.level=read_committed"));
        eventually("the new isolation", || {
            let preview = cli.run(&words("group redrive bank --dry-run -o json")).json();
            Ok(preview["changed"] == 0)
        })?;
        let redriven = cli.done(&words("group redrive bank --republish --yes -o json")).json();
        assert!(redriven["aborted"] == 1 && redriven["republished"] == 0, "{redriven}");
        assert_eq!(cli.done(&words("consume jobs -e")).text(), "");
        Ok(())
    })
}

#[test]
fn a_closed_pipe_and_a_gap_are_named() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.done(&words("group alter mailer --attempts 1"));
        cli.pipe(&["produce", "jobs"], b"0\n1\n2\n3\n4\n").exits(0);
        let mut worker = cli.command(&words("consume jobs --queue mailer -e")).spawn()?;
        let mut pipe = worker.stdout.take().context("it is piped")?;
        pipe.read_exact(&mut [0; 2])?;
        // While the reader is busy, other workers can have all but the record in the pipe.
        eventually("the return of the unprinted records", || {
            Ok(described(&cli, "mailer")["records"]["acquired"] == 1)
        })?;
        drop(pipe);
        let output = worker.wait_with_output()?;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert_eq!(lag(&cli), 4);

        cli.done(&words("topic trim jobs --before 3 --yes"));
        let ran = cli.run(&words("consume jobs --queue mailer -e"));
        assert_eq!(ran.exits(7).says(&["2 records", "jobs/0", "deleted"]).text(), "3\n4\n");
        cli.done(&words("consume jobs --queue mailer -e")).says_nothing();
        Ok(())
    })
}

#[test]
fn a_gap_outlasts_a_restart_and_deleted_jobs_are_not_counted() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.pipe(&["produce", "jobs"], b"0\n1\n2\n3\n4\n").exits(0);
        // Job 0 waits for its retry, job 1 is finished, and the others are new.
        for group in ["mailer", "web"] {
            cli.done(&["group", "alter", group, "--backoff", "1h..1h"]);
            cli.done(&["consume", "jobs", "-n", "2", "--queue", group, "--exec", "grep -v 0"]);
        }
        cli.done(&words("group alter keeper --attempts 1"));
        work(&cli, "keeper", "exit 65", &[]);
        cluster.kill(1)?;
        cluster.heal()?;

        cli.done(&words("topic trim jobs --before 3 --yes"));
        assert_eq!(described(&cli, "keeper")["records"]["kept"], 2);
        let asked = cli.run(&words("group seek keeper jobs --to end"));
        asked.says(&["forgets 2 kept jobs", "nothing was changed"]);
        cli.run(&words("group delete keeper")).says(&["1 offset and 2 kept jobs"]);
        for group in ["mailer", "web"] {
            // This opens the queue, and waits until its changes are stored.
            cli.run(&["group", "skip", group, "jobs/0/1", "--yes"]);
            let records = described(&cli, group)["records"].take();
            assert_eq!(json!([records["available"], records["delayed"]]), json!([2, 0]));
        }
        let groups = cli.done(&words("group list -o json")).json()["groups"].take();
        assert_eq!(json!([groups[1]["lag_records"], groups[2]["lag_records"]]), json!([2, 2]));
        cluster.kill(1)?;
        cluster.heal()?;

        let ran = cli.run(&words("consume jobs --queue mailer -e"));
        assert_eq!(ran.exits(7).says(&["2 records", "jobs/0", "deleted"]).text(), "3\n4\n");
        cli.done(&words("consume jobs --queue mailer -e")).says_nothing();

        let reply = receive(cluster.addresses(1)?.listen, 60_000)?;
        assert_reports_two_jobs(&reply);
        assert_eq!(reply["jobs"][0]["record"]["value"], "3");
        Ok(())
    })
}

#[test]
fn a_long_poll_ends_at_a_gap() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.pipe(&["produce", "jobs"], b"0\n1\n2\n").exits(0);
        cli.done(&words("consume jobs --queue web -n 1"));
        cli.done(&words("topic trim jobs --before end --yes"));
        let (address, began) = (cluster.addresses(1)?.listen, Instant::now());
        assert_reports_two_jobs(&receive(address, 30_000)?);
        assert!(began.elapsed().as_secs() < 20, "the gateway has held the gap back");
        Ok(())
    })
}

#[test]
fn a_gap_is_named_by_the_next_worker_if_the_first_ends_without_confirming_it() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let cli = cluster.cli();
        cli.done(&words("topic create jobs -p 1"));
        cli.pipe(&["produce", "jobs"], b"0\n1\n2\n3\n").exits(0);
        cli.done(&words("consume jobs --queue mailer -n 1"));
        cli.done(&words("topic trim jobs --before 3 --yes"));
        cluster.ask(async |_| {
            let mut config = QueueConfig::new("mailer", ["jobs"]);
            config.confirms_gaps_in_next_call = true;
            let queue = Client::connect(cluster.client_config()).await?.queue(config);
            queue.receive(1, Duration::from_secs(30)).await?;
            assert_eq!(queue.take_deleted_jobs()[0].records, 2);
            Ok(())
        })?;
        let ran = cli.run(&words("consume jobs --queue mailer -e"));
        assert_eq!(ran.exits(7).says(&["2 records", "jobs/0", "deleted"]).text(), "3\n");
        cli.done(&words("consume jobs --queue mailer -e")).says_nothing();
        Ok(())
    })
}

/// The response to an HTTP worker of the group `web`.
fn receive(address: SocketAddr, wait_ms: u32) -> Result<Value> {
    let body = json!({"topic": "jobs", "wait_ms": wait_ms}).to_string();
    let reply = http::post_json(address, "/v1/queues/web/receive", &body)?;
    Ok(serde_json::from_str(&reply.body)?)
}

fn assert_reports_two_jobs(reply: &Value) {
    let receipt = &reply["deleted"][0]["receipt"];
    let report = json!({"partition": 0, "records": 2, "log_start_offset": 3, "receipt": receipt});
    assert_eq!(reply["deleted"], json!([report]));
}

fn accept(address: SocketAddr, receipt: &Value) -> Result<()> {
    let body = json!({"receipts": [receipt]}).to_string();
    let reply = http::post_json(address, "/v1/queues/web/acknowledge", &body)?;
    assert_eq!(reply.status, 200, "{}", reply.body);
    Ok(())
}

#[test]
fn an_http_worker_is_told_of_deleted_jobs_until_it_acknowledges_a_response() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let (cli, address) = (cluster.cli(), cluster.addresses(1)?.listen);
        cli.done(&words("topic create jobs -p 1"));
        cli.pipe(&["produce", "jobs"], b"0\n1\n2\n").exits(0);
        cli.done(&words("consume jobs --queue web -n 1"));
        cli.done(&words("topic trim jobs --before end --yes"));
        assert_eq!(receive(address, 30_000)?["deleted"][0]["records"], 2);
        let began = Instant::now();
        assert_eq!(receive(address, 500)?["deleted"][0]["records"], 2, "the first was lost");
        assert!(began.elapsed().as_millis() >= 500, "a worker that ignores the report would spin");

        // This waits until the changes of the queue are stored.
        cli.run(&words("group skip web jobs/0/0 --yes"));
        cluster.kill(1)?;
        cluster.heal()?;
        cli.pipe(&["produce", "jobs"], b"3\n4\n").exits(0);
        let first = receive(address, 30_000)?;
        assert_eq!(first["deleted"][0]["records"], 2);
        // A worker that knows only jobs gets them, and confirms the report by acknowledging one.
        let second = receive(address, 30_000)?;
        assert_eq!(second["deleted"][0]["records"], 2);
        accept(address, &second["jobs"][0]["receipt"])?;
        assert_eq!(receive(address, 0)?["deleted"], Value::Null);

        cli.pipe(&["produce", "jobs"], b"5\n").exits(0);
        cli.done(&words("topic trim jobs --before end --yes"));
        accept(address, &receive(address, 30_000)?["deleted"][0]["receipt"])?;
        assert_eq!(receive(address, 0)?, json!({"jobs": []}));
        Ok(())
    })
}
