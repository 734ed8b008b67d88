//! Everyday command-line use: files as editors save them, the latest records, topic copies and
//! profiles.

use std::{fs, os::unix::fs::PermissionsExt as _};

use tidemark_runtime::clock::Clock;
use tidemark_tests::signals;

use super::*;

#[test]
fn files_of_other_tools_become_the_right_records() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    let utf16: Vec<u8> = "\u{feff}k:é\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let array = br#"[ {"id": 1, "n": "a"},
  {"id": 2,
   "n": "b"} ]"#;
    let csv = b"\xef\xbb\xbfid,note\r\n1,\"two\r\nlines\"\r\n2,=1+1\r\n";
    let objects = br#"1={"id": 1, "n": "a"} 2={"id":2,"n":"b"} "#;
    let rows = br#"1={"id":"1","note":"two\r\nlines"} 2={"id":"2","note":"=1+1"} "#;
    let cases: &[Case<'_>] = &[
        ("mark", &["-K", ":"], b"\xef\xbb\xbfa:1\nb:2\n\n", "%k=%v ", b"a=1 b=2 "),
        ("utf16", &["-K", ":"], &utf16, "%k=%v", "k=é".as_bytes()),
        ("array", &["--key-field", "id"], array, "%k=%v ", objects),
        ("csv", &["--csv", "--key-field", "id"], csv, "%k=%v ", rows),
        ("kcat", &["--json"], br#"{"key":"k","ts":7,"payload":"v"}"#, "%k=%v@%T", b"k=v@7"),
        ("values", &["--value", "one", "--value", "-2"], b"", "%v ", b"one -2 "),
    ];
    for (topic, flags, input, format, expected) in cases {
        cli.done(&["topic", "create", topic, "--set", "retention_ms=unlimited"]);
        cli.pipe(&[&["produce", topic], *flags].concat(), input).exits(0);
        let back = cli.done(&["consume", topic, "-e", "-f", format]);
        assert_eq!(back.bytes(), *expected, "{topic}: {}", String::from_utf8_lossy(back.bytes()));
    }
    let marked = cli.pipe(&["produce", "mark"], b"a\r\nb\r\n");
    marked.exits(0).says(&["the \\r is part of each value"]);
    let latin = cli.pipe(&["produce", "mark", "--json"], b"{\"value\":\"caf\xe9\"}\n");
    latin.exits(1).says(&["line 1", "not valid UTF-8"]);
    Ok(())
}

#[test]
fn an_interrupted_produce_explains_how_to_resume() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "t"]);
    let wrong = b"{\"value\":1}\n{\"value\":2}\n{\"key\":\"a\"}\n{\"value\":4}\n";
    cli.pipe(&["produce", "t", "--json", "--check"], wrong).exits(1).says(&["line 3"]);
    assert_eq!(cli.done(&["consume", "t", "-e"]).text(), "", "a check sends nothing");
    let stopped = cli.pipe(&["produce", "t", "--json"], wrong);
    stopped.exits(7).says(&["line 3", "no `value`", "--skip 2"]);
    let corrected = b"{\"value\":1}\n{\"value\":2}\n{\"value\":3}\n{\"value\":4}\n";
    cli.pipe(&["produce", "t", "--json", "--skip", "2"], corrected).exits(0);
    assert_eq!(cli.done(&["consume", "t", "-e"]).text(), "1\n2\n3\n4\n");
    Ok(())
}

#[test]
fn the_last_records_of_all_partitions_come_in_order_of_time() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "t1", "t2", "-p", "2", "--set", "retention_ms=unlimited"]);
    for (topic, partition, times) in [("t1", "0", 1..4), ("t1", "1", 5..8), ("t2", "0", 3..7)] {
        let records = times.map(|at| format!(r#"{{"value":"{topic}","timestamp_ms":{at}}}"#));
        let flags = ["produce", topic, "-j", "-p", partition, "-q"];
        cli.pipe(&flags, lines(records).as_bytes()).exits(0);
    }
    let last = |flags: &[&str]| {
        let ran = cli.done(&[&["consume", "-f", "%T%t "], flags].concat());
        ran.text().trim_end().to_owned()
    };
    assert_eq!(last(&["t1", "--last", "4"]), "3t1 5t1 6t1 7t1");
    assert_eq!(last(&["t*", "--last", "3", "--grep", "T2", "-i"]), "4t2 5t2 6t2");
    assert_eq!(last(&["t1", "--last", "100"]).split(' ').count(), 6);
    // The newest match is behind many other records, and an older one is the last of its partition.
    let records = (10..40).map(|at| {
        format!(r#"{{"value":"{}","timestamp_ms":{at}}}"#, if at == 10 { "t2" } else { "other" })
    });
    cli.pipe(&["produce", "t2", "-j", "-p", "1", "-q"], lines(records).as_bytes()).exits(0);
    assert_eq!(last(&["t2", "--last", "1", "--grep", "t2"]), "10t2");
    cli.run(&["consume", "x*"]).exits(3).says(&["no topic matches `x*`"]);
    Ok(())
}

#[test]
fn lists_show_record_counts_and_group_seek_covers_all_topics() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "empty"]);
    cli.done(&["topic", "create", "last", "--set", "cleanup_policy=compact"]);
    cli.done(&["produce", "last", "--key", "k", "--value", "v"]);
    numbers(cli, "t1", 3);
    numbers(cli, "t2", 4);
    let listed = cli.done(&["topic", "list", "--no-headers"]);
    let counts: Vec<_> = listed.text().lines().filter_map(|line| line.split("ok").nth(1)).collect();
    assert_eq!(counts.iter().map(|it| it.trim()).collect::<Vec<_>>(), ["0", "up to 1", "3", "4"]);
    for topic in ["t1", "t2"] {
        cli.done(&["consume", topic, "--group", "g", "-e"]);
    }
    let seek =
        cli.done(&["group", "seek", "g", "*", "--to", "start", "--yes", "-o", "json"]).json();
    let moved = seek["changes"].as_array().context("changes")?;
    let moved: Vec<_> =
        moved.iter().map(|it| (&it["topic"], &it["before"], &it["after"])).collect();
    assert_eq!(moved, [(&"t1".into(), &3.into(), &0.into()), (&"t2".into(), &4.into(), &0.into())]);
    cli.run(&["group", "seek", "g", "x*", "--to", "start"]).exits(3).says(&["no topic matches"]);
    Ok(())
}

/// Creates a topic with every feature that a copy has to preserve.
fn rich_topic(cli: &Cli) {
    // Some of the settings use Kafka's names.
    let settings = [
        "retention.ms=3d",
        "segment_bytes=1MiB",
        "max.message.bytes=512KiB",
        "cleanup_policy=compact,delete",
    ];
    let settings = settings.map(|setting| ["--set", setting]).concat();
    cli.done(&[&["topic", "create", "rich", "-p", "3"], &settings[..]].concat());
    let now = Clock::start().wall_ms() - 5_000;
    let record = |at: i64| {
        let (partition, time) = (at % 3, now + at / 100);
        format!(
            r#"{{"key":"k{at}","value":"{at}","headers":{{"h":"{at}"}},"partition":{partition},"timestamp_ms":{time}}}"#
        )
    };
    let input = lines((0..30_000).map(record));
    let flags = ["produce", "rich", "--json", "--keep-partitions", "-q", "-z", "lz4"];
    cli.pipe(&flags, input.as_bytes()).exits(0);
}

fn contents(cli: &Cli, topic: &str) -> Vec<String> {
    let all = cli.done(&["consume", topic, "-e", "-f", "%p/%o %T %k=%v %h\n"]);
    let mut lines: Vec<_> = all.text().lines().map(str::to_owned).collect();
    lines.sort_unstable();
    lines
}

#[test]
fn copies_and_exports_preserve_everything_and_resume() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    rich_topic(cli);
    let expected = contents(cli, "rich");
    assert_eq!(expected.len(), 30_000);
    let settings = |topic: &str| {
        let mut described = cli.done(&["topic", "describe", topic, "-o", "json"]).json();
        described["topics"][0]["settings"].take()
    };
    let copied = cli.done(&["topic", "copy", "rich", "copy"]);
    assert!(copied.text().starts_with("copied 30,000 records"), "{}", copied.text());
    assert_eq!(contents(cli, "copy"), expected);
    assert_eq!(settings("copy"), settings("rich"));
    cli.run(&["topic", "copy", "rich", "copy"]).exits(4).says(&["`copy` already exists"]);

    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (whole, part) = (path("whole"), path("part"));
    cli.done(&["topic", "export", "rich", &whole]);
    cli.run(&["topic", "export", "rich", &whole]).exits(4).says(&["a complete export"]);
    let bytes = fs::read(&whole)?;
    // A run that is killed halfway leaves such a file.
    fs::write(&part, &bytes[..bytes.len() / 2])?;
    let imported = cli.run(&["topic", "import", &part, "import"]);
    imported.exits(7).says(&["before the export was complete", "are in import"]);
    cli.done(&["topic", "export", "rich", &part]);
    assert!(fs::read(&part)? == bytes, "it goes on with the same batches");
    let resumed = cli.done(&["topic", "import", &part, "import"]);
    assert!(resumed.text().contains("further record"), "{}", resumed.text());
    assert_eq!(contents(cli, "import"), expected);
    assert_eq!(settings("import"), settings("rich"));
    assert_eq!(cli.done(&["group", "list", "-o", "name"]).text(), "", "no trace is left");
    Ok(())
}

#[test]
fn a_resumed_import_keeps_the_old_records_of_its_first_run() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    cli.done(&["topic", "create", "t", "--set", "retention_ms=unlimited"]);
    // The new record keeps retention from deleting their segment.
    let records = br#"[{"value":"new"}, {"value":"old","timestamp_ms":1700000000000}]"#;
    cli.pipe(&["produce", "t", "--json"], records).exits(0);
    cli.done(&["topic", "alter", "t", "--unset", "retention_ms", "--yes"]);
    let export = cli.done(&["topic", "export", "t", "-"]);
    let whole = export.bytes();
    let import = ["topic", "import", "-", "import"];
    cli.pipe(&import, &whole[..whole.len() - 1]).exits(7).says(&["2 records before that"]);
    cli.pipe(&import, whole).exits(0).says(&["import has unlimited retention"]);
    Ok(())
}

#[test]
fn a_member_that_is_terminated_leaves_its_group_at_once() -> Result<()> {
    let Bench { cli, .. } = &bench()?;
    numbers(cli, "t", 10);
    for signal in ["TERM", "HUP"] {
        let mut child = cli.command(&["consume", "t", "--group", signal, "-Z"]).spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.take().context("piped")?).read_line(&mut line)?;
        // The child process is `timeout`, which forwards the signal.
        signals::send(signal, child.id())?;
        child.wait()?;
        let described = cli.done(&["group", "describe", signal, "-o", "json"]).json();
        assert_eq!(described["members"], Value::Array(Vec::new()));
        assert_eq!(described["removals"][0]["reason"], "left", "{described}");
    }
    Ok(())
}

#[test]
fn an_unreachable_advertised_address_is_bypassed() -> Result<()> {
    let port = Port::reserve()?;
    let free = port.address.to_string();
    let Bench { cli, .. } = &bench_with(|config| config.flag("advertised-address", &free))?;
    cli.done(&["topic", "create", "t"]);
    cli.pipe(&["produce", "t"], b"relayed\n").exits(0);
    assert_eq!(cli.done(&["consume", "t", "--exit-at-end"]).text(), "relayed\n");
    Ok(())
}

#[test]
fn profiles_name_clusters_and_plugins_get_them() -> Result<()> {
    let Bench { cli, broker, .. } = &bench()?;
    let dir = tempfile::tempdir()?;
    let run = |arguments: &[&str]| -> Result<(Option<i32>, String)> {
        let mut command = cli.command(arguments);
        command.env_remove("TIDEMARK_BROKERS").env("XDG_CONFIG_HOME", dir.path());
        let path = std::env::var("PATH")?;
        command.env("PATH", format!("{}:{path}", dir.path().display()));
        let output = command.output()?;
        Ok((output.status.code(), String::from_utf8(output.stdout)?))
    };
    let address = broker.address();
    cli.done(&["topic", "create", "here"]);
    assert_eq!(run(&["profile", "set", "test", "--at", &address, "--mark", "red"])?.0, Some(0));
    assert_eq!(
        run(&["--profile", "test", "topic", "list", "-o", "name"])?,
        (Some(0), "here\n".to_owned())
    );
    assert_eq!(run(&["--profile", "prod", "topic", "list"])?.0, Some(3));
    assert_eq!(run(&["profile", "use", "test"])?.0, Some(0));
    let plugin = dir.path().join("tidemark-where");
    fs::write(&plugin, "#!/bin/sh\necho \"$TIDEMARK_BROKERS $*\"\n")?;
    fs::set_permissions(&plugin, fs::Permissions::from_mode(0o755))?;
    assert_eq!(run(&["where", "-x", "topic"])?, (Some(0), format!("{address} -x topic\n")));
    Ok(())
}
