//! `produce` refuses input that would be misread, rejected or deleted, before it sends it.

use std::fs::{self, File};

use tidemark_runtime::clock::Clock;

use super::*;

fn sorted(cli: &Cli, topic: &str, format: &str) -> Vec<String> {
    let read = cli.done(&["consume", topic, "-e", "-f", format]);
    let mut lines: Vec<_> = read.text().lines().map(str::to_owned).collect();
    lines.sort_unstable();
    lines
}

#[test]
fn a_file_is_sent_whole_or_not_at_all() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "t"]);
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("people.csv").display().to_string();
    let rows = format!("id,name\n{}", "1,Ann\n".repeat(20_000));
    fs::write(&path, [rows.as_bytes(), b"2,M\xfcller\n"].concat())?;
    cli.run(&["produce", "t", "--csv", &path]).exits(1).says(&["line 20002", "not valid UTF-8"]);
    let redirected = || cli.command(&["produce", "t", "--csv"]).stdin(File::open(&path)?).output();
    assert_eq!(redirected()?.status.code(), Some(1));
    assert_eq!(sorted(cli, "t", "%v\n"), [""; 0]);

    fs::write(&path, "id,name\n2,Müller\n")?;
    assert!(redirected()?.status.success());
    assert_eq!(sorted(cli, "t", "%v\n"), [r#"{"id":"2","name":"Müller"}"#]);
    Ok(())
}

#[test]
fn records_that_retention_would_delete_are_refused() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "week"]);
    cli.done(&["topic", "create", "ever", "--set", "retention_ms=unlimited"]);
    cli.done(&["topic", "create", "stamped", "--set", "message_timestamp_type=LogAppendTime"]);
    let now_ms = Clock::start().wall_ms();
    let record = |timestamp: i64| format!(r#"{{"value":"v","timestamp":{timestamp}}}"#);
    let old = record(now_ms - 30 * 86_400_000);
    let produce = |topic, input: &str| cli.pipe(&["produce", topic, "--json"], input.as_bytes());
    produce("week", &old).exits(1).says(&["record 1", "retention_ms", "--now"]);
    for topic in ["week", "ever"] {
        produce(topic, &record(now_ms / 1_000)).exits(1).says(&["is in seconds"]);
        produce(topic, &record(now_ms * 1_000)).exits(1).says(&["not milliseconds"]);
        assert_eq!(sorted(cli, topic, "%v\n"), [""; 0]);
    }
    produce("ever", &old).exits(0);
    produce("stamped", &old).exits(0);
    cli.pipe(&["produce", "week", "--json", "--now"], old.as_bytes()).exits(0);
    assert_eq!(sorted(cli, "week", "%v\n"), ["v"]);
    Ok(())
}

#[test]
fn a_dump_keeps_its_partitions_or_is_refused() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    for (topic, partitions) in [("same", "3"), ("fewer", "2"), ("more", "8"), ("one", "1")] {
        cli.done(&["topic", "create", topic, "--partitions", partitions]);
    }
    let record = |at: u32| format!(r#"{{"key":"k{at}","value":"","partition":{}}}"#, 2 - at % 3);
    let dump = lines((0..9).map(record));
    let produce = |topic, flags: &[&str]| {
        cli.pipe(&[&["produce", topic, "--json", "--quiet"], flags].concat(), dump.as_bytes())
    };
    let kept = ["k0 2", "k1 1", "k2 0", "k3 2", "k4 1", "k5 0", "k6 2", "k7 1", "k8 0"];
    produce("same", &[]).exits(0).says_nothing();
    assert_eq!(sorted(cli, "same", "%k %p\n"), kept);
    produce("one", &[]).exits(0);
    for topic in ["fewer", "more"] {
        produce(topic, &[]).exits(1).says(&["--repartition"]);
    }
    produce("more", &["--keep-partitions"]).exits(0);
    assert_eq!(sorted(cli, "more", "%k %p\n"), kept);
    produce("fewer", &["--repartition"]).exits(0);
    assert_eq!(sorted(cli, "fewer", "%k\n").len(), 9);
    Ok(())
}

#[test]
fn a_check_passes_what_the_topic_accepts() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "small", "--set", "max_batch_bytes=2000"]);
    cli.done(&["topic", "create", "keyed", "--set", "cleanup_policy=compact"]);
    cli.done(&["topic", "create", "timely", "--set", "message_timestamp_after_max_ms=1h"]);
    let late = format!(r#"{{"value":"","timestamp":{}}}"#, Clock::start().wall_ms() + 86_400_000);
    // A batch adds 70 bytes to a value of this size.
    for (words, input, exit) in [
        (&["missing"][..], "v".to_owned(), 3),
        (&["small"], "x".repeat(1_930), 0),
        (&["small"], "x".repeat(1_931), 1),
        (&["small", "--compression", "zstd"], "x".repeat(10_000), 0),
        (&["small"], lines(0..2_000), 0),
        (&["keyed"], "v".to_owned(), 1),
        (&["keyed", "--key", "k"], "v".to_owned(), 0),
        (&["timely", "--json"], late, 1),
    ] {
        cli.pipe(&[&["produce", "--check"], words].concat(), input.as_bytes()).exits(exit);
        cli.pipe(&[&["produce"], words].concat(), input.as_bytes()).exits(exit);
    }
    Ok(())
}

#[test]
fn a_check_validates_schemas_as_the_topic_does() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "t", "--set", "value_schema=full"]);
    for (subject, schema) in [("t-value", r#""long""#), ("other-value", r#""int""#)] {
        cli.pipe(&["schema", "register", subject, "-", "--type", "avro"], schema.as_bytes())
            .exits(0);
    }
    for (flags, input, exit) in [
        (&["--schema", "latest"][..], &b"7"[..], 0),
        (&["--whole"], b"\0\0\0\0\x01\x0e", 0),
        (&["--tombstones"], b"\n", 0),
        (&[], b"7", 1),
        (&["--schema", "other-value"], b"7", 1),
        (&["--whole"], b"\0\0\0\0\x09\x0e", 1),
        (&["--whole"], b"\0\0\0\0\x01\xff", 1),
    ] {
        cli.pipe(&[&["produce", "t", "--check"], flags].concat(), input).exits(exit);
        cli.pipe(&[&["produce", "t"], flags].concat(), input).exits(exit);
    }
    Ok(())
}

#[test]
fn a_first_row_of_words_and_utf_32_are_not_guessed_at() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "t"]);
    let csv = |flags: &[&str], table: &str| {
        cli.pipe(&[&["produce", "t", "--csv"], flags].concat(), table.as_bytes())
    };
    csv(&[], "alice,london\nbob,paris\n").exits(1).says(&["--header-line 1"]);
    cli.pipe(&["produce", "t"], b"\xff\xfe\0\0a\0\0\0\n\0\0\0").exits(1).says(&["UTF-32"]);
    assert_eq!(sorted(cli, "t", "%v\n"), [""; 0]);
    csv(&["--header-line", "1"], "who,city\nbob,paris\n").exits(0);
    csv(&["--key-field", "who"], "who,city\nbob,paris\n").exits(0);
    csv(&[], "First Name,city\nbob,paris\n").exits(0);
    csv(&[], "who,age\nbob,7\n").exits(0);
    assert_eq!(sorted(cli, "t", "%v\n").len(), 4);
    Ok(())
}
