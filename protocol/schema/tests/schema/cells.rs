//! The cells of a table get the types of their fields.

use tidemark_schema::{Format, Schema};

use super::{parse, quoted};

/// A schema of each format, whose field `x` has this kind.
fn schemas(avro: &str, protobuf: &str, json: &str) -> [Schema; 3] {
    [
        parse(
            Format::Avro,
            &format!("{{'type':'record','name':'R','fields':[{{'name':'x',{avro}}}]}}"),
        ),
        parse(Format::Protobuf, &format!("syntax = 'proto3'; message R {{ {protobuf} x = 1; }}")),
        parse(
            Format::Json,
            &format!("{{'properties':{{'x':{{'$ref':'#/$defs/x'}}}},'$defs':{{'x':{json}}}}}"),
        ),
    ]
}

/// `expected` is the JSON that must give the same record as the cell, or empty if the cell is refused.
#[track_caller]
fn check(schemas: &[Schema], cell: &str, expected: &str) {
    for schema in schemas {
        let typed = schema.type_cells(&quoted(&format!("{{'x':'{cell}'}}")), None);
        let wanted =
            (!expected.is_empty()).then(|| schema.encode(&quoted(expected), None).unwrap());
        assert_eq!(
            typed.and_then(|it| schema.encode(&it, None)).ok(),
            wanted,
            "{cell:?} for {}",
            schema.format()
        );
    }
}

#[test]
fn numbers_are_taken_as_spreadsheets_write_them_and_are_never_rounded() {
    let doubles = schemas("'type':'double'", "double", "{'type':'number'}");
    for (cell, json) in
        [("12.5", "12.5"), (" +007 ", "7"), ("-.5", "-0.5"), ("5.", "5"), ("1E3", "1E3")]
    {
        check(&doubles, cell, &format!("{{'x':{json}}}"));
    }
    for cell in ["12,5", ".", "-", "1e", "0x10", "1 2", "--1", "twelve"] {
        check(&doubles, cell, "");
    }
    let longs = schemas("'type':'long'", "int64", "{'type':'integer'}");
    check(&longs, "9007199254740993", "{'x':9007199254740993}");
    check(&longs, "1.5", "");
    check(&longs, "25.000", "");
    check(&longs, "25.0", "{'x':25.0}");
    let decimal = "'type':{'type':'bytes','logicalType':'decimal','precision':9}";
    let others = schemas(decimal, "uint32", "{'enum':[25,25000]}");
    check(&others, "25000", "{'x':25000}");
    check(&others, "25.000", "");
}

#[test]
fn text_stays_as_it_is() {
    let texts = schemas("'type':['double','string']", "string", "{'type':['number','string']}");
    for cell in ["007", " true ", "[1]", ""] {
        check(&texts, cell, &format!("{{'x':'{cell}'}}"));
    }
}

#[test]
fn an_empty_cell_is_null_or_the_default() {
    let optional =
        schemas("'type':['null','string']", "optional string", "{'type':['null','string']}");
    check(&optional, "", "{'x':null}");
    check(&schemas("'type':'int','default':7", "int32", "{'type':'integer'}"), " ", "{}");
}

#[test]
fn booleans_and_structures_are_parsed() {
    let booleans = schemas("'type':'boolean'", "bool", "{'type':'boolean'}");
    check(&booleans, "TRUE", "{'x':true}");
    check(&booleans, "yes", "");
    let lists =
        schemas("'type':{'type':'array','items':'int'}", "repeated int32", "{'type':'array'}");
    check(&lists, "[1, 2]", "{'x':[1,2]}");
    check(&lists, "[1, 2", "");
}

#[test]
fn a_column_names_its_field_in_any_case() {
    for schema in schemas("'type':'long'", "int64", "{'type':'integer'}") {
        let typed = |row| schema.type_cells(&quoted(row), None).unwrap().replace('"', "'");
        assert_eq!(typed("{'X':'7'}"), "{'x':7}");
        assert_eq!(typed("{'X':'7','x':'8'}"), "{'X':'7','x':8}");
    }
}

#[test]
fn blanks_around_a_date_do_not_count() {
    let dates = schemas("'type':{'type':'int','logicalType':'date'}", "string", "{}");
    check(&dates[..1], " 2026-02-14", "{'x':'2026-02-14'}");
}
