//! Parts of a topic are copied, appended and printed as tables.

use std::io::{BufRead as _, BufReader};

use anyhow::{Context as _, Result};
use serde_json::json;
use tidemark_tests::{
    cli::Cli,
    isolation::isolated,
    process::program,
    rigs::{
        bucket::{done, run},
        secured,
    },
    wait::eventually,
};

use super::{bench, lines, numbers};

#[test]
fn a_copy_takes_a_range_and_a_filter() -> Result<()> {
    let bench = bench()?;
    let cli = &bench.cli;
    numbers(cli, "orders", 40);
    done(cli, "topic copy orders part --offset 10:30 --grep 2");
    assert_eq!(done(cli, "consume part -e").text(), lines([12].into_iter().chain(20..30)));
    run(cli, "topic copy orders part --offset 0:5").exits(4);
    Ok(())
}

#[test]
fn a_replay_appends_to_an_existing_topic_and_to_its_own() -> Result<()> {
    let bench = bench()?;
    let cli = &bench.cli;
    numbers(cli, "orders", 10);
    numbers(cli, "retry", 2);
    done(cli, "topic copy orders retry --offset 7 --append");
    assert_eq!(done(cli, "consume retry -e").text(), lines([0, 1, 7, 8, 9]));
    done(cli, "topic copy retry retry --append");
    assert_eq!(done(cli, "consume retry -e").text(), lines([0, 1, 7, 8, 9]).repeat(2));
    run(cli, "topic copy retry retry --offset -3 --append").exits(2).says(&["relative to the end"]);
    run(cli, "topic copy orders missing --append").exits(3);
    Ok(())
}

#[test]
fn the_rights_of_a_producer_and_a_consumer_suffice_for_a_replay() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = secured::config(&dir)?.start()?;
    let (admin, saved) = (&secured::administrator(&broker, &dir), dir.path().join("replayer"));
    numbers(admin, "orders", 3);
    numbers(admin, "retry", 1);
    done(
        admin,
        &format!(
            "user create replayer --consume orders --produce retry --save {}",
            saved.display()
        ),
    );
    let user = Cli::new(&broker)
        .variable("TIDEMARK_LOGIN", &saved.join("tidemark.toml").to_string_lossy());
    done(&user, "topic copy orders retry --append");
    assert_eq!(done(admin, "consume retry -e").text(), lines([0, 0, 1, 2]));
    Ok(())
}

#[test]
fn a_range_of_times_passes_the_markers_of_later_commits() -> Result<()> {
    const HOUR_MS: u128 = 3_600_000;
    let bench = bench()?;
    let (cli, now_ms) = (&bench.cli, std::time::UNIX_EPOCH.elapsed()?.as_millis());
    done(cli, "topic create orders replayed -p 1");
    let records = [9, 7, 5, 3, 1]
        .map(|hours| json!({"value": hours.to_string(), "timestamp_ms": now_ms - hours * HOUR_MS}));
    cli.pipe(&["produce", "orders", "--json"], lines(records).as_bytes()).exits(0);
    for offset in 0..5 {
        done(cli, &format!("topic copy orders replayed --offset {offset}:+1 --append"));
    }
    assert_eq!(done(cli, "consume replayed --offset @-6h:@-2h").text(), "5\n3\n");
    Ok(())
}

#[test]
fn a_start_by_time_passes_older_records_behind_an_open_transaction() -> Result<()> {
    let bench = bench()?;
    let (cli, runtime) = (&bench.cli, tokio::runtime::Runtime::new()?);
    numbers(cli, "orders", 1);
    let mut producer = runtime.block_on(super::open_transaction(&bench.broker, "orders"))?;
    let start_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis() + 60_000;
    let records =
        lines([json!({"value": "older"}), json!({"value": "wanted", "timestamp_ms": start_ms})]);
    cli.pipe(&["produce", "orders", "--json"], records.as_bytes()).exits(0);
    // Its record shows that the reader has looked up the time.
    done(cli, "topic create other -p 1");
    cli.pipe(&["produce", "other", "--json"], records.as_bytes()).exits(0);
    let line = format!("consume orders other --offset @{start_ms} -n 2");
    let mut reader = cli.command(&line.split(' ').collect::<Vec<_>>()).spawn()?;
    let mut printed = BufReader::new(reader.stdout.take().context("it is piped")?).lines();
    assert_eq!(printed.next().context("a record")??, "wanted");
    runtime.block_on(producer.commit())?;
    assert_eq!(printed.next().context("a record")??, "wanted");
    assert!(reader.wait()?.success());
    Ok(())
}

#[test]
fn a_resumed_copy_keeps_the_end_of_its_first_run() -> Result<()> {
    let bench = bench()?;
    let (cli, runtime) = (&bench.cli, tokio::runtime::Runtime::new()?);
    numbers(cli, "orders", 3);
    let mut producer = runtime.block_on(super::open_transaction(&bench.broker, "orders"))?;
    let line = "topic copy orders part --offset 1:end";
    let mut first = isolated(program("tidemark"));
    let mut first = first.args(["-b", &bench.broker.address()]).args(line.split(' ')).spawn()?;
    eventually("the first run waits", || Ok(run(cli, "consume part -e").text() == "1\n2\n"))?;
    first.kill()?;
    first.wait()?;
    runtime.block_on(producer.commit())?;
    done(cli, "produce orders --value later");
    done(cli, line);
    assert_eq!(done(cli, "consume part -e").text(), "1\n2\nopen\n");
    Ok(())
}

#[test]
fn nothing_is_appended_that_retention_would_delete_at_once() -> Result<()> {
    let bench = bench()?;
    let cli = &bench.cli;
    done(cli, "topic create archive -p 1 --set retention_ms=unlimited");
    done(cli, "topic create retry -p 1");
    let records = lines([json!({"value": "new"}), json!({"value": "old", "timestamp_ms": 1_000})]);
    cli.pipe(&["produce", "archive", "--json"], records.as_bytes()).exits(0);
    run(cli, "topic copy archive retry --append").exits(4).says(&["--new-timestamps"]);
    assert_eq!(done(cli, "consume retry -e").text(), "");
    done(cli, "topic copy archive retry --append --new-timestamps");
    assert_eq!(done(cli, "consume retry -e").text(), "new\nold\n");
    Ok(())
}

#[test]
fn columns_are_chosen_or_come_from_the_schema() -> Result<()> {
    let bench = bench()?;
    let (cli, dir) = (&bench.cli, tempfile::tempdir()?);
    let schema = dir.path().join("order.json");
    let properties = json!({"id": {"type": "integer"}, "coupon": {"type": "string"}});
    std::fs::write(&schema, json!({"type": "object", "properties": properties}).to_string())?;
    done(cli, "topic create orders -p 1");
    done(cli, &format!("schema register orders-value {} --type json", schema.display()));
    let produce = ["produce", "orders", "--key", "k", "--schema", "orders-value"];
    cli.pipe(&produce, br#"{"id":1}"#).exits(0);
    let header = done(cli, "consume orders -o csv --group g --offset start -n 1").text().to_owned();
    assert!(header.lines().next().is_some_and(|line| line.contains("coupon")), "{header}");
    cli.pipe(&produce, br#"{"id":2,"coupon":"=A1"}"#).exits(0);
    let table = done(cli, "consume orders -e -o csv --columns @offset,@key,coupon")
        .text()
        .replace('\r', "");
    done(cli, "consume orders -e -o csv --columns id,cupon").says(&["`cupon`"]);
    assert_eq!(table, "offset,key,coupon\n0,k,\n1,k,'=A1\n");
    Ok(())
}
