//! Schemas and records of the three formats.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod avro;
mod cells;
#[expect(unreachable_pub, reason = "a library for the fuzz targets")]
#[path = "../../fuzz/entry.rs"]
mod entry;
mod generate;
mod hostile;
mod java;
mod json;
mod mutations;
mod protobuf;
mod wire;

use tidemark_schema::{Format, Policy, Schema};

/// The tests write JSON and `.proto` text with single quotes.
fn quoted(text: &str) -> String {
    text.replace('\'', "\"")
}

#[track_caller]
fn parse(format: Format, text: &str) -> Schema {
    Schema::parse(format, &quoted(text), &[]).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl ToString>, words: &str) {
    let message = result.map_err(|error| error.to_string()).unwrap_err();
    assert!(message.contains(words), "{message:?} lacks {words:?}");
}

/// `words` are part of a reason, or empty if the reader reads the writer.
#[track_caller]
fn assert_verdict(reader: &Schema, writer: &Schema, policy: Policy, words: &str) {
    let reasons: Vec<_> = reader.reads(writer, policy).iter().map(ToString::to_string).collect();
    let is_expected = match words {
        "" => reasons.is_empty(),
        _ => reasons.iter().any(|reason| reason.contains(words)),
    };
    assert!(
        is_expected,
        "expected {words:?}, got {reasons:?}\n{}\n{}",
        reader.text(),
        writer.text()
    );
}

/// A record for [`entry::sample`], as `decode` prints it.
fn sample_record(format: Format) -> String {
    quoted(match format {
        Format::Avro => {
            "{'id':9223372036854775807,'note':'é\\n','state':'PAID','price':'-12.50',\
             'at':'2026-01-31T12:30:00.000001Z','day':'1969-12-31','hash':'/wA=',\
             'weights':{'a':[1.5,'NaN']},'ratio':0.1,'gift':true,'next':null}"
        }
        Format::Protobuf => {
            "{'id':18446744073709551615,'note':'','state':'PAID','lines':{'-1':{'count':-2,\
             'code':'AQI='}},'weights':[0.0,'-Infinity'],'gift':{},'at':'1969-12-31T23:59:59.5Z',\
             'wait':'-0.25s','extra':{'a':[null,1.5,'b',{'c':true}]},'limit':0,'next':{'card':0}}"
        }
        Format::Json => {
            "{'state':'NEW','id':18446744073709551615,'lines':[1,2.50],'next':{'id':1}}"
        }
    })
}

#[test]
fn a_record_of_each_format_round_trips() {
    for format in Format::ALL {
        let (schema, record) = (entry::sample(format), sample_record(format));
        let payload = schema.encode(&record, None).unwrap();
        assert_eq!(schema.validate(&payload), Ok(()));
        assert_eq!(schema.decode(&payload).unwrap(), record);
        assert!(schema.validate(&payload[..payload.len() - 1]).is_err());
        assert!(schema.validate(&[&payload[..], &[7]].concat()).is_err());
        assert_refused(schema.encode(&quoted("{'id':true}"), None), "at /id: ");
    }
}

#[test]
fn another_format_is_incompatible() {
    let [avro, json] =
        [Format::Avro, Format::Json].map(|format| parse(format, "{'type':'string'}"));
    assert_verdict(&avro, &json, Policy::Strict, "the reader is AVRO and the writer JSON");
}

#[test]
fn a_schema_can_be_shared_between_threads() {
    let schema = entry::sample(Format::Json);
    std::thread::scope(|scope| scope.spawn(|| schema.can_validate()).join().unwrap()).unwrap();
}
