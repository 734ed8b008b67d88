//! Tests that input is split the same way regardless of read sizes.

mod formats;

use super::*;

/// Returns few bytes per read, so that every delimiter is split everywhere.
struct Dribble<'a>(&'a [u8], usize);

impl Read for Dribble<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.1.min(self.0.len()).min(out.len());
        out[..count].copy_from_slice(&self.0[..count]);
        self.0 = &self.0[count..];
        Ok(count)
    }
}

fn options(shape: Shape) -> InputOptions {
    InputOptions {
        shape,
        key_delimiter: None,
        empty_is_tombstone: false,
        record_bytes_max: 1 << 20,
        literal: Literal::default(),
    }
}

fn lines() -> InputOptions {
    options(Shape::Lines)
}

fn read(input: &[u8], options: &InputOptions) -> Result<Vec<InputRecord>, InputError> {
    let mut expected: Option<Vec<InputRecord>> = None;
    for step in [1, 2, 3, 7, 1 << 20] {
        let mut records = Vec::new();
        read_records(Dribble(input, step), options, |chunk| {
            records.extend(chunk.records);
            true
        })?;
        if let Some(expected) = &expected {
            assert_eq!(&records, expected, "reading {step} bytes at a time differs");
        }
        expected = Some(records);
    }
    Ok(expected.expect("at least one pass"))
}

fn values(input: &[u8], options: &InputOptions) -> Vec<Vec<u8>> {
    let records = read(input, options).unwrap();
    records.into_iter().map(|record| record.value.expect("a value").to_vec()).collect()
}

#[test]
fn every_line_is_a_record_even_if_empty_or_without_a_line_end() {
    assert_eq!(values(b"a\n\nb\r\nlast", &lines()), [&b"a"[..], b"", b"b\r", b"last"]);
    assert_eq!(values(b"a\n", &lines()), [b"a"]);
    assert_eq!(values(b"\n", &lines()), [b""]);
    assert!(values(b"", &lines()).is_empty());
}

#[test]
fn bytes_that_are_not_text_stay_unchanged() {
    assert_eq!(values(b"\xff\x00\xfe\n\x80", &lines()), [&b"\xff\x00\xfe"[..], b"\x80"]);
}

#[test]
fn a_delimiter_of_several_bytes_is_found_across_reads() {
    let options = options(Shape::Delimited(b"--END--".to_vec()));
    assert_eq!(
        values(b"one--END--two--EN--END--three", &options),
        [&b"one"[..], b"two--EN", b"three"]
    );
}

#[test]
fn keys_end_at_the_first_delimiter_and_are_required() {
    let options = InputOptions { key_delimiter: Some(b":".to_vec()), ..lines() };
    let records = read(b"k:v:w\n:only value\nonly key:", &options).unwrap();
    let pairs: Vec<_> = records
        .iter()
        .map(|record| (record.key.as_deref().unwrap(), record.value.as_deref().unwrap()))
        .collect();
    assert_eq!(pairs, [(&b"k"[..], &b"v:w"[..]), (b"", b"only value"), (b"only key", b"")]);
    assert!(matches!(read(b"k:v\nbare\n", &options), Err(InputError::NoKey { record: 2 })));
}

#[test]
fn empty_values_are_tombstones_only_when_asked() {
    let options =
        InputOptions { key_delimiter: Some(b"=".to_vec()), empty_is_tombstone: true, ..lines() };
    let records = read(b"k=\nk=v\n", &options).unwrap();
    assert_eq!(records[0].value, None);
    assert_eq!(records[1].value.as_deref(), Some(&b"v"[..]));
}

#[test]
fn keyed_lines_and_tombstones_may_end_with_a_carriage_return() {
    let keyed =
        InputOptions { key_delimiter: Some(b":".to_vec()), empty_is_tombstone: true, ..lines() };
    assert_eq!(read(b"a:\r\nb:v\r\n", &keyed).unwrap(), read(b"a:\nb:v\n", &keyed).unwrap());
    assert!(read(b"a:\rb:v\r", &keyed).unwrap_err().to_string().contains(r"-D '\r'"));
    let unkeyed = InputOptions { empty_is_tombstone: true, ..lines() };
    assert_eq!(read(b"\r\n", &unkeyed).unwrap()[0].value, None);
    let chosen = InputOptions { shape: Shape::Delimited(b"\n".to_vec()), ..keyed };
    assert_eq!(values(b"a:\r\n", &chosen), [b"\r"]);
}

#[test]
fn a_whole_input_is_one_record_even_if_empty() {
    assert_eq!(values(b"a\nb\n", &options(Shape::Whole)), [b"a\nb\n"]);
    assert_eq!(values(b"", &options(Shape::Whole)), [b""]);
}

#[test]
fn json_lines_are_records_and_blank_lines_are_not() {
    let records =
        read(b"{\"value\":\"a\"}\n\n {\"value\":null}", &options(Shape::JsonRecords)).unwrap();
    assert_eq!(records.len(), 2);
    assert_eq!(records[1].value, None);
    let error = read(b"{\"value\":\"a\"}\nnope\n", &options(Shape::JsonRecords)).unwrap_err();
    assert!(error.to_string().starts_with("line 2: "), "{error}");
}

#[test]
fn json_may_be_an_array_or_indented() {
    let expected = read(b"{\"value\":\"a\"}\n{\"value\":\"b\"}\n", &options(Shape::JsonRecords));
    let expected = expected.unwrap();
    for text in [
        "[{\"value\":\"a\"},{\"value\":\"b\"}]",
        "[\n  {\n    \"value\": \"a\"\n  },\n  {\n    \"value\": \"b\"\n  }\n]\n",
        "{\n  \"value\": \"a\"\n}\n{\n  \"value\": \"b\"\n}\n",
        "\u{feff}{\"value\":\"a\"}\r\n{\"value\":\"b\"}\r\n",
    ] {
        let records = read(text.as_bytes(), &options(Shape::JsonRecords)).unwrap();
        assert_eq!(records, expected, "{text}");
    }
    let wrong = b"[\n {\"value\":\"a\"},\n {\"valeu\":\"b\"}]";
    let error = read(wrong, &options(Shape::JsonRecords)).unwrap_err().to_string();
    assert!(error.starts_with("line 3: ") && error.contains("valeu"), "{error}");
    let cut = read(b"[{\"value\":\"a\"}", &options(Shape::JsonRecords)).unwrap_err();
    assert!(cut.to_string().contains("is the file complete?"), "{cut}");
}

#[test]
fn a_table_names_its_lines() {
    let shape =
        Shape::Csv(CsvOptions { key_field: Some("id".to_owned()), ..CsvOptions::default() });
    let records = read(b"id,n\r\n1,a\r\n2,\"b\"", &options(shape.clone())).unwrap();
    assert_eq!(records[1].value.as_deref(), Some(&br#"{"id":"2","n":"b"}"#[..]));
    let error = read(b"id,n\n\n1,a\n2\n", &options(shape)).unwrap_err().to_string();
    assert!(error.starts_with("line 4: the row has 1 field"), "{error}");
}

#[test]
fn marks_of_editors_are_no_part_of_keys_and_are_named_otherwise() {
    let keyed = InputOptions { key_delimiter: Some(b":".to_vec()), ..lines() };
    let records = read(b"\xef\xbb\xbfk:v\n\n \r\n", &keyed).unwrap();
    assert_eq!((records.len(), records[0].key.as_deref()), (1, Some(&b"k"[..])));
    let remark = |input: &[u8], options: &InputOptions| {
        let mut remarks = Vec::new();
        read_records(input, options, |chunk| {
            remarks.extend(chunk.remarks);
            true
        })
        .unwrap();
        remarks
    };
    assert_eq!(remark(b"\xef\xbb\xbfa\n", &lines()), [Remark::ByteOrderMark]);
    assert_eq!(remark(b"a\r\nb\r\n", &lines()), [Remark::CarriageReturns]);
    assert_eq!(remark(b"\xef\xbb\xbfk:v\r\n", &keyed), []);
    let both = [Remark::ByteOrderMark, Remark::CarriageReturns];
    assert_eq!(remark(b"\xef\xbb\xbfa\r\n", &lines()), both);
    assert_eq!(remark(b"\xff\xfea\0\n\0", &lines()), [Remark::Utf16]);
    assert_eq!(values(b"\xff\xfea\0\n\0", &lines()), [b"a"]);
    let verbatim = options(Shape::Delimited(b"\n".to_vec()));
    assert_eq!(remark(b"\xff\xfea\0\n\0", &verbatim), []);
    assert_eq!(values(b"\xff\xfea\0\n\0", &verbatim), [&b"\xff\xfea\0"[..], b"\0"]);
}

#[test]
fn a_record_over_the_limit_is_refused_before_it_is_all_read() {
    let options = InputOptions { record_bytes_max: 4, ..lines() };
    assert_eq!(values(b"1234\n", &options), [b"1234"]);
    let error = read(b"1\n12345\n", &options).unwrap_err();
    assert!(matches!(error, InputError::TooLarge { record: 2, limit: 4 }), "{error}");
    // Endless input without a delimiter is not read for ever.
    let error = read_records(io::repeat(b'x'), &options, |_| true).unwrap_err();
    assert!(matches!(error, InputError::TooLarge { record: 1, .. }), "{error}");
}

#[test]
fn records_before_a_bad_one_are_emitted() {
    let options = InputOptions { key_delimiter: Some(b":".to_vec()), ..lines() };
    let mut records = 0;
    let outcome = read_records(&b"a:1\nb:2\nbad\nc:3\n"[..], &options, |chunk| {
        records += chunk.records.len();
        true
    });
    assert!(outcome.is_err());
    assert_eq!(records, 2);
}

#[test]
fn reading_stops_when_emit_returns_false() {
    let outcome = read_records(io::repeat(b'\n'), &lines(), |_| false);
    assert!(matches!(outcome, Err(InputError::Stopped)));
}
