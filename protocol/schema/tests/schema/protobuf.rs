//! Protobuf: stored text, descriptors, imports, compatibility and records.

use tidemark_schema::{Dependency, ErrorKind, Format, Policy, Schema, with_map_entries_last};

use crate::{assert_refused, assert_verdict, entry, quoted};

pub(crate) const LEGACY: &str = include_str!("../../fuzz/corpus/protobuf_schema/legacy");

fn parse(declarations: &str) -> Schema {
    crate::parse(Format::Protobuf, &format!("syntax = 'proto3'; {declarations}"))
}

#[test]
fn text_is_printed_from_the_descriptor() {
    let schema = parse(
        "package a; // Dropped.
         message M { message N {} map<string, N> m = 3; oneof o { int32 c = 2 [json_name = 'c']; }
           optional E an_e = 1 [json_name = 'e']; message O {} } enum E { Z = 0; B = 2; A = -1; }",
    );
    let (map, oneof) = ("  map<string, .a.M.N> m = 3;\n", "  oneof o {\n    int32 c = 2;\n  }\n");
    let (first, optional) =
        ("  message N {\n  }\n", "  optional .a.E an_e = 1 [json_name = 'e'];\n");
    let file = |body: &[&str], values| {
        quoted(&format!(
            "syntax = 'proto3';\npackage a;\n\nmessage M {{\n{}}}\n\n\
             enum E {{\n  Z = 0;\n{values}}}\n",
            body.concat()
        ))
    };
    let last = "  message O {\n  }\n";
    let kept = "  // Keeps the indexes of the messages below.\n  message MEntry_Placeholder {}\n";
    assert_eq!(
        schema.text(),
        file(&[first, kept, last, map, oneof, optional], "  B = 2;\n  A = -1;\n")
    );
    assert_eq!(
        schema.normalized_text(),
        file(&[optional, oneof, first, map, last], "  A = -1;\n  B = 2;\n")
    );
}

#[test]
fn text_and_descriptor_convert_both_ways() {
    let legacy = Schema::parse(Format::Protobuf, LEGACY, &[]).unwrap();
    for kept in [
        r#"(.rule) = { tags: "a", tags: "b", limits: { key: "x", value: 1 }, inner: { share: 0.5 } }"#,
        "(.marks) = -1, (.marks) = 2",
        "repeated group Part = 4 {",
        "default = -inf",
        "extensions 100 to max;",
    ] {
        assert!(legacy.text().contains(kept), "{kept} is not in {}", legacy.text());
    }
    entry::schema(Format::Protobuf, LEGACY.as_bytes());
    entry::schema(Format::Protobuf, entry::sample_text(Format::Protobuf).as_bytes());
}

#[test]
fn imports_are_references_or_built_in() {
    let text = quoted(
        "syntax = 'proto3'; import 'b.proto'; import 'google/type/money.proto';
         import 'confluent/meta.proto'; import 'confluent/type/decimal.proto';
         message M { B b = 1 [(confluent.field_meta).tags = 'PII']; google.type.Money money = 2; }",
    );
    let with = |import: &str| {
        Schema::parse(Format::Protobuf, &text, &[Dependency::new("b.proto", import)])
    };
    let [number, string] =
        ["int32", "string"].map(|it| parse(&format!("message B {{ {it} x = 1; }}")));
    let schema = with(number.text()).unwrap();
    assert_eq!(schema.fingerprint(), with(&number.serialized().unwrap()).unwrap().fingerprint());
    assert_eq!(
        schema.decode(&[0, 10, 2, 8, 1, 18, 2, 16, 5]).unwrap(),
        quoted("{'b':{'x':1},'money':{'units':5}}")
    );
    assert!(schema.text().contains("[(confluent.field_meta) = { tags: \"PII\" }]"));
    assert_verdict(&with(string.text()).unwrap(), &schema, Policy::Strict, "at /B/x: ");
    assert_refused(with("message {}"), "in the reference `b.proto`: line 1");
    assert_refused(Schema::parse(Format::Protobuf, &text, &[]), "the import `b.proto` is unknown");
    let clash = Schema::parse(Format::Protobuf, "", &[Dependency::new("default", number.text())]);
    assert_refused(clash, "rename it");
    let edition = Schema::parse(Format::Protobuf, "edition = \"2023\";", &[]);
    assert_eq!(edition.unwrap_err().kind(), ErrorKind::Unsupported);
}

#[test]
fn an_option_is_absolute_where_the_package_hides_its_name() {
    let schema = parse(
        "package io.confluent; import 'confluent/meta.proto'; option (.confluent.file_meta).doc = 'a';",
    );
    assert!(schema.text().contains("option (.confluent.file_meta) = "));
}

#[test]
fn compatibility_goes_by_field_number() {
    let message =
        |body: &str| parse(&format!("message M {{ {body} }} message N {{}} enum E {{ A = 0; }}"));
    let (two, both) = ("int32 a = 1; int32 b = 2;", "oneof o { int32 a = 1; int32 b = 2; }");
    for (reader, writer, words) in [
        ("uint64 b = 1; string c = 3;", two, ""),
        ("E a = 1;", "bool a = 1;", ""),
        ("sint32 a = 1;", two, "at /M/a: the reader's `sint32` cannot read the writer's `int32`"),
        ("double a = 1;", "float a = 1;", "cannot read"),
        ("repeated bytes a = 1;", "string a = 1;", ""),
        ("repeated int32 a = 1;", two, "repeated on one side"),
        ("M a = 1;", "N a = 1;", "`M` cannot read the writer's `N`"),
        ("map<int64, N> b = 1;", "map<int32, N> a = 1;", ""),
        ("map<int32, M> a = 1;", "map<int32, N> a = 1;", "cannot read"),
        ("", "map<int32, N> a = 1;", ""),
        ("", "message Inner {}", "at /M.Inner: the reader lacks this message"),
        ("optional int32 a = 1; optional int32 b = 2;", two, ""),
        ("oneof o { int32 a = 1; int32 c = 3; } int32 b = 2;", two, ""),
        (both, two, "may set both `a` and `b`"),
        (both, "oneof o { int32 a = 1; } int32 b = 2;", "may set both"),
        (both, "oneof p { int32 a = 1; int32 b = 2; }", ""),
        ("oneof o { int32 a = 1; }", both, "oneof `o` lacks the field `b`"),
    ] {
        assert_verdict(&message(reader), &message(writer), Policy::Strict, words);
    }
    let [required, empty] = ["required int32 a = 1;", ""]
        .map(|body| crate::parse(Format::Protobuf, &format!("message M {{ {body} }}")));
    assert_verdict(&required, &empty, Policy::Strict, "required only by the reader");
    assert_verdict(&empty, &required, Policy::Strict, "required only by the writer");
    assert_verdict(&parse("package a;"), &parse("package b;"), Policy::Strict, "keep the package");
}

#[test]
fn indexes_name_the_message_with_or_without_map_entries() {
    let schema = parse(
        "package p; message A { string a = 1; }
         message B { map<string, string> m = 1; message C { int32 c = 1; } }",
    );
    assert_eq!(schema.encode(&quoted("{'a':'x'}"), None).unwrap(), b"\0\x0a\x01x");
    for name in ["C", "B.C", ".p.B.C"] {
        assert_eq!(schema.encode(&quoted("{'c':1}"), Some(name)).unwrap(), [4, 2, 2, 8, 1]);
    }
    for (payload, json) in [
        (&[4, 2, 2, 8, 1][..], "{'c':1}"),
        (&[4, 2, 0, 8, 1], "{'c':1}"),
        (b"\x02\x00\x0a\x01x", "{'a':'x'}"),
        (b"\x0a\x01x", "{'a':'x'}"),
        (b"", "{}"),
    ] {
        assert_eq!(schema.decode(payload).unwrap(), quoted(json));
    }
    assert_refused(schema.encode("{}", Some("D")), "no message `D`");
}

#[test]
fn repeated_occurrences_merge_as_protobuf_specifies() {
    let schema = parse(
        "message M { int32 a = 1; repeated int32 b = 2; M m = 3; oneof o { int32 x = 4; int32 y = 5; }
           map<bool, int32> flags = 6; }",
    );
    for (payload, json) in [
        (&[0, 8, 1, 120, 9, 8, 2][..], "{'a':2}"),
        (&[0, 16, 1, 8, 1, 18, 2, 2, 3], "{'a':1,'b':[1,2,3]}"),
        (&[0, 26, 2, 8, 1, 26, 2, 16, 2], "{'m':{'a':1,'b':[2]}}"),
        (&[0, 40, 1, 32, 2], "{'x':2}"),
        (&[0, 50, 2, 16, 1, 50, 2, 16, 2, 50, 2, 8, 1], "{'flags':{'false':2,'true':0}}"),
    ] {
        assert_eq!(schema.decode(payload).unwrap(), quoted(json));
    }
    assert_refused(schema.validate(&[0, 26, 2, 10, 0]), "at /m/a: the value is no int32");
    assert_refused(schema.encode(&quoted("{'x':1,'y':1}"), None), "share a oneof");
    assert_refused(schema.encode(&quoted("{'a':2147483648}"), None), "32-bit");
}

#[test]
fn groups_extensions_and_required_fields_work() {
    let schema = Schema::parse(Format::Protobuf, LEGACY, &[]).unwrap();
    let json =
        quoted("{'id':0,'part':[{'size':1.0},{}],'codes':[-1],'kind':'B','[Old.flag]':true}");
    assert_eq!(schema.decode(&schema.encode(&json, Some("Old")).unwrap()).unwrap(), json);
    assert_refused(schema.encode("{}", Some("Old")), "required field `id`");
    assert_refused(schema.validate(&[2, 2]), "required field `id`");
}

#[test]
fn the_parts_of_each_name_are_counted_on_their_own() {
    let package = ["p"; 20].join(".");
    let methods = ["A", "B", "C", "D", "E"].map(|it| format!("rpc {it}(M) returns (stream M);"));
    let schema =
        parse(&format!("package {package}; message M {{}} service S {{ {} }}", methods.concat()));
    entry::schema(Format::Protobuf, schema.text().as_bytes());
    for separator in [".", " . ", "./**/", ").("] {
        let text = format!("option ({}) = 1;", ["a"; 30].join(separator));
        assert_refused(Schema::parse(Format::Protobuf, &text, &[]), "more than 24 parts");
    }
}

#[test]
fn built_in_files_need_no_import() {
    let schema = parse(
        "message M { int32 a = 1 [(confluent.field_meta) = { params: [ { key: 'k', value: 'v' } ] }];
           confluent.type.Decimal b = 2; .google.protobuf.Int32Value c = 3; google.type.Date d = 4; }",
    );
    for kept in ["import 'confluent/meta.proto';", "{ params: { key: 'k', value: 'v' } }"] {
        assert!(schema.text().contains(&quoted(kept)), "{}", schema.text());
    }
    assert_eq!(schema.decode(&[0, 8, 3, 26, 2, 8, 1]).unwrap(), quoted("{'a':3,'c':1}"));
    entry::schema(Format::Protobuf, schema.text().as_bytes());
}

#[test]
fn a_file_with_undeclared_options_is_kept_as_it_is() {
    let text = |length: u8| {
        quoted(&format!(
            "syntax = 'proto3'; import 'buf/validate/validate.proto'; option (own) = 1;
             message M {{ repeated int32 a = 1 [deprecated = true, (buf.validate.field).min = {length}]; }}"
        ))
    };
    let [one, two] = [1, 2].map(|it| crate::parse(Format::Protobuf, &text(it)));
    assert_eq!((one.text(), one.normalized_text()), (&*text(1), text(1)));
    assert_eq!(one.encode(&quoted("{'a':[1,2]}"), None).unwrap(), [0, 10, 2, 1, 2]);
    assert!(!one.matches(&two, false), "a changed option is a new version");
    entry::schema(Format::Protobuf, text(1).as_bytes());
}

const LABELS: &str = "map<string, string> labels = 1;";
const EVENTS: &str =
    "message Created { string id = 1; } message Cancelled { string why = 1; int32 code = 2; }";

fn order(declarations: &[&str]) -> Schema {
    parse(&format!("message Order {{ {} }}", declarations.concat()))
}

#[test]
fn the_stored_text_declares_a_message_at_every_index() {
    let more = "map<int32, int32> more = 2;";
    let given = order(&[LABELS, EVENTS, more]);
    let stored = crate::parse(Format::Protobuf, given.text());
    let declared = stored.text().lines().filter_map(|it| it.trim().strip_prefix("message "));
    let declared: Vec<_> = declared.filter_map(|it| it.split(' ').next()).collect();
    assert_eq!(declared, ["Order", "LabelsEntry_Placeholder", "Created", "Cancelled"]);
    // Java prints fields first.
    let reprinted = order(&[LABELS, more, "message LabelsEntry_Placeholder {}", EVENTS]);
    for schema in [&given, &stored, &reprinted] {
        assert_eq!(schema.encode("{}", Some("Cancelled")).unwrap(), [4, 0, 4]);
        assert_eq!((schema.text(), schema.fingerprint()), (given.text(), given.fingerprint()));
        entry::schema(Format::Protobuf, schema.text().as_bytes());
    }
    assert!(given.encoding_warning(Some("Created")).unwrap().contains("Java"));
    assert_eq!(
        [given.encoding_warning(None), stored.encoding_warning(Some("Created"))],
        [None, None]
    );
    assert_verdict(&order(&[EVENTS]), &stored, Policy::Strict, "");
}

#[test]
fn fingerprints_are_those_of_earlier_releases() {
    use sha2::{Digest, Sha256};
    let stored = quoted(
        "syntax = 'proto3';\n\nmessage M {\n  map<string, string> m = 1;\n  oneof o {\n    \
         int32 a = 2;\n  }\n  int32 b = 3;\n  message N {\n  }\n}\n",
    );
    let schema = crate::parse(Format::Protobuf, &stored);
    assert_eq!(schema.fingerprint(), Sha256::digest(format!("PROTOBUF{stored}"))[..16]);
    assert_eq!(schema.normalized_text(), stored);
}

#[test]
fn indexes_that_name_two_messages_are_decided_by_the_fields_or_reported() {
    let given = order(&[LABELS, EVENTS]);
    for schema in [&given, &crate::parse(Format::Protobuf, given.text())] {
        let (json, warning) = schema.decode_with_warning(b"\x04\0\x02\x0a\x01x").unwrap();
        assert_eq!(json, quoted("{'id':'x'}"));
        assert!(warning.unwrap().contains("but is `Order.Cancelled` if"));
        for (payload, json) in [
            (&b"\x04\0\x02\x0a\x01x\x10\x01"[..], "{'why':'x','code':1}"),
            (b"\x04\0\x04\x0a\x01x", "{'why':'x'}"),
            (b"\x04\0\0\x0a\x01x", "{'id':'x'}"),
            (b"\x04\0\x02", "{}"),
        ] {
            assert_eq!(schema.decode_with_warning(payload), Ok((quoted(json), None)));
        }
    }
}

#[test]
fn a_schema_matches_other_prints_of_it_if_their_indexes_agree() {
    let (first, oneof, last) = ("string id = 1;", "oneof o { int32 a = 2; }", "int64 cents = 4;");
    let between = order(&[first, oneof, last]);
    assert!(order(&[first, last, oneof]).matches(&between, false));
    assert!(!order(&[last, first, oneof]).matches(&between, true));

    let (shifted, plain) = (order(&[LABELS, EVENTS]), order(&[EVENTS, LABELS]));
    assert!(shifted.matches(&plain, true) && !shifted.matches(&plain, false));
    let descriptor = shifted.serialized().unwrap();
    assert!(!crate::parse(Format::Protobuf, &descriptor).matches(&plain, true));
    let sorted = with_map_entries_last(&descriptor).unwrap();
    assert_eq!(crate::parse(Format::Protobuf, &sorted).text(), plain.text());
    assert_eq!(with_map_entries_last(&sorted), None);
}

#[test]
fn timestamps_reach_the_end_of_9999() {
    let schema = parse("message M { google.protobuf.Timestamp at = 1; }");
    for at in ["9999-12-31T23:59:59.999999999Z", "0001-01-01T00:00:00Z"] {
        let json = quoted(&format!("{{'at':'{at}'}}"));
        assert_eq!(schema.decode(&schema.encode(&json, None).unwrap()).unwrap(), json);
    }
}
