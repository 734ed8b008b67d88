//! Real text passes through the command line unchanged, and survives a `kill -9` of the broker.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use tidemark_tests::{
    cli::Cli,
    process::BrokerConfig,
    repository::{read, tracked},
};

const LINES: usize = 100_000;

#[test]
fn piped_text_is_read_back_and_survives_a_kill() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let cli = Cli::new(&broker);
    let text = real_text();
    let fields: Vec<&[u8]> = text.split_inclusive(|byte| *byte == b'\n').filter(is_field).collect();

    cli.done(&["topic", "create", "packages"]);
    cli.pipe(&["produce", "packages"], &text).exits(0);
    ensure!(cli.done(&["consume", "packages", "-e"]).bytes() == text, "one partition, other bytes");

    cli.done(&["topic", "create", "fields", "--partitions", "4"]);
    cli.pipe(&["produce", "fields", "-K", ": "], &fields.concat()).exits(0);
    let back = cli.done(&["consume", "fields", "-e", "-f", "%p %k: %v\\n"]);
    check_order_by_key(&fields, back.bytes())?;

    for (topic, records) in [("packages", count_lines(&text)), ("fields", fields.len())] {
        // As many records went out as came in, so none was sent twice, even where partitions end at
        // different times.
        for way in ["in", "out"] {
            let labels = format!("{{topic=\"{topic}\",protocol=\"native\"}}");
            let counted = broker.metric(&format!("tidemark_records_{way}_total{labels}"))?;
            let counted = counted.map(|count| count.to_string());
            assert_eq!(counted, Some(records.to_string()), "{topic}, {way}");
        }
    }

    let broker = broker.kill()?.start()?;
    let again = Cli::new(&broker).done(&["consume", "packages", "-e"]);
    ensure!(again.bytes() == text, "not the same after a kill");
    let again = cli.done(&["consume", "fields", "-e", "-f", "%p %k: %v\\n"]);
    check_order_by_key(&fields, again.bytes())?;
    // New records continue at the next offset.
    cli.pipe(&["produce", "packages"], b"one more\n").exits(0);
    let last = cli.done(&["consume", "packages", "--offset", "-1", "-e", "-f", "%o %v"]);
    assert_eq!(last.text(), format!("{} one more", count_lines(&text)));
    Ok(())
}

/// Fails unless `back`, lines of `PARTITION KEY: VALUE`, has the lines of `sent`, each key in one partition and in order.
fn check_order_by_key(sent: &[&[u8]], back: &[u8]) -> Result<()> {
    let mut sent_by_key: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for line in sent {
        sent_by_key.entry(key(line)).or_default().push(line);
    }
    let mut partitions: BTreeMap<&[u8], &[u8]> = BTreeMap::new();
    let mut back_by_key: BTreeMap<&[u8], Vec<&[u8]>> = BTreeMap::new();
    for line in back.split_inclusive(|byte| *byte == b'\n') {
        let at = line.iter().position(|byte| *byte == b' ').context("a partition")?;
        let (partition, line) = (&line[..at], &line[at + 1..]);
        back_by_key.entry(key(line)).or_default().push(line);
        let first = *partitions.entry(key(line)).or_insert(partition);
        ensure!(first == partition, "{} is in two partitions", String::from_utf8_lossy(key(line)));
    }
    for (key, lines) in &sent_by_key {
        let same = back_by_key.get(key) == Some(lines);
        ensure!(same, "records of {} are not as sent", String::from_utf8_lossy(key));
    }
    ensure!(sent_by_key.len() == back_by_key.len(), "keys that were never sent");
    let used = partitions.values().collect::<BTreeSet<_>>().len();
    ensure!(used > 1, "all keys in one partition prove nothing");
    Ok(())
}

/// Whether the line matches `^[A-Za-z0-9-]+: `.
fn is_field(line: &&[u8]) -> bool {
    let name =
        line.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'-').count();
    name > 0 && line[name..].starts_with(b": ")
}

fn key(line: &[u8]) -> &[u8] {
    line.split(|byte| *byte == b':').next().expect("split yields at least one")
}

fn count_lines(text: &[u8]) -> usize {
    text.split_inclusive(|byte| *byte == b'\n').count()
}

/// The first lines of this repository's source, each after the name of its file: `Field: value`.
fn real_text() -> Vec<u8> {
    let lines = tracked(".rs").into_iter().flat_map(|path| {
        let name = path.trim_end_matches(".rs").replace(['_', '/'], "-");
        read(&path).lines().map(|line| format!("{name}: {line}\n")).collect::<Vec<_>>()
    });
    let text = lines.take(LINES).collect::<String>().into_bytes();
    assert_eq!(count_lines(&text), LINES);
    text
}
