//! JSON Schema: stored text, references, validation and compatibility.

use tidemark_schema::{Dependency, ErrorKind, Format, Policy, Schema};

use crate::{assert_refused, assert_verdict, quoted};

const DRAFT_4: &str = "'$schema':'http://json-schema.org/draft-04/schema#'";
const DRAFT_2020: &str = "'$schema':'https://json-schema.org/draft/2020-12/schema'";

fn parse(keywords: &str) -> Schema {
    crate::parse(Format::Json, &format!("{{{keywords}}}"))
}

#[test]
fn text_is_minified_and_keeps_its_order() {
    let schema = parse(" 'type': 'number',\n 'default': {'b': 1.50, 'a': '\\u00e9'} ");
    assert_eq!(schema.text(), quoted("{'type':'number','default':{'b':1.50,'a':'é'}}"));
    assert_eq!(schema.normalized_text(), quoted("{'default':{'a':'é','b':1.50},'type':'number'}"));
    assert_eq!(
        schema.decode(b" {\"b\" : \"\\\" \",\n\"a\":1.0}").unwrap(),
        r#"{"b":"\" ","a":1.0}"#
    );
    assert_refused(schema.decode(b"1 2"), "invalid JSON");
}

#[test]
fn each_draft_has_its_own_keywords() {
    let beside = "'$ref':'#/definitions/a','minimum':5,'definitions':{'a':{'type':'integer'}}";
    for (keywords, valid, invalid) in [
        (beside, "1", "1.5"),
        (&format!("{DRAFT_2020},{beside}"), "5", "1"),
        (&format!("{DRAFT_4},'minimum':1,'exclusiveMinimum':true"), "2", "1"),
        ("'items':[{'type':'null'}],'additionalItems':false", "[null]", "[null,1]"),
        ("'dependencies':{'a':['b'],'b':{'maxProperties':2}}", "{'a':1,'b':1}", "{'a':1}"),
        ("'const':1.0,'format':'email'", "1", "2"),
        ("'patternProperties':{'\\\\d':{'maximum':2},'[0-9]':{'minimum':1}}", "{'0':1}", "{'0':0}"),
        ("'pattern':'^\\\\d$'", "'1'", "'١'"),
    ] {
        let schema = parse(keywords);
        assert_eq!(schema.validate(quoted(valid).as_bytes()), Ok(()), "{keywords}");
        let error = schema.validate(quoted(invalid).as_bytes()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData, "{keywords}");
    }
}

#[test]
fn references_resolve_to_dependencies_and_are_never_fetched() {
    let file = format!("file://{}/fuzz/corpus/json_schema/order", env!("CARGO_MANIFEST_DIR"));
    assert_refused(
        Schema::parse(Format::Json, &format!(r#"{{"$ref":"{file}"}}"#), &[]),
        "never fetched",
    );
    let text =
        quoted("{'$id':'https://shop.example/a','items':{'$ref':'b.json#/definitions/b%20c'}}");
    let [string, null] = ["string", "null"].map(|name| {
        let other = quoted(&format!("{{'definitions':{{'b c':{{'type':'{name}'}}}}}}"));
        Schema::parse(Format::Json, &text, &[Dependency::new("b.json", &other)]).unwrap()
    });
    assert_eq!(null.validate(b"[null]"), Ok(()));
    assert_refused(string.validate(b"[null]"), "at /0: want string");
    assert_verdict(&string, &null, Policy::Strict, "at /items: the writer allows the type `null`");
}

#[test]
fn some_schemas_register_but_cannot_validate() {
    assert_refused(parse("'pattern':'(?=a)'").can_validate(), "lookaround");
    assert_refused(parse("'$ref':'#'").can_validate(), "circular");
    assert_refused(
        parse("'$ref':'http://json-schema.org/draft-07/schema#'").validate(b"1"),
        "meta-schema",
    );
    let invalid = Schema::parse(Format::Json, &quoted("{'properties':{'a':{'type':'text'}}}"), &[]);
    assert_refused(invalid, "at /properties/a: `type` must be");
}

#[test]
fn a_reader_must_not_be_narrower() {
    let nullable = "'oneOf':[{'type':'null'},{'type':'string'}]";
    // The first of each pair is strictly wider.
    for (wide, narrow, words) in [
        ("'type':'number'", "'type':'integer'", "type `number`"),
        ("'type':['null','string']", "'type':'string'", "type `null`"),
        ("'enum':[1,2]", "'const':1.0", "lacks 2"),
        ("'type':'string'", "'enum':['a']", "`enum`"),
        ("'minimum':1", "'exclusiveMinimum':1", "`exclusiveMinimum`"),
        ("'maximum':9007199254740993", "'maximum':9007199254740992", "`maximum`"),
        ("'multipleOf':0.1", "'multipleOf':0.3", "`multipleOf`"),
        ("'maxLength':2", "'maxLength':1", "`maxLength`"),
        ("", "'pattern':'a'", "`pattern`"),
        ("", "'uniqueItems':true", "`uniqueItems`"),
        ("'items':{'minItems':1}", "'items':{'minItems':2}", "at /items: the reader's `minItems`"),
        ("'items':[{}]", "'items':[{}],'additionalItems':false", "no value"),
        ("", "'contains':{'type':'null'}", "`contains`"),
        ("", "'required':['a']", "only the reader requires `a`"),
        ("", "'additionalProperties':false", "closed"),
        ("", "'dependencies':{'a':['b']}", "`dependencies`"),
        ("'not':{'type':'integer'}", "'not':{'type':'number'}", "`not`"),
        ("'not':{'const':'a'}", "'type':'null'", "type"),
        (
            "'if':{'minimum':1},'then':{'maximum':5}",
            "'if':{'minimum':1},'then':{'maximum':4}",
            "at /then",
        ),
        ("'allOf':[{'minimum':1}]", "'allOf':[{'maximum':2},{'minimum':1}]", "`maximum`"),
        (nullable, "'type':'string'", "type `null`"),
        (nullable, "'oneOf':[{'type':'null'},{'type':'string','minLength':1}]", "`minLength`"),
        (nullable, "'type':['null','string'],'minLength':1", "`minLength`"),
        (
            "'anyOf':[{'minimum':1},{'maximum':2}]",
            "'oneOf':[{'minimum':1},{'maximum':2}]",
            "keep `anyOf`",
        ),
        ("'items':{'$ref':'#'},'maxItems':2", "'items':{'$ref':'#'},'maxItems':1", "`maxItems`"),
    ] {
        for policy in [Policy::Strict, Policy::Lenient] {
            assert_verdict(&parse(wide), &parse(narrow), policy, "");
            assert_verdict(&parse(narrow), &parse(wide), policy, words);
        }
    }
}

#[test]
fn a_wide_union_can_grow() {
    let [reader, writer] = [301, 300].map(|count| {
        let branch = |n| {
            format!(
                "{{'type':'object','properties':{{'a':{{'const':{n}}},'b':{{'type':'null'}}}}}}"
            )
        };
        parse(&format!("'oneOf':[{}]", (0..count).map(branch).collect::<Vec<_>>().join(",")))
    });
    assert_verdict(&reader, &writer, Policy::Strict, "");
}

#[test]
fn properties_depend_on_whether_the_object_is_open() {
    let (open, closed) = ("'properties':{'a':{'type':'string'}}", "'additionalProperties':false");
    let both = format!("{open},{closed}");
    let behind =
        "'$ref':'#/definitions/a','definitions':{'a':{'properties':{'a':{'type':'null'}}}}";
    for (reader, writer, strict, lenient) in [
        (open, "", "at /a: the reader adds the property `a` to an open object", ""),
        ("", open, "", ""),
        (&both, closed, "", ""),
        (closed, &both, "closed and lacks the writer's property `a`", ""),
        (closed, &format!("{both},'required':['a']"), "closed", "closed"),
        (&format!("{open},'required':['a']"), "", "requires", "requires"),
        ("'properties':{'a':{'default':1}},'required':['a']", open, "", ""),
        (open, behind, "type `null`", "type `null`"),
        (open, "'patternProperties':{'^a':{'type':'string'}}", "", ""),
        (open, "'additionalProperties':{'type':'null'}", "type `null`", "type `null`"),
    ] {
        assert_verdict(&parse(reader), &parse(writer), Policy::Strict, strict);
        assert_verdict(&parse(reader), &parse(writer), Policy::Lenient, lenient);
    }
}
