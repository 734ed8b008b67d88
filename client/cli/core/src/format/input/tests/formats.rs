//! Tests that files written by other programs are either parsed correctly or rejected before a
//! wrong record is sent.

use tidemark_protocol::batch::RecordHeader;

use super::*;

fn csv() -> InputOptions {
    options(Shape::Csv(CsvOptions::default()))
}

/// The values, separated by spaces and with `'` for the quotation marks of JSON.
fn objects(input: &str, options: &InputOptions) -> String {
    let records =
        read(input.as_bytes(), options).unwrap_or_else(|error| panic!("{input:?}: {error}"));
    let text = |record: InputRecord| String::from_utf8(record.value.unwrap().into()).unwrap();
    records.into_iter().map(text).collect::<Vec<_>>().join(" ").replace('"', "'")
}

/// The error for an input of which no record is sent.
fn refusal(input: &[u8], options: &InputOptions) -> String {
    let outcome = read_records(input, options, |chunk| {
        assert_eq!(chunk.records, [], "{}", input.escape_ascii());
        true
    });
    outcome.expect_err(&input.escape_ascii().to_string()).to_string()
}

fn remarks_on(input: &[u8], options: &InputOptions) -> Vec<Remark> {
    let mut remarks = Vec::new();
    let outcome = read_records(input, options, |chunk| {
        remarks.extend(chunk.remarks);
        true
    });
    outcome.unwrap();
    remarks.retain(|remark| !matches!(remark, Remark::Header { .. }));
    remarks
}

#[test]
fn rows_are_objects_with_text_as_it_stands() {
    let text = "id,note\r\n1,\"two\nlines, \"\"quoted\"\"\"\r\n\r\n\"\n3\",\n2,=1+1";
    let expected = r"{'id':'1','note':'two\nlines, \'quoted\''} {'id':'\n3','note':''} {'id':'2','note':'=1+1'}";
    assert_eq!(objects(text, &csv()), expected);
}

#[test]
fn the_header_and_the_separator_are_found() {
    let keyed =
        options(Shape::Csv(CsvOptions { key_field: Some("ID".into()), ..Default::default() }));
    for table in [
        "id,b\n1,x\n",
        "id;b\r\n1;x\r\n",
        "id\tb\n1\tx\n",
        "id|b\r1|x\r",
        "sep=;\r\nid;b\r\n1;x\r\n;\r\n",
        "\"id\";\"b\"\n1;x",
        "id,b,\n1,x,\n,,\n",
        "id,b,,,\n1,x,,,\n\x1a",
        "\n \nid;b\n1;x\n",
        "# one\n# two\nid,b\n1,x\n",
        "# one, with a comma\n#\n\n# a \"quote\nid;b\n1;x\n",
        "id, b\n1, x\n",
        "#one\n#two\nid\tb\n1\tx\n",
        "id,b\n1,x\n\u{feff}id,b\n",
    ] {
        assert_eq!(objects(table, &keyed), "{'id':'1','b':'x'}", "{table:?}");
        assert_eq!(read(table.as_bytes(), &keyed).unwrap()[0].key.as_deref(), Some(&b"1"[..]));
    }
    for (table, expected) in [
        ("id;price, EUR\n1;2\n", "{'id':'1','price, EUR':'2'}"),
        ("\"two\nlines\";b\n1;x\n", r"{'two\nlines':'1','b':'x'}"),
        ("id;tags\nx;a,b\ny;c,d\n", "{'id':'x','tags':'a,b'} {'id':'y','tags':'c,d'}"),
        ("# one\n# two\nid\n1\n", "{'id':'1'}"),
        ("name\nAnn\na;b\n", "{'name':'Ann'} {'name':'a;b'}"),
        ("# only a comment\n", ""),
    ] {
        assert_eq!(objects(table, &csv()), expected, "{table:?}");
    }
    assert_eq!(remarks_on(b"# a\n# b\nid,b\n1,x\n", &csv()), [Remark::Comments { lines: 2 }]);
    let error = read(b"# a\n\n# b\nid,b\n1\n", &csv()).unwrap_err().to_string();
    assert!(error.starts_with("line 5: "), "{error}");
}

#[test]
fn a_header_and_rows_may_begin_with_a_hash() {
    for (table, expected) in [
        ("#,name\n1,x\n", "{'#':'1','name':'x'}"),
        ("#id,name\n#1,x\n#2,y\n", "{'#id':'#1','name':'x'} {'#id':'#2','name':'y'}"),
        ("##format=VCF\n#CHROM\tPOS\nchr1\t7\n", "{'#CHROM':'chr1','POS':'7'}"),
        ("color\n#ff0\n", "{'color':'#ff0'}"),
    ] {
        assert_eq!(objects(table, &csv()), expected, "{table:?}");
    }
}

#[test]
fn a_doubtful_header_has_to_be_named() {
    for (above, line) in [
        ("Orders\n", 2),
        ("Orders\nMarch\n\n", 4),
        ("Orders;;;\n;;;\n", 3),
        ("Orders, by day\n", 2),
        ("Exported;today;;\n", 2),
        ("# one\n# a;b;c;d\n", 3),
        ("Keys;;Figures;\n", 2),
        (";min;min;max\n", 2),
    ] {
        let table = format!("{above}id;b;c;d\n1;x;y;z\n");
        let error = refusal(table.as_bytes(), &csv());
        assert!(error.contains(&format!("--header-line {line} if line")), "{table:?}: {error}");
        let named = Shape::Csv(CsvOptions { header_line: Some(line), ..CsvOptions::default() });
        assert_eq!(objects(&table, &options(named)), "{'id':'1','b':'x','c':'y','d':'z'}");
    }
    let at =
        |line| options(Shape::Csv(CsvOptions { header_line: Some(line), ..Default::default() }));
    assert_eq!(objects("tags\na;b\nc;d\n", &at(1)), "{'tags':'a;b'} {'tags':'c;d'}");
    assert!(refusal(b"a,b\n1,2\n", &at(9)).contains("ends before"));
}

#[test]
fn a_table_with_two_readings_is_refused() {
    let prices = "id;price (EUR,net)\r\n1;12,50\r\n";
    for (table, says) in [
        (prices, "the separator may be ',' or ';'"),
        ("id;price, EUR\n1;2,50\n", "--separator"),
        ("a|b\tc\nx|y\tz\n", r"'\t' or '|'"),
        ("# exported today, by Ann\nid,b\n1,x\n", "may be a comment"),
        ("# x,y\n1.5,2\n", "may be a comment"),
        ("Orders, by day\nid,b\n1,x\n", "may be a title"),
        ("a, b\n1, \"x\"\n", "a space before its opening quotation mark"),
    ] {
        let error = refusal(table.as_bytes(), &csv());
        assert!(error.contains(says), "{table:?}: {error}");
    }
    let chosen = options(Shape::Csv(CsvOptions { separator: Some(b';'), ..Default::default() }));
    assert_eq!(objects(prices, &chosen), "{'id':'1','price (EUR,net)':'12,50'}");
}

#[test]
fn a_table_without_a_header_is_refused() {
    for table in [
        "1,x\n2,y\n",
        "ann,42\nbob,7\n",
        "ann;1.5\n",
        "ann,2026-02-14T10:30:00Z\nbob,\n",
        "ann,ann@example.com\nbob,bob@example.com\n",
        "A-17,tea\nA-18,lamp\n",
        "ann,paid\nbob,paid\n",
    ] {
        let error = refusal(table.as_bytes(), &csv());
        assert!(error.contains("--header-line 1"), "{table:?}: {error}");
    }
    let named = options(Shape::Csv(CsvOptions { header_line: Some(1), ..Default::default() }));
    assert_eq!(objects("id,2026\n1,x\n", &named), "{'id':'1','2026':'x'}");
}

#[test]
fn an_empty_cell_is_no_key() {
    let keyed =
        options(Shape::Csv(CsvOptions { key_field: Some("id".into()), ..Default::default() }));
    let records = read(b"id,b\n,x\n7,y\n", &keyed).unwrap();
    assert_eq!([records[0].key.as_deref(), records[1].key.as_deref()], [None, Some(&b"7"[..])]);
}

#[test]
fn columns_and_chunks_are_limited() {
    let header = |columns: usize| format!("a{}\n", ",".repeat(columns - 1));
    read_records(header(16_384).as_bytes(), &csv(), |_| true).unwrap();
    assert!(refusal(header(16_385).as_bytes(), &csv()).contains("more than 16384 columns"));

    let table = format!("{}\n{}", "a".repeat(50_000), "1\n".repeat(100));
    let mut counts = Vec::new();
    let outcome = read_records(table.as_bytes(), &csv(), |chunk| {
        counts.push(chunk.records.len());
        true
    });
    outcome.unwrap();
    assert_eq!(counts.iter().sum::<usize>(), 100);
    assert_eq!(counts.iter().max(), Some(&21));
}

#[test]
fn unnamed_and_repeated_columns_get_names() {
    for (table, expected) in [
        (",a\n0,x\n", "{'column_1':'0','a':'x'}"),
        ("\"\",\"a\"\n\"1\",\"x\"\n", "{'column_1':'1','a':'x'}"),
        ("a,,c\n1,y,z\nx,,z\n", "{'a':'1','column_2':'y','c':'z'} {'a':'x','column_2':'','c':'z'}"),
        ("a,b,\n1,y,z\nx,y,\n", "{'a':'1','b':'y','column_3':'z'} {'a':'x','b':'y'}"),
        ("a,a,a_2,a\n1,2,3,4\n", "{'a':'1','a_3':'2','a_2':'3','a_4':'4'}"),
        (",column_1\n1,2\n", "{'column_1_2':'1','column_1':'2'}"),
    ] {
        assert_eq!(objects(table, &csv()), expected, "{table:?}");
    }
    let names = vec!["column_1".to_owned(), "a_2".to_owned()];
    assert_eq!(remarks_on(b",a,a\n1,2,3\n", &csv()), [Remark::GeneratedNames(names)]);
}

#[test]
fn no_quotation_mark_is_lost_silently() {
    let tsv = "a\tb\n\"Weird\" Al\t12\" single\n\"x\ty\"\t\"\" \"\"\n";
    let expected = r"{'a':'\'Weird\' Al','b':'12\' single'} {'a':'x\ty','b':'\'\' \'\''}";
    assert_eq!(objects(tsv, &csv()), expected);
    assert_eq!(remarks_on(tsv.as_bytes(), &csv()), [Remark::QuotesInTsv]);
    for table in ["a,b\n\"Weird\" Al,1\n", "a,b\n\"say \\\"hi\\\"\",1\n", "a\tb\n1\t\"x\n2\t\"y\n"]
    {
        assert!(refusal(table.as_bytes(), &csv()).contains("--no-quoting"), "{table:?}");
    }
    let literal = options(Shape::Csv(CsvOptions { has_quoting: false, ..CsvOptions::default() }));
    assert_eq!(objects("a\tb\n\"1\"\t\"y\n", &literal), r"{'a':'\'1\'','b':'\'y'}");
}

#[test]
fn a_bad_table_is_refused_with_its_cause() {
    for (text, says) in [
        (&b"a,b\n1,2,3\n"[..], "the row has 3 fields, and the header names 2"),
        (b"b\ncaf\xe9\n", "line 2 is not valid UTF-8"),
        (b"\x1f\x8b\x08\0\0\0", "line 1 is not valid UTF-8"),
        (b"a,b\n1,\"open\n2,two\n", "is a quotation mark missing?"),
        (b"a\0,\0b\0\n\0x\0,\0y\0\n\0", "without a byte-order mark"),
        (b"\xff\xfea\0\n\0\0\xd8b\0\n\0", "line 2 is not valid UTF-16"),
        (b"\xff\xfea\0\n\0b", "line 2 is not valid UTF-16"),
    ] {
        let error = refusal(text, &csv());
        assert!(error.contains(says), "{error}");
    }
    let keyed =
        options(Shape::Csv(CsvOptions { key_field: Some("id".into()), ..Default::default() }));
    assert!(refusal(b"a,b\n1,2\n", &keyed).contains("the columns are a, b"));
}

#[test]
fn every_byte_of_a_kcat_dump_is_kept() {
    let all: Vec<u8> = (0..=u8::MAX).collect();
    let escape = |byte: &u8| match byte {
        b'"' | b'\\' => vec![b'\\', *byte],
        ..b' ' => format!("\\u{byte:04X}").into_bytes(),
        _ => vec![*byte],
    };
    let string: Vec<u8> = all.iter().flat_map(escape).collect();
    let line = r#"{"topic":"t","partition":1,"offset":5,"tstype":"create","ts":7,"broker":1,"headers":["h","@","n",null],"key":"@","payload":"@"}"#;
    let dump = line.split('@').map(str::as_bytes).collect::<Vec<_>>().join(&string[..]);
    let bytes = Some(Bytes::from(all));
    let header = |key: &str, value| RecordHeader { key: key.to_owned(), value };
    let expected = InputRecord {
        key: bytes.clone(),
        value: bytes.clone(),
        headers: vec![header("h", bytes), header("n", None)],
        timestamp_ms: Some(7),
        partition: Some(1),
    };
    assert_eq!(read(&dump, &options(Shape::JsonRecords)).unwrap(), [expected]);
    let tombstone = read(b"{\"key\":\"\xff\",\"payload\":null}", &options(Shape::JsonRecords));
    assert_eq!(tombstone.unwrap()[0].value, None);
    assert!(
        refusal(b"{\"key\":\"\xff\"}", &options(Shape::JsonRecords)).contains("not valid UTF-8")
    );
}

#[test]
fn a_string_with_half_a_character_is_not_sent_as_json() {
    for shape in [Shape::JsonRecords, Shape::JsonValues("value".into())] {
        assert!(refusal(br#"{"value":"\ud83d"}"#, &options(shape)).contains("`value`"));
    }
}

/// Random sequences of the bytes that the parsers treat specially.
#[test]
fn no_input_makes_a_parser_panic() {
    const PIECES: [&[u8]; 16] = [
        b"a",
        b"1",
        b",",
        b";",
        b"\t",
        b"\"",
        b"\"\"",
        b"\n",
        b"\r",
        b"#",
        b" ",
        b"\xe9",
        b"\xef\xbb\xbf",
        b"sep=",
        b"{\"payload\":\"",
        b"\"}",
    ];
    let (mut state, mut accepted) = (1_u64, 0);
    let mut random = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 60) as usize
    };
    for _ in 0..20_000 {
        let input: Vec<u8> = (0..2 * random()).flat_map(|_| PIECES[random()]).copied().collect();
        let _either = json::parse(&input, Literal::default());
        let options = CsvOptions::default();
        let Ok(start) = preamble::find(&input, true, &options, false) else { continue };
        let start = start.expect("complete input is decided on");
        let (preamble, mut rest) = input.split_at(start.offset);
        let mut rows = csv::Rows::new(start.separator, &options, preamble);
        while let Ok((taken @ 1.., record)) = rows.next(rest) {
            rest = &rest[taken..];
            if let Some(value) = record.and_then(|record| record.value) {
                serde_json::from_slice::<serde_json::Value>(&value).unwrap();
                accepted += 1;
            }
        }
    }
    assert!(accepted > 100, "{accepted}");
}
