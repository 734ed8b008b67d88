//! Avro: stored text, identity, compatibility and records.

use std::collections::BTreeMap;

use serde_json::Value;
use tidemark_schema::{Dependency, ErrorKind, Format, Policy, Schema};

use crate::{
    assert_refused, assert_verdict, entry,
    generate::{self, Random, Writer},
    quoted,
};

fn parse(text: &str) -> Schema {
    crate::parse(Format::Avro, text)
}

fn record(fields: &str) -> String {
    format!("{{'type':'record','name':'R','fields':[{fields}]}}")
}

#[test]
fn text_is_stored_as_java_prints_it() {
    for (given, stored) in [
        ("{ 'type': 'int', 'doc': 'dropped' } // A comment.", "'int'"),
        ("{'z':1e10,'type':'int','a':[0.50,-0]}", "{'type':'int','z':1.0E10,'a':[0.5,0]}"),
        (
            "{'aliases':['a.G','b.H'],'size':1,'x':1,'doc':'d','name':'a.F','type':'fixed'}",
            "{'type':'fixed','name':'F','namespace':'a','doc':'d','size':1,'x':1,'aliases':['G','b.H']}",
        ),
        (
            &record("{'x':1,'order':'ascending','default':'1.5','type':'double','name':'a'}"),
            &record("{'name':'a','type':'double','default':1.5,'x':1}"),
        ),
    ] {
        assert_eq!(parse(given).text(), quoted(stored));
    }
}

#[test]
fn the_order_of_properties_is_no_part_of_the_identity() {
    let [first, second, other] = ["'b':1,'a':2", "'a':2,'b':1", "'a':2,'b':3"]
        .map(|properties| parse(&format!("{{'type':'int',{properties}}}")));
    assert_eq!(first.normalized_text(), second.text());
    assert_eq!(first.fingerprint(), second.fingerprint());
    assert_ne!(first.fingerprint(), other.fingerprint());
}

#[test]
fn a_referenced_type_equals_the_same_type_inline() {
    let fixed = |size| quoted(&format!("{{'type':'fixed','name':'a.F','size':{size}}}"));
    let text = quoted(&record("{'name':'f','type':'a.F'}"));
    let with =
        |size| Schema::parse(Format::Avro, &text, &[Dependency::new("a.F", &fixed(size))]).unwrap();
    let inline = parse(&record(&format!("{{'name':'f','type':{}}}", fixed(1))));
    assert_eq!(with(1).text(), text);
    assert_eq!(with(1).fingerprint(), inline.fingerprint());
    assert_verdict(&with(2), &with(1), Policy::Strict, "at /f: `a.F` has 2 bytes");
}

#[test]
fn invalid_schemas_are_refused_with_their_place() {
    for (text, words) in [
        ("{'type':\n int}", "line 2, column 2"),
        (&record("{'name':'a','type':'Other'}"), "at /R/a: the type `Other` is unknown"),
        (&record("{'name':'a','type':'int'},{'name':'a','type':'int'}"), "`a` appears twice"),
        (&record(&format!("{{'name':'a','type':{}}}", record(""))), "`R` is already defined"),
        (&record("{'name':'a-b','type':'int'}"), "no valid name"),
        ("['int',{'type':'int'}]", "`int` twice"),
        ("[['int']]", "contains a union"),
        ("{'type':'enum','name':'E','symbols':['A'],'default':'B'}", "no symbol"),
    ] {
        assert_refused(Schema::parse(Format::Avro, &quoted(text), &[]), words);
    }
}

#[test]
fn invalid_defaults_parse_and_are_reported_separately() {
    for (field, is_valid) in [
        ("'int','default':1", true),
        ("'int','default':'1'", false),
        ("'string','default':null", false),
        ("['null','string'],'default':'a'", true),
        ("{'type':'array','items':'int'},'default':[1.5]", false),
        ("{'type':'bytes','logicalType':'decimal','precision':2},'default':'\\u00ff'", true),
    ] {
        let checked = parse(&record(&format!("{{'name':'a','type':{field}}}"))).check_defaults();
        assert_eq!(
            checked.err().map(|it| it.kind()),
            (!is_valid).then_some(ErrorKind::InvalidSchema),
            "{field}"
        );
    }
}

#[test]
fn compatibility_follows_schema_resolution() {
    let symbols = |rest| format!("{{'type':'enum','name':'E','symbols':{rest}}}");
    let (empty, one) = (record(""), record("{'name':'a','type':'int'}"));
    for (reader, writer, words) in [
        ("'double'", "'long'", ""),
        ("'int'", "'long'", "`int` cannot read the writer's `long`"),
        ("'bytes'", "'string'", ""),
        ("['null','long']", "'int'", ""),
        ("'int'", "['null','int']", "`null`"),
        ("['null','int']", "['string']", "no branch"),
        (&empty, &one, ""),
        (&one, &empty, "at /a: the reader's field `a` is missing"),
        (&record("{'name':'a','type':'int','default':0}"), &empty, ""),
        (&record("{'name':'b','type':'int','aliases':['a']}"), &one, ""),
        (&format!("['null',{one}]"), &empty, "at /a: "),
        (&empty.replace("'R'", "'S'"), &empty, "alias"),
        (&empty.replace("'R'", "'S','aliases':['R']"), &empty, ""),
        (&empty.replace("'R'", "'a.R'"), &empty, ""),
        (&symbols("['A']"), &symbols("['A','B']"), "lacks the symbol `B`"),
        (&symbols("['A'],'default':'A'"), &symbols("['A','B']"), ""),
    ] {
        assert_verdict(&parse(reader), &parse(writer), Policy::Strict, words);
    }
}

#[test]
fn logical_types_are_readable_and_accepted_back() {
    let logical = |base, name| format!("{{'type':{base},'logicalType':{name}}}");
    let decimal = "'decimal','precision':40,'scale':2";
    for (schema, json, bytes) in [
        (logical("'int'", "'date'"), "'1970-01-02'", &[2][..]),
        (logical("'int'", "'time-millis'"), "'00:00:00.001'", &[2]),
        (logical("'long'", "'time-micros'"), "-1", &[1]),
        (logical("'long'", "'timestamp-nanos'"), "'1969-12-31T23:59:59.999999999Z'", &[1]),
        (logical("'long'", "'local-timestamp-millis'"), "'1970-01-01T00:00:00.002'", &[4]),
        (logical("'bytes'", decimal), "'1.28'", &[0, 128]),
        (logical("'bytes'", decimal), "'-1.28'", &[128]),
        (logical("'bytes'", decimal), "'184467440737095516.16'", &[1, 0, 0, 0, 0, 0, 0, 0, 0]),
        (logical("'fixed','name':'F','size':2", decimal), "'-0.01'", &[255, 255]),
        (
            logical("'fixed','name':'F','size':16", "'uuid'"),
            "'11111111-1111-1111-1111-111111111111'",
            &[17; 16],
        ),
        ("'bytes'".to_owned(), "'AQI='", &[1, 2]),
    ] {
        assert_eq!(parse(&schema).decode(bytes).unwrap(), quoted(json));
        assert_eq!(parse(&schema).encode(&quoted(json), None).unwrap(), bytes);
    }
    assert_refused(parse(&logical("'bytes'", decimal)).encode("0.001", None), "2 after the point");
}

#[test]
fn a_union_takes_the_best_branch_or_asks_for_its_name() {
    let schema = parse(
        "['null','float','long','int','string',{'type':'enum','name':'a.E','symbols':['A']}]",
    );
    for (json, branch) in [
        ("null", 0),
        ("1.5", 1),
        ("4000000000", 2),
        ("{'long':1}", 2),
        ("1", 3),
        ("'1'", 4),
        ("{'string':'A'}", 4),
        ("{'a.E':'A'}", 5),
        ("{'E':'A'}", 5),
    ] {
        assert_eq!(schema.encode(&quoted(json), None).unwrap()[0], 2 * branch, "{json}");
    }
    assert_refused(schema.encode("\"A\"", None), "fits both `string` and `a.E`");
    assert_refused(schema.encode("true", None), "expected one of");
    let nested = parse(
        "[{'type':'map','values':'int'},{'type':'record','name':'R','fields':[{'name':'a','type':['string','bytes']}]}]",
    );
    assert_refused(nested.encode(&quoted("{'a':'AQI='}"), None), "at /a: the value fits both");
}

#[test]
fn missing_fields_take_their_defaults_and_unknown_ones_are_refused() {
    let schema =
        parse(&record("{'name':'a','type':'bytes','default':'\\u00ff'},{'name':'b','type':'int'}"));
    assert_eq!(schema.encode(&quoted("{'b':1}"), None).unwrap(), [2, 255, 2]);
    assert_refused(schema.encode("{}", None), "at /b: the field is missing");
    assert_refused(schema.encode(&quoted("{'b':1,'c':1}"), None), "no field `c`");
}

#[test]
fn malformed_payloads_are_refused() {
    let array = "{'type':'array','items':'int'}";
    assert_eq!(parse(array).decode(&[1, 2, 2, 2, 4, 0]).unwrap(), "[1,2]");
    for (schema, bytes, words) in [
        (array, &[1, 4, 2, 0][..], "block's size"),
        ("'boolean'", &[2], "not 0 or 1"),
        ("'int'", &[255, 255, 255, 255, 31], "does not fit"),
        ("'long'", &[255; 10], "64 bits"),
        ("'string'", &[2, 255], "UTF-8"),
        ("['null']", &[2], "no union branch 1"),
    ] {
        assert_refused(parse(schema).validate(bytes), words);
    }
}

/// Fields that only the writer has are dropped, and aliases renamed, as a reader would.
fn project(value: &Value, reader: &Value) -> Value {
    let fields = reader["fields"].as_array().unwrap().iter();
    let found = fields.filter_map(|field| {
        let aliases = field["aliases"].as_array().into_iter().flatten();
        let value = aliases.chain([&field["name"]]).find_map(|it| value.get(it.as_str().unwrap()));
        assert!(value.is_some() || field.get("default").is_some(), "{field} cannot be filled");
        Some((field["name"].as_str().unwrap(), value?.clone()))
    });
    found.collect()
}

#[test]
fn generated_data_round_trips_and_has_what_a_compatible_reader_needs() {
    let (mut round_trips, mut resolved) = (0, 0);
    for seed in 0..400 {
        let texts = generate::pair(seed);
        entry::schema(Format::Avro, texts[0].to_string().as_bytes());
        let [reader, schema] = texts.each_ref().map(|it| parse(&it.to_string()));
        let mut writer =
            Writer { random: Random(seed), definitions: BTreeMap::new(), bytes: Vec::new() };
        writer.define(&texts[1]);
        let Some(()) = writer.datum(&texts[1], 12) else { continue };
        let json = schema.decode(&writer.bytes).unwrap();
        let value: Value = serde_json::from_str(&json).unwrap();
        match schema.encode(&json, None) {
            Ok(payload) => {
                assert_eq!(schema.decode(&payload).unwrap(), json);
                round_trips += 1;
            }
            refused => assert_refused(refused, "fits both"),
        }
        if reader.reads(&schema, Policy::Strict).is_empty() {
            resolved += usize::from(project(&value, &texts[0]).is_object());
        }
    }
    assert!(round_trips > 200 && resolved > 50, "{round_trips} and {resolved}");
}

#[test]
fn a_union_names_its_branch_wherever_the_input_must() {
    let event = |name: &str, field: &str| {
        format!("{{'type':'record','name':'{name}','fields':[{{'name':'{field}','type':'int'}}]}}")
    };
    let events =
        format!("[{},{},{}]", event("a.Opened", "id"), event("Closed", "id"), event("Moved", "to"));
    for (union, values) in [
        (&*events, &["{'a.Opened':{'id':1}}", "{'Closed':{'id':1}}", "{'to':1}"][..]),
        ("['null','bytes','string']", &["{'string':'text'}", "{'bytes':'text'}", "'a b'", "null"]),
        ("['null','double','string']", &["{'double':'NaN'}", "'NaN'", "1.5"]),
        ("['int','long','float','double']", &["1", "{'long':1}", "4294967296", "{'float':1.5}"]),
        ("['int',{'type':'map','values':'int'}]", &["{'map':{'int':1}}", "{'a':1}"]),
    ] {
        let schema = crate::parse(Format::Avro, union);
        for json in values.iter().map(|it| quoted(it)) {
            assert_eq!(schema.decode(&schema.encode(&json, None).unwrap()).unwrap(), json);
        }
    }
}

#[test]
fn dates_reach_the_end_of_9999() {
    for (kind, logical, text, count) in [
        ("int", "date", "'9999-12-31'", "2932896"),
        ("long", "timestamp-millis", "'9999-12-31T23:59:59Z'", "253402300799000"),
        ("long", "local-timestamp-micros", "'9999-12-31T23:59:59.999999'", "253402300799999999"),
    ] {
        let schema =
            crate::parse(Format::Avro, &format!("{{'type':'{kind}','logicalType':'{logical}'}}"));
        let payload = schema.encode(count, None).unwrap();
        assert_eq!(schema.decode(&payload).unwrap(), quoted(text));
        assert_eq!(schema.encode(&quoted(text), None).unwrap(), payload);
    }
}

#[test]
fn the_standard_encoding_has_bytes_in_latin_1() {
    let schema = crate::parse(Format::Avro, "\u{feff}['null','bytes']");
    let encode = |json| schema.encode_standard(&quoted(json), None);
    assert_eq!(encode("{'bytes':'abcÿ'}").unwrap(), b"\x02\x08abc\xff");
    assert_refused(encode("{'bytes':'€'}"), "characters up to");
}

#[test]
fn references_are_written_inline_to_a_bounded_depth() {
    let link = |at: usize| {
        let inner = at.checked_sub(1).map_or("int".to_owned(), |it| format!("R{it}"));
        format!(r#"{{"type":"record","name":"R{at}","fields":[{{"name":"a","type":"{inner}"}}]}}"#)
    };
    let resolved = |count: usize| {
        let chain = format!("[{}]", (0..count).map(link).collect::<Vec<_>>().join(","));
        let schema = Schema::parse(Format::Avro, &link(count), &[Dependency::new("R", &chain)]);
        schema.unwrap().resolved_text()
    };
    assert_eq!(resolved(1), Ok(Some(link(1).replace("\"R0\"", &link(0)))));
    assert_refused(resolved(5000), "nested more than");
}
