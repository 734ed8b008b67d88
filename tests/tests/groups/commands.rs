//! Tests of `tidemark group` and `tidemark consume --group`, run as a user would.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Stdio},
    sync::mpsc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use tidemark_client::{ProducerRecord, TransactionalConfig};
use tidemark_tests::{
    cluster::{self, Cluster, TIMEOUT},
    isolation::isolated,
    process::program,
};

use super::rig::{block_on, client, config, create, produce};

/// A running `tidemark consume --group`, and the lines that it prints.
struct Consuming {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Consuming {
    fn start(cluster: &Cluster, group: &str, topic: &str) -> Result<Self> {
        let mut child = isolated(program("tidemark"))
            .args(["consume", topic, "--group", group, "-f", "%p/%o\\n"])
            .env("TIDEMARK_BROKERS", cluster.bootstrap().join(","))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let out = child.stdout.take().context("it was asked for")?;
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Self { child, lines })
    }

    /// Returns the next `count` lines, or fails on a timeout.
    fn take(&self, count: usize) -> Result<Vec<String>> {
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            taken.push(
                self.lines.recv_timeout(TIMEOUT).context("timed out waiting for more lines")?,
            );
        }
        Ok(taken)
    }

    fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Consuming {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

#[test]
fn the_remaining_consumer_takes_over_from_a_killed_one() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 4).await?;
            produce(&client, "orders", 4, 40).await.map(drop)
        })?;
        let mut first = Consuming::start(cluster, "billing", "orders")?;
        let read = first.take(40)?;
        let distinct: std::collections::BTreeSet<_> = read.iter().collect();
        ensure!(distinct.len() == 40, "{read:?}");
        let second = Consuming::start(cluster, "billing", "orders")?;
        let cli = cluster.cli();
        await_members(cluster, 2)?;
        await_lag(cluster, 0)?;
        first.kill()?;
        block_on(async {
            let client = client(cluster).await?;
            produce(&client, "orders", 4, 40).await.map(drop)
        })?;
        // The first process committed what it had printed, so the second prints only the later
        // records, each once.
        let mut read = second.take(40)?;
        read.sort();
        read.dedup();
        let is_new = |line: &String| line.split_once('/').is_some_and(|(_, at)| at.len() > 1);
        ensure!(read.len() == 40 && read.iter().all(is_new), "{read:?}");
        let described = cli.done(&["group", "describe", "billing", "-o", "json"]).json();
        ensure!(described["removals"][0]["reason"] == "not heard of", "{described}");
        Ok(())
    })
}

fn await_lag(cluster: &Cluster, records: u64) -> Result<()> {
    let deadline = std::time::Instant::now() + TIMEOUT;
    loop {
        let lag = cluster.cli().done(&["group", "lag", "billing", "-o", "json"]).json();
        if lag["records"] == records {
            return Ok(());
        }
        ensure!(std::time::Instant::now() < deadline, "{lag}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn await_members(cluster: &Cluster, count: usize) -> Result<()> {
    let deadline = std::time::Instant::now() + TIMEOUT;
    loop {
        let described = cluster.cli().done(&["group", "describe", "billing", "-o", "json"]).json();
        let members = described["members"].as_array().map_or(0, Vec::len);
        if members == count && described["state"] == "stable" {
            return Ok(());
        }
        ensure!(std::time::Instant::now() < deadline, "{described}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn group_offsets_are_set_listed_and_restored() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 2).await?;
            produce(&client, "orders", 2, 20).await.map(drop)
        })?;
        let cli = cluster.cli();
        let read = cli.done(&["consume", "orders", "--group", "billing", "-e"]);
        ensure!(read.text().lines().count() == 20, "{}", read.text());
        let again = cli.done(&["consume", "orders", "--group", "billing", "-e"]);
        ensure!(again.text().is_empty(), "{}", again.text());
        let listed = cli.done(&["group", "list", "-o", "name"]);
        ensure!(listed.text() == "billing\n", "{}", listed.text());

        let lag = cli.done(&["group", "lag", "billing", "-o", "json"]).json();
        ensure!(lag["records"] == 0, "{lag}");
        let planned = cli.done(&[
            "group",
            "seek",
            "billing",
            "orders",
            "--to",
            "start",
            "--dry-run",
            "-o",
            "json",
        ]);
        let planned = planned.json();
        ensure!(
            planned["changes"][0]["before"] == 10 && planned["changes"][0]["after"] == 0,
            "{planned}"
        );
        let lag = cli.done(&["group", "lag", "billing", "-o", "json"]).json();
        ensure!(lag["records"] == 0, "a dry run changes nothing: {lag}");
        cli.run(&["group", "seek", "billing", "orders", "--to", "start"]).exits(4);

        cli.done(&["group", "seek", "billing", "orders", "--to", "start", "--yes"]);
        let lag = cli.done(&["group", "lag", "billing", "-o", "json"]).json();
        ensure!(lag["records"] == 20 && lag["bytes"].as_u64() > Some(0), "{lag}");
        ensure!(lag["partitions"][0]["deleted_in_ms"].as_u64() > Some(0), "{lag}");
        cli.done(&[
            "group",
            "seek",
            "billing",
            "orders",
            "--by",
            "+4",
            "--partition",
            "1",
            "--yes",
        ]);
        let history = cli.done(&["group", "history", "billing", "-o", "json"]).json();
        ensure!(history["changes"].as_array().map(Vec::len) == Some(2), "{history}");
        ensure!(history["changes"][1]["partitions"][0]["after"] == 4, "{history}");

        let undo = ["group", "undo", "billing", "1"];
        let planned = cli.done(&[&undo[..], &["--dry-run", "-o", "json"]].concat()).json();
        let second = &planned["changes"][1];
        ensure!(second["before"] == 4 && second["after"] == 10, "from where it is now: {planned}");
        cli.done(&[&undo[..], &["--yes"]].concat());
        let lag = cli.done(&["group", "lag", "billing", "-o", "json"]).json();
        ensure!(lag["records"] == 0, "what was committed is back: {lag}");
        cli.run(&["group", "undo", "billing", "77", "--yes"]).exits(3).says(&["history"]);

        cli.run(&["group", "seek", "nobody", "orders", "--by", "-1", "--yes"]).exits(3);
        cli.run(&["group", "describe", "nobody"]).exits(3).says(&["group list"]);
        cli.run(&["group", "delete", "billing", "--yes"]).exits(0);
        cli.run(&["group", "delete", "billing", "--yes"]).exits(3);
        let hidden = cli.done(&["topic", "list", "-o", "name"]);
        ensure!(hidden.text() == "orders\n", "{}", hidden.text());
        let shown = cli.done(&["topic", "list", "--internal", "-o", "name"]);
        ensure!(shown.text().contains("__groups"), "{}", shown.text());
        Ok(())
    })
}

#[test]
fn seek_refuses_an_active_group_and_a_member_can_be_removed() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 1).await?;
            produce(&client, "orders", 1, 3).await.map(drop)
        })?;
        let reading = Consuming::start(cluster, "billing", "orders")?;
        reading.take(3)?;
        let cli = cluster.cli();
        let refused = cli.run(&["group", "seek", "billing", "orders", "--to", "start", "--yes"]);
        refused.exits(4).says(&["stop"]);
        cli.run(&["group", "delete", "billing", "--yes"]).exits(4);
        let described = cli.done(&["group", "describe", "billing", "-o", "json"]).json();
        let member = described["members"][0]["id"].as_str().context("a member")?.to_owned();
        cli.run(&["group", "kick", "billing", "somebody", "--yes"]).exits(3);
        cli.done(&["group", "kick", "billing", &member, "--yes"]);
        let described = cli.done(&["group", "describe", "billing", "-o", "json"]).json();
        ensure!(described["removals"][0]["reason"] == "kicked", "{described}");
        // The removed member's process learns of the removal and joins again.
        await_members(cluster, 1)
    })
}

#[test]
fn a_read_committed_member_skips_aborted_records_and_has_no_lag() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 1).await?;
            let mut producer =
                client.transactional_producer(TransactionalConfig::new("one")).await?;
            for (value, commit) in [("kept", true), ("gone", false)] {
                producer.begin()?;
                let record = ProducerRecord::to("orders").partition(0).value(value);
                producer.send(record).await?.await?;
                if commit { producer.commit().await? } else { producer.abort().await? }
            }
            producer.close().await;
            Ok(())
        })?;
        let cli = cluster.cli();
        let all = ["consume", "orders", "--group", "everything", "--read-uncommitted", "-e"];
        ensure!(cli.done(&all).text() == "kept\ngone\n");
        let committed = ["consume", "orders", "--group", "billing", "--read-committed", "-e"];
        ensure!(cli.done(&committed).text() == "kept\n");
        // A transaction marker is not a record, so it does not count as lag.
        for group in ["everything", "billing"] {
            let lag = cli.done(&["group", "lag", group, "--wait", "10s", "-o", "json"]).json();
            ensure!(lag["partitions"][0]["committed"] == 4, "{lag}");
        }
        // That also holds for a program that commits the offset after the last record that it
        // received.
        for (committed, records) in [("3", 0), ("2", 2)] {
            cli.done(&["group", "seek", "billing", "orders", "--to", committed, "--yes"]);
            let lag = cli.done(&["group", "lag", "billing", "-o", "json"]).json();
            ensure!(lag["records"] == records, "from {committed} on: {lag}");
            ensure!((lag["partitions"][0]["deleted_in_ms"].is_null()) == (records == 0), "{lag}");
        }
        Ok(())
    })
}

#[test]
fn rate_throttles_a_member_and_group_lag_can_wait() -> Result<()> {
    cluster::with(config(1), |cluster| {
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 1).await?;
            produce(&client, "orders", 1, 30).await.map(drop)
        })?;
        let cli = cluster.cli();
        let begun = std::time::Instant::now();
        cli.done(&["consume", "orders", "--group", "billing", "-n", "20", "--rate", "10"]);
        // Twenty records take two seconds at this rate, less the share of the last poll, which is
        // not waited for.
        ensure!(begun.elapsed() >= Duration::from_secs(1), "{:?}", begun.elapsed());
        cli.run(&["group", "lag", "billing", "--wait", "100ms"]).exits(5);
        cli.done(&["consume", "orders", "--group", "billing", "-e"]);
        cli.done(&["group", "lag", "billing", "--wait", "10s"]);
        cli.run(&["consume", "orders", "--rate", "0"]).exits(2);
        Ok(())
    })
}

#[test]
fn a_member_without_partitions_explains_why_and_exits_when_the_group_is_done() -> Result<()> {
    cluster::with(config(1), |cluster| {
        let cli = cluster.cli();
        block_on(async {
            let client = client(cluster).await?;
            create(&client, "orders", 1).await?;
            produce(&client, "orders", 1, 3).await.map(drop)
        })?;
        let mistyped = cli.run(&["consume", "ordres", "--group", "billing", "-e"]);
        mistyped.exits(3).says(&["no topic `ordres`", "orders"]);
        let service = Consuming::start(cluster, "billing", "orders")?;
        service.take(3)?;
        let idle = cli.run(&["consume", "orders", "--group", "billing", "-e"]);
        idle.exits(0).says(&["other members", "group describe billing"]);
        ensure!(idle.text().is_empty(), "{}", idle.text());
        Ok(())
    })
}
