//! Tests for the flags of `produce`.

use clap::Parser;

use super::*;

#[derive(Debug, Parser)]
struct Cli {
    #[command(flatten)]
    args: ProduceArgs,
}

fn parsed(line: &[&str]) -> ProduceArgs {
    let cli = Cli::try_parse_from([&["produce", "t"], line].concat());
    cli.unwrap_or_else(|error| panic!("{line:?}: {error}")).args
}

#[test]
fn the_flags_choose_the_shape_of_the_input() {
    assert_eq!(parsed(&[]).input.options().shape, Shape::Lines);
    assert_eq!(parsed(&["-0"]).input.options().shape, Shape::Delimited(b"\0".to_vec()));
    assert_eq!(
        parsed(&["-D", r"\x1e;"]).input.options().shape,
        Shape::Delimited(b"\x1e;".to_vec())
    );
    assert_eq!(parsed(&["--json"]).input.options().shape, Shape::JsonRecords);
    let csv = parsed(&["--csv", "--separator", r"\t", "--key-field", "id"]).input.options();
    let (separator, key_field) = (Some(b'\t'), Some("id".to_owned()));
    assert_eq!(csv.shape, Shape::Csv(CsvOptions { separator, key_field, ..CsvOptions::default() }));
    let keyed = Shape::JsonValues("id".to_owned());
    assert_eq!(parsed(&["-j", "--key-field", "id"]).input.options().shape, keyed);
    assert_eq!(parsed(&["--whole"]).input.options().shape, Shape::Whole);
    assert_eq!(parsed(&["-K", r"\t"]).input.options().key_delimiter, Some(b"\t".to_vec()));
}

#[test]
fn flags_that_contradict_each_other_are_refused() {
    for line in [
        &["--json", "--whole"][..],
        &["-0", "-D", ","],
        &["--key", "k", "-K", ":"],
        &["-q", "-v"],
        &["-D", ""],
        &["-H", "novalue"],
        &["--acks", "2"],
        &["--compression", "rar"],
        &["--csv", "--json"],
        &["--separator", ";"],
        &["--keep-partitions"],
        &["--json", "--keep-partitions", "--repartition"],
        &["--value", "v", "file"],
    ] {
        let words = [&["produce", "t"], line].concat();
        assert!(Cli::try_parse_from(&words).is_err(), "{line:?} was accepted");
    }
}

#[test]
fn a_record_keeps_its_key_and_gets_both_kinds_of_headers() {
    let args = parsed(&["--key", "k", "-H", "a=1", "-H", "b=2=3", "-p", "4"]);
    let header = RecordHeader { key: "c".to_owned(), value: None };
    let record = RecordTemplate::new(&args, 5).record(InputRecord {
        value: Some(Bytes::from_static(b"v")),
        headers: vec![header],
        ..InputRecord::default()
    });
    assert_eq!(record.key.as_deref(), Some(&b"k"[..]));
    assert_eq!(record.partition, Some(4));
    let names: Vec<_> = record.headers.iter().map(|header| header.key.as_str()).collect();
    assert_eq!(names, ["a", "b", "c"]);
    assert_eq!(record.headers[1].value.as_deref(), Some(&b"2=3"[..]));
}
