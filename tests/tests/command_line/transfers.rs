//! `topic copy`, `topic export` and `topic import`: exit code 0 means that the result is complete, and
//! means the same.

use std::fs;

use tidemark_client::{Client, ClientConfig, ProducerRecord, TransactionalConfig};
use tidemark_controller::settings::{BUCKET, FORMER, SCHEMAS, SETTINGS, WITHOUT_EFFECT};
use tidemark_tests::{repository::root, signals, wait::eventually};

use super::*;

const ORDER: &str = r#"{"order":7,"cents":1250}"#;

/// Registers an Avro record with these fields, whose types are `long` unless they say otherwise.
fn register(cli: &Cli, subject: &str, name: &str, fields: &[&str], flags: &[&str]) {
    let field = |text: &&str| {
        let (name, kind) = text.split_once(':').unwrap_or((text, "long"));
        serde_json::json!({"name": name, "type": kind})
    };
    let fields: Vec<_> = fields.iter().map(field).collect();
    let schema = serde_json::json!({"type": "record", "name": name, "fields": fields});
    let command = [&["schema", "register", subject, "-", "--type", "avro"], flags].concat();
    cli.pipe(&command, schema.to_string().as_bytes()).exits(0);
}

fn decoded(cli: &Cli, topic: &str) -> String {
    cli.done(&["consume", topic, "-e", "--decode"]).text().trim_end().to_owned()
}

/// The topics, groups and schemas of a cluster.
fn state(cli: &Cli) -> [String; 3] {
    [&["topic", "list", "-o", "name"][..], &["group", "list", "-o", "name"], &["schema", "export"]]
        .map(|command| cli.done(command).text().to_owned())
}

fn export(cli: &Cli, topic: &str) -> Vec<u8> {
    cli.done(&["topic", "export", topic, "-"]).bytes().to_vec()
}

/// Creates `orders` with schema id 1, and `letters`, which has the same record but no subject.
fn create_orders(cli: &Cli) {
    register(cli, "orders-value", "Order", &["order", "cents"], &[]);
    cli.done(&["topic", "create", "orders", "letters"]);
    cli.pipe(&["produce", "orders", "--schema", "latest"], ORDER.as_bytes()).exits(0);
    let record = cli.done(&["consume", "orders", "-e", "-f", "%v"]);
    cli.pipe(&["produce", "letters", "--whole"], record.bytes()).exits(0);
}

#[test]
fn schemas_arrive_with_their_ids_and_references() -> Result<()> {
    let [east, west, north] = &[bench()?, bench()?, bench()?];
    create_orders(&east.cli);
    register(&east.cli, "unused-value", "Unused", &["a"], &[]);
    register(&east.cli, "Money", "Money", &["cents"], &[]);
    register(&east.cli, "bills-value", "Bill", &["sum:Money"], &["--reference", "Money"]);
    let bill = r#"{"sum":{"cents":5}}"#;
    east.cli.done(&["topic", "create", "bills", "--set", "value_schema=full"]);
    east.cli.pipe(&["produce", "bills", "--schema", "latest"], bill.as_bytes()).exits(0);

    for (topic, value) in [("bills", bill), ("letters", ORDER)] {
        east.cli.done(&[
            "topic",
            "copy",
            topic,
            &format!("new-{topic}"),
            "--to-brokers",
            &west.broker.address(),
        ]);
        north
            .cli
            .pipe(&["topic", "import", "-", &format!("new-{topic}")], &export(&east.cli, topic))
            .exits(0);
        for target in [west, north] {
            assert_eq!(decoded(&target.cli, &format!("new-{topic}")), value);
        }
    }
    for Bench { cli, .. } in [west, north] {
        let subjects = cli.done(&["schema", "list", "-o", "name"]);
        assert_eq!(subjects.text(), "Money\nnew-bills-value\norders-value\n");
        cli.pipe(&["produce", "new-bills", "--schema", "latest"], bill.as_bytes()).exits(0);
        cli.pipe(&["produce", "new-bills"], b"no schema\n").exits_among(&[1, 7]);
    }
    east.cli.done(&["topic", "copy", "bills", "beside"]);
    east.cli.pipe(&["produce", "beside", "--schema", "latest"], bill.as_bytes()).exits(0);
    Ok(())
}

#[test]
fn a_schema_conflict_fails_before_any_change() -> Result<()> {
    let [east, west] = &[bench()?, bench()?];
    create_orders(&east.cli);
    register(&west.cli, "refunds-value", "Order", &["refund_cents", "customer"], &[]);
    let before = state(&west.cli);
    let to_west = ["--to-brokers", &west.broker.address()];
    let taken = ["schema id 1 of", "means another schema"];
    for topic in ["orders", "letters"] {
        east.cli
            .run(&[&["topic", "copy", topic, topic], &to_west[..]].concat())
            .exits(4)
            .says(&taken);
        west.cli.pipe(&["topic", "import", "-"], &export(&east.cli, topic)).exits(4).says(&taken);
    }
    // Like the files of earlier releases, this one has no schemas to compare.
    let bare = east.cli.done(&["topic", "export", "orders", "-", "--without-schemas"]);
    west.cli.pipe(&["topic", "import", "-"], bare.bytes()).exits(4).says(&["names schema id 1"]);
    assert_eq!(state(&west.cli), before);
    west.cli.pipe(&["topic", "import", "-", "--without-schemas"], bare.bytes()).exits(0);
    east.cli.pipe(&["topic", "import", "-", "again"], bare.bytes()).exits(0);
    assert_eq!(decoded(&east.cli, "again"), ORDER);

    register(&east.cli, "other-value", "Other", &["a"], &[]);
    let before = state(&east.cli);
    east.cli
        .run(&["topic", "copy", "orders", "other"])
        .exits(4)
        .says(&["version 1 of \"other-value\""]);
    east.cli.run(&["topic", "copy", "orders", "letters"]).exits(4).says(&["already exists"]);
    assert_eq!(state(&east.cli), before);

    east.cli.done(&["topic", "delete", "orders", "--yes"]);
    for flags in [&["--yes"][..], &["--yes", "--permanent"]] {
        east.cli.done(&[&["schema", "delete", "orders-value"], flags].concat());
    }
    let copy = [&["topic", "copy", "letters", "letters"], &to_west[..]].concat();
    east.cli.run(&copy).exits(4).says(&["schema id 1, which could not be read"]);
    Ok(())
}

/// Enforces ACLs that cover the cluster, all groups, and only the topics `letters` and `again`.
fn restrict_to_letters(cli: &Cli) {
    for acl in ["all topic letters", "all topic again", "all group *", "all cluster"] {
        cli.done(&["user", "grant", "ANONYMOUS", "--allow", acl]);
    }
    cli.done(&["cluster", "enforce-access", "--anyway", "--yes"]);
}

#[test]
fn the_id_of_a_hidden_schema_never_comes_to_mean_another_one() -> Result<()> {
    let [east, imported, copied, taken] = &[bench()?, bench()?, bench()?, bench()?];
    create_orders(&east.cli);
    restrict_to_letters(&east.cli);
    let exported = east.cli.done(&["topic", "export", "letters", "-"]);
    let file = exported.bytes();
    imported.cli.pipe(&["topic", "import", "-"], file).exits(0);
    east.cli.done(&[
        "topic",
        "copy",
        "letters",
        "letters",
        "--to-brokers",
        &copied.broker.address(),
    ]);
    for Bench { cli, .. } in [imported, copied] {
        register(cli, "refunds-value", "Refund", &["refund_cents", "customer"], &[]);
        let read = cli.run(&["consume", "letters", "-e", "--decode"]).describe();
        assert!(!read.contains("refund_cents"), "{read}");
    }
    exported.says(&["schema id 1", "`describe`"]);
    imported.cli.pipe(&["topic", "import", "-", "again"], file).exits(0);
    east.cli.pipe(&["topic", "import", "-", "again"], file).exits(0);

    // The destination hides its own schema with that id.
    register(&taken.cli, "refunds-value", "Refund", &["refund_cents", "customer"], &[]);
    restrict_to_letters(&taken.cli);
    let bare = east.cli.done(&["topic", "export", "letters", "-", "--without-schemas"]);
    for file in [file, bare.bytes()] {
        let refused = taken.cli.pipe(&["topic", "import", "-"], file);
        refused.exits(4).says(&["schema id 1", "--without-schemas"]);
    }
    Ok(())
}

#[test]
fn every_setting_is_carried_but_those_of_replication_and_placement() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    let own_settings = |topic: &str| {
        let mut described = cli.done(&["topic", "describe", topic, "-o", "json"]).json();
        let all: Vec<Value> = serde_json::from_value(described["topics"][0]["settings"].take())?;
        let own = all.iter().filter(|it| it["source"] == "topic");
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        anyhow::Ok(
            own.map(|it| (text(&it["name"]), text(&it["value"]))).collect::<BTreeMap<_, _>>(),
        )
    };
    let table = [SETTINGS, BUCKET, SCHEMAS, WITHOUT_EFFECT, FORMER].concat();
    let flags = table.iter().map(|setting| match setting.name {
        "copy_to_bucket" => "--set=copy_to_bucket=false".to_owned(),
        name => format!("--set={name}={}", setting.default),
    });
    let flags: Vec<_> = flags.collect();
    let create = ["topic", "create", "t"].into_iter().chain(flags.iter().map(String::as_str));
    cli.done(&create.collect::<Vec<_>>());
    let mut expected = own_settings("t")?;
    assert_eq!(expected.len(), table.len());
    for name in [
        "min_insync_replicas",
        "unclean_leader_election",
        "leader_racks",
        "leader.replication.throttled.replicas",
        "follower.replication.throttled.replicas",
    ] {
        expected.remove(name).context(name)?;
    }
    cli.done(&["topic", "copy", "t", "copied"]);
    cli.pipe(&["topic", "import", "-", "imported"], &export(cli, "t")).exits(0);
    assert_eq!(own_settings("copied")?, expected);
    assert_eq!(own_settings("imported")?, expected);
    Ok(())
}

#[test]
fn an_export_with_a_hole_and_its_import_exit_with_7() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    let dir = tempfile::tempdir()?;
    let file = &dir.path().join("t.tidemark").display().to_string();
    cli.done(&["topic", "create", "t"]);
    for batch in [0..3, 3..6, 6..9] {
        cli.pipe(&["produce", "t"], lines(batch).as_bytes()).exits(0);
    }
    // A run that is killed before its first batch leaves the first line and its checksum.
    let whole = export(cli, "t");
    let title_bytes = whole.iter().position(|byte| *byte == b'\n').context("a line")? + 5;
    fs::write(file, &whole[..title_bytes])?;
    cli.done(&["topic", "trim", "t", "--before", "4", "--yes"]);
    let hole = ["partition 0: offsets 0 to 3 were deleted"];
    cli.run(&["topic", "export", "t", file]).exits(7).says(&hole);

    // The run that completes the file is not the one that met the hole.
    let complete = fs::read(file)?;
    fs::write(file, &complete[..complete.len() - 30])?;
    let report = cli.run(&["topic", "export", "t", file, "-o", "json"]).exits(7).says(&hole).json();
    assert_eq!(report["omitted"].as_array().map(Vec::len), Some(1), "{report}");
    cli.run(&["topic", "import", file, "imported"]).exits(7).says(&hole);
    assert_eq!(cli.done(&["consume", "imported", "-e"]).text(), lines(4..9));
    Ok(())
}

/// Runs a command until an open transaction holds it up, and interrupts it.
fn interrupt_when_waiting(cli: &Cli, command: &[&str]) -> Result<()> {
    let mut child = cli.command(command).stderr(Stdio::piped()).spawn()?;
    let mut said = BufReader::new(child.stderr.take().context("stderr")?).lines();
    said.find(|line| line.as_ref().is_ok_and(|it| it.contains("waiting")))
        .context("it waits")??;
    signals::send("INT", child.id())?;
    assert_eq!(child.wait()?.code(), Some(130));
    Ok(())
}

#[test]
fn a_copy_skips_aborted_records_and_remembers_a_hole() -> Result<()> {
    let Bench { cli, broker, .. } = &bench()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(Client::connect(ClientConfig::new(broker.address())))?;
    let mut producer =
        runtime.block_on(client.transactional_producer(TransactionalConfig::new("one")))?;
    let begin = |producer: &mut TransactionalProducer| {
        producer.begin()?;
        let record = ProducerRecord::to("t").value("in a transaction");
        runtime.block_on(async { anyhow::Ok(producer.send(record).await?.await.map(drop)?) })
    };
    let copy = ["topic", "copy", "t", "copied"];
    cli.done(&["topic", "create", "t"]);
    begin(&mut producer)?;
    cli.pipe(&["produce", "t"], lines(1..6).as_bytes()).exits(0);
    interrupt_when_waiting(cli, &copy)?;

    runtime.block_on(producer.commit())?;
    eventually("the commit", || Ok(cli.run(&["consume", "t", "-e"]).text().ends_with("5\n")))?;
    cli.done(&["topic", "trim", "t", "--before", "4", "--yes"]);
    begin(&mut producer)?;
    cli.pipe(&["produce", "t"], b"6\n").exits(0);
    interrupt_when_waiting(cli, &copy)?;

    runtime.block_on(producer.abort())?;
    cli.run(&copy).exits(7).says(&["partition 0 lacks up to 4 records"]);
    cli.pipe(&["topic", "import", "-", "imported"], &export(cli, "t")).exits(0);
    for topic in ["copied", "imported"] {
        assert_eq!(cli.done(&["consume", topic, "-e"]).text(), lines(4..7));
    }
    Ok(())
}

#[test]
fn an_export_file_of_version_2_is_imported_with_all_that_it_holds() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    let file = root().join("tests/data/export-6.tidemark").display().to_string();
    cli.run(&["topic", "import", &file]).exits(7).says(&["offsets 0 to 0 were deleted"]);
    assert_eq!(decoded(cli, "orders"), ORDER);
    assert!(
        cli.done(&["topic", "describe", "orders", "-o", "json"]).text().contains("copy_to_bucket")
    );
    Ok(())
}

#[test]
fn a_copy_fits_the_size_limits_of_its_source() -> Result<()> {
    let Bench { cli, .. } = &bench_with(|config| config.flag("retention-interval", "1h"))?;
    let retention_bytes = |topic| {
        let described = cli.done(&["topic", "describe", topic, "-o", "json"]).json();
        let settings = described["topics"][0]["settings"].as_array().cloned().unwrap_or_default();
        settings
            .into_iter()
            .find(|it| it["name"] == "retention_bytes")
            .map(|it| it["value"].clone())
    };
    let limits = ["--set", "max_batch_bytes=8KiB", "--set", "retention_bytes=100000"];
    cli.done(&[&["topic", "create", "t"][..], &limits].concat());
    let plain = lines(0..3_000);
    let compressed = lines(vec!["x".repeat(50_000); 10]);
    cli.pipe(&["produce", "t"], plain.as_bytes()).exits(0);
    cli.pipe(&["produce", "t", "--compression", "zstd"], compressed.as_bytes()).exits(0);
    cli.done(&["topic", "copy", "t", "copied"]);
    assert_eq!(cli.done(&["consume", "copied", "-e"]).text(), plain + &compressed);
    assert_eq!(retention_bytes("copied"), Some("100000".into()));

    cli.done(&["topic", "alter", "t", "--set", "retention_bytes=1000", "--yes"]);
    cli.done(&["topic", "copy", "t", "larger"]).says(&["unlimited retention"]);
    assert_eq!(retention_bytes("larger"), Some("unlimited".into()));
    Ok(())
}

#[test]
fn a_chosen_retention_does_not_empty_a_copy() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "t", "--set", "retention_ms=unlimited"]);
    let old = br#"{"value":"old","timestamp_ms":1700000000000}"#;
    cli.pipe(&["produce", "t", "--json"], old).exits(0);
    for (copy, setting, limit) in [
        ("aged", "retention_ms=1d", "1d"),
        ("dotted", "retention.ms=86400000", "1d"),
        ("small", "retention_bytes=1", "1 B"),
    ] {
        let note =
            format!("retention of {limit} would delete some records, so {copy} has unlimited");
        cli.done(&["topic", "copy", "t", copy, "--set", setting]).says(&[&note]);
    }
    cli.run(&["topic", "copy", "t", "aged"]).exits(4).says(&["a finished copy cannot be updated"]);
    cli.run(&["topic", "copy", "t", "mistyped", "--set", "retention_ms=1x"]).exits(2);
    assert!(!cli.done(&["topic", "list"]).text().contains("mistyped"));
    Ok(())
}
