//! Oversized, deep and recursive input. Tests run on threads with 2 MiB of stack, as brokers do.

use base64::{Engine, prelude::BASE64_STANDARD};
use prost::{Message, encoding::encode_varint};
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto, UninterpretedOption};
use tidemark_schema::{Dependency, ErrorKind, Format, Policy, Schema, SchemaError, limits};

use crate::{assert_verdict, parse, quoted};

#[track_caller]
fn assert_too_large<T>(mebibytes: u64, run: impl FnOnce() -> Result<T, SchemaError>) {
    let mut error = None;
    let memory = allocation_counter::measure(|| error = run().err());
    assert_eq!(error.as_ref().map(SchemaError::kind), Some(ErrorKind::TooLarge), "{error:?}");
    assert!(error.unwrap().to_string().len() < 2000);
    assert!(memory.bytes_max <= mebibytes << 20, "{} bytes", memory.bytes_max);
}

fn nest(open: &str, core: &str, close: &str, depth: usize) -> String {
    quoted(&[open.repeat(depth), core.to_owned(), close.repeat(depth)].concat())
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

fn nest_messages(tag: u8, depth: usize) -> Vec<u8> {
    (0..depth).fold(Vec::new(), |inner, _| {
        let mut outer = vec![tag];
        encode_varint(inner.len() as u64, &mut outer);
        [outer, inner].concat()
    })
}

/// A union of records, each with two fields of the record before it.
fn doubling_records(count: usize, rest: &str) -> String {
    let records = list(count, |n| {
        let fields = list(2 * n.min(1), |f| format!("{{'name':'f{f}','type':'R{}'{rest}}}", n - 1));
        format!("{{'type':'record','name':'R{n}','fields':[{fields}]}}")
    });
    quoted(&format!("[{records}]"))
}

fn last_record(count: usize, rest: &str) -> Schema {
    let records = doubling_records(count, rest);
    Schema::parse(Format::Avro, &format!("\"R{}\"", count - 1), &[Dependency::new("R", &records)])
        .unwrap()
}

#[test]
fn oversized_and_deep_schemas_are_refused() {
    let long = "n".repeat(500);
    for (format, text, mebibytes) in [
        (Format::Json, " ".repeat(limits::SCHEMA_BYTES_MAX + 1), 1),
        (Format::Avro, "[".repeat(100_000), 1),
        (Format::Avro, nest("{'type':'array','items':", "'int'", "}", 65), 1),
        (Format::Avro, format!("[{}0]", "0,".repeat(260_000)), 16),
        (
            Format::Avro,
            quoted(&format!(
                "{{'type':'fixed','size':1,'name':'{long}.F','aliases':[{}'a']}}",
                "'a',".repeat(20_000)
            )),
            32,
        ),
        (Format::Json, nest("{'not':", "{}", "}", 200), 1),
        (Format::Protobuf, nest("message M {", "", "}", 60_000), 1),
        (
            Format::Protobuf,
            format!("option (a) = {};", nest("{a /*}*/ <b:'>'", "", ">}", 30_000)),
            1,
        ),
        (Format::Protobuf, format!("option (a){} = 1;", ".a".repeat(60_000)), 1),
        (Format::Protobuf, "message M {}".repeat(80_000), 1),
        (Format::Protobuf, BASE64_STANDARD.encode([0x22, 0].repeat(300_000)), 2),
    ] {
        assert_too_large(mebibytes, || Schema::parse(format, &text, &[]));
    }
    let many = vec![Dependency::new("a", "{}"); limits::DEPENDENCIES_MAX + 1];
    assert_too_large(1, || Schema::parse(Format::Json, "{}", &many));
}

#[test]
fn the_deepest_schemas_that_are_allowed_fit_the_stack() {
    let depth = limits::NESTING_MAX;
    let options = format!(
        "import 'google/protobuf/descriptor.proto'; message M {{ optional M m = 1; }}
         extend google.protobuf.FileOptions {{ optional M m = 5000; }} option (m) = {};",
        nest("{m:", "{}", "}", depth - 1)
    );
    for (format, text) in [
        (Format::Avro, nest("{'type':'array','items':", "'int'", "}", depth)),
        (Format::Avro, format!("{{'type':'int','a':{}}}", nest("{'a':", "1", "}", 250))),
        (Format::Json, nest("{'properties':{'a':", "{}", "}}", depth)),
        (Format::Protobuf, nest("message M {", "", "}", 31)),
        (Format::Protobuf, options),
        (
            Format::Protobuf,
            format!(
                "/*{0}*/ //{0}\noption go_package = '{0}'; message M {{}}",
                "a ".repeat(50_000)
            ),
        ),
    ] {
        let schema = parse(format, &text);
        assert_eq!(schema.can_validate(), Ok(()));
        assert!(
            Schema::parse(format, &schema.serialized().unwrap_or(schema.normalized_text()), &[])
                .is_ok()
        );
    }
}

#[test]
fn descriptors_that_no_compiler_writes_are_refused() {
    let valid = parse(Format::Protobuf, "message M { optional bytes a = 1; map<int32, M> b = 2; }");
    let valid = BASE64_STANDARD.decode(valid.serialized().unwrap()).unwrap();
    let changes: [fn(&mut DescriptorProto); 6] = [
        |message| message.field[0].default_value = Some(r"\777".to_owned()),
        |message| message.field[0].default_value = Some(r"\xaé".to_owned()),
        |message| message.field[0].oneof_index = Some(3),
        |message| message.field[0].name = Some("a = 3; optional bytes c".to_owned()),
        |message| message.nested_type[0].field.clear(),
        |message| {
            message
                .options
                .get_or_insert_default()
                .uninterpreted_option
                .push(UninterpretedOption::default());
        },
    ];
    for change in changes {
        let mut file = FileDescriptorProto::decode(valid.as_slice()).unwrap();
        change(&mut file.message_type[0]);
        let parsed =
            Schema::parse(Format::Protobuf, &BASE64_STANDARD.encode(file.encode_to_vec()), &[]);
        assert_eq!(parsed.unwrap_err().kind(), ErrorKind::InvalidSchema);
    }
}

#[test]
fn recursive_data_is_accepted_up_to_the_limit() {
    let avro = "{'type':'record','name':'R','fields':[{'name':'a','type':['null','R']}]}";
    let schemas = [
        parse(Format::Avro, avro),
        parse(Format::Protobuf, "message M { optional M a = 1; }"),
        parse(Format::Json, "{'properties':{'a':{'$ref':'#'}}}"),
    ];
    for (schema, depth) in schemas.iter().zip([100, 100, 50]) {
        let payload = schema.encode(&nest("{'a':", "null", "}", depth), None).unwrap();
        assert!(schema.decode(&payload).is_ok());
        assert_too_large(1, || schema.encode(&nest("{'a':", "null", "}", 200), None));
    }
    assert_too_large(1, || schemas[0].decode(&vec![2; 100_000]));
    assert_too_large(1, || schemas[1].decode(&[vec![0], nest_messages(10, 2000)].concat()));
    assert_too_large(1, || schemas[1].validate(&[vec![0], vec![0x13; 100_000]].concat()));
    assert_too_large(1, || schemas[2].validate(nest("{'a':", "1", "}", 99).as_bytes()));
    let shared =
        parse(Format::Json, "{'items':{'$ref':'#'},'contains':{'$ref':'#/items'},'minItems':2}");
    assert!(shared.validate(nest("[", "", "]", 30).as_bytes()).is_err());
}

#[test]
fn small_payloads_cannot_become_large() {
    let nulls = parse(Format::Avro, "{'type':'array','items':'null'}");
    assert_too_large(1, || nulls.decode(&[0xfe, 0xff, 0xff, 0xff, 0x7f, 0]));
    assert_too_large(1, || nulls.validate(&[0xfe, 0xff, 0xff, 0xff, 0x7f, 0]));
    let (empty, defaults) = (last_record(60, ""), last_record(60, ",'default':{}"));
    assert_too_large(1, || empty.validate(&[]));
    assert_too_large(1, || defaults.encode("{}", None));

    let name = "n".repeat(500);
    let item =
        format!("{{'type':'record','name':'R','fields':[{{'name':'{name}','type':'int'}}]}}");
    let avro = parse(Format::Avro, &format!("{{'type':'array','items':{item}}}"));
    assert_too_large(16, || avro.decode(&[vec![0x80, 0x80, 0x02], vec![0; 16_385]].concat()));
    let protobuf = parse(
        Format::Protobuf,
        &format!("message M {{ repeated M m = 1; optional int32 {name} = 2; }}"),
    );
    assert_too_large(16, || protobuf.decode(&[vec![0], [10, 2, 16, 0].repeat(16_000)].concat()));
    // The first validator of a process also compiles the meta-schemas, which is no cost of a payload.
    parse(Format::Json, "{}").can_validate().unwrap();
    let (json, objects) = (parse(Format::Json, "{}"), format!("[{}1]", "{\"\":1},".repeat(60_000)));
    assert_too_large(1, || json.validate(objects.as_bytes()));
    let strings = parse(Format::Json, "{'items':{'type':'string'}}");
    let numbers = format!("[{}1]", "1,".repeat(260_000));
    assert_too_large(16, || strings.validate(numbers.as_bytes()));
}

#[test]
fn a_long_chain_of_references_is_refused() {
    let definitions = list(10_000, |n| {
        format!("'{n}':{{'allOf':[{0},{0}]}}", format_args!("{{'$ref':'#/$defs/{}'}}", n + 1))
    });
    let text = quoted(&format!("{{'$ref':'#/$defs/0','$defs':{{{definitions},'10000':{{}}}}}}"));
    assert_too_large(64, || Schema::parse(Format::Json, &text, &[]));
}

#[test]
fn exponential_work_is_refused() {
    let definitions = list(40, |n| {
        format!("'{n}':{{'allOf':[{0},{0}]}}", format_args!("{{'$ref':'#/$defs/{}'}}", n + 1))
    });
    let doubling =
        parse(Format::Json, &format!("{{'$ref':'#/$defs/0','$defs':{{{definitions},'40':{{}}}}}}"));
    assert_too_large(1, || doubling.can_validate());
    let twice = parse(Format::Json, "{'allOf':[{'items':{'$ref':'#'}},{'items':{'$ref':'#'}}]}");
    twice.can_validate().unwrap();
    assert_too_large(1, || twice.validate(nest("[", "", "]", 30).as_bytes()));

    let import = |n| format!("import public \"{n}\";");
    let files: Vec<_> = (0..60_usize)
        .map(|n| (n.to_string(), (n.saturating_sub(2)..n).map(import).collect::<String>()))
        .collect();
    let files: Vec<_> = files.iter().map(|(name, text)| Dependency::new(name, text)).collect();
    assert_too_large(1, || Schema::parse(Format::Protobuf, &import(59), &files));

    // Each level can be read as either record, and only the innermost value fails.
    let second = "{'type':'record','name':'B','fields':[{'name':'a','type':['A','B']}]}";
    let first =
        format!("{{'type':'record','name':'A','fields':[{{'name':'a','type':['A',{second}]}}]}}");
    let unions = parse(Format::Avro, &first);
    assert_too_large(1, || unions.encode(&nest("{'a':", "1", "}", 60), None));
}

#[test]
fn comparisons_are_bounded_in_work_depth_and_reasons() {
    let [reader, writer] = [",'doc':''", ""].map(|rest| last_record(60, rest));
    assert_verdict(&reader, &writer, Policy::Strict, "");
    let [reader, writer] = [",'doc':''", ""].map(|rest| last_record(400, rest));
    assert_verdict(&reader, &writer, Policy::Strict, "too complex");
    let [reader, writer] = [1, 2].map(|length| {
        let chain =
            list(400, |n| format!("'{n}':{{'properties':{{'a':{{'$ref':'#/$defs/{}'}}}}}}", n + 1));
        parse(
            Format::Json,
            &format!("{{'$ref':'#/$defs/0','$defs':{{{chain},'400':{{'minLength':{length}}}}}}}"),
        )
    });
    assert_verdict(&reader, &writer, Policy::Strict, "too complex");
    let [reader, writer] = [100, 0].map(|count| {
        let fields = list(count, |n| format!("{{'name':'f{n}','type':'int'}}"));
        parse(Format::Avro, &format!("{{'type':'record','name':'R','fields':[{fields}]}}"))
    });
    assert_eq!(reader.reads(&writer, Policy::Strict).len(), limits::REASONS_MAX);
}
