//! `consume -o csv`: prints the fields of JSON object values, or plain keys and values, as rows.

use tidemark_protocol::{PartitionIndex, batch::Record};

use crate::{
    exit::CliError,
    format::{
        csv::{self, Fields},
        output,
    },
};

/// Rows under the columns that the first record has.
#[derive(Clone, Debug)]
pub(super) struct Rows {
    /// Whether the first row names the columns.
    headers: bool,
    columns: Option<Columns>,
    /// Whether the user knows that tombstones are left out.
    has_told: bool,
}

#[derive(Clone, Debug)]
enum Columns {
    /// Fields of objects, in the order of the first one.
    Fields(Vec<String>),
    /// The record's key and its value.
    KeyAndValue,
}

impl Rows {
    pub(super) fn new(headers: bool) -> Self {
        Self { headers, columns: None, has_told: false }
    }

    /// Appends the record's row, after the names of the columns if it is the first.
    pub(super) fn push(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        record: &Record,
        out: &mut Vec<u8>,
    ) -> Result<(), CliError> {
        let refused = |why: &str| {
            let place = format!("{topic}/{partition} at offset {}", record.offset);
            CliError::error(format!("{place} {why}"))
                .with_hint("print all records with -o json, or some with --offset or --grep")
        };
        let text = |bytes: &'_ [u8]| {
            std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| refused("is not text"))
        };
        let Some(value) = record.value.as_deref() else {
            if !std::mem::replace(&mut self.has_told, true) {
                output::note("tombstones (null values) are omitted from CSV");
            }
            return Ok(());
        };
        let value = text(value)?;
        let object: Option<Fields<'_>> = serde_json::from_str(&value).ok();
        let columns = match (&self.columns, &object) {
            (Some(columns), _) => columns,
            (None, object) => {
                let columns = match object {
                    Some(fields) => {
                        Columns::Fields(fields.0.iter().map(|(name, _)| name.clone()).collect())
                    }
                    None => Columns::KeyAndValue,
                };
                if self.headers {
                    match &columns {
                        Columns::Fields(names) => {
                            csv::push_texts(names.iter().map(String::as_str), out);
                        }
                        Columns::KeyAndValue => csv::push_texts(["key", "value"], out),
                    }
                }
                self.columns.insert(columns)
            }
        };
        match (columns, object) {
            (Columns::KeyAndValue, _) => {
                let key = text(record.key.as_deref().unwrap_or_default())?;
                csv::push_texts([&*key, &*value], out);
            }
            (Columns::Fields(_), None) => return Err(refused("is not a JSON object")),
            (Columns::Fields(names), Some(fields)) => {
                if let Some((other, _)) = fields.0.iter().find(|(name, _)| !names.contains(name)) {
                    return Err(refused(&format!(
                        "has the field `{other}`, which the first record does not have"
                    )));
                }
                csv::push_values(names.iter().map(|name| fields.get(name)), out);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::input::{CsvOptions, InputOptions, Shape, read_records};

    fn record(offset: u64, key: &'static str, value: Option<&'static str>) -> Record {
        let (key, value) = (Some(key.into()), value.map(Into::into));
        Record { offset, timestamp_ms: 5, key, value, headers: Vec::new() }
    }

    fn printed(records: &[Record]) -> Result<String, String> {
        let (mut rows, mut out) = (Rows::new(true), Vec::new());
        for record in records {
            rows.push("orders", 2, record, &mut out).map_err(|error| error.to_string())?;
        }
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn produce_reads_the_rows_that_consume_prints() {
        let values = [
            r#"{"id":"1","note":"=1+1"}"#,
            r#"{"id":"-2","note":"'@a; b\n\"c\", d"}"#,
            r#"{"id":"é","note":"\t\rx"}"#,
        ];
        let records: Vec<_> = values.iter().map(|value| record(1, "k", Some(value))).collect();
        let csv = printed(&records).unwrap();
        assert!(csv.starts_with("id,note\n1,'=1+1\n'-2,"), "{csv}");
        let options = InputOptions {
            shape: Shape::Csv(CsvOptions {
                key_field: Some("id".to_owned()),
                ..Default::default()
            }),
            verbatim: false,
            key_delimiter: None,
            empty_is_tombstone: false,
            record_bytes_max: 1 << 20,
            literal: tidemark_formats::json::Literal::default(),
        };
        let mut read = Vec::new();
        read_records(csv.as_bytes(), &options, |chunk| {
            read.extend(chunk.records.into_iter().map(|record| record.value.unwrap()));
            true
        })
        .unwrap();
        assert_eq!(read, values);
    }

    #[test]
    fn what_has_no_place_in_the_table_is_named() {
        let text = printed(&[record(0, "k", Some("+1,2")), record(1, "", Some("{}"))]);
        assert_eq!(text.unwrap(), "key,value\nk,\"'+1,2\"\n,{}\n");
        let first = record(7, "k", Some(r#"{"a":1,"b":null}"#));
        assert_eq!(
            printed(&[first.clone(), record(8, "k", None), record(9, "k", Some(r#"{"b":-1}"#))]),
            Ok("a,b\n1,\n,-1\n".to_owned())
        );
        let error = printed(&[first.clone(), record(8, "k", Some(r#"{"c":1}"#))]).unwrap_err();
        assert!(error.contains("orders/2 at offset 8 has the field `c`"), "{error}");
        let error = printed(&[first, record(8, "k", Some("text"))]).unwrap_err();
        assert!(error.contains("is not a JSON object"), "{error}");
    }
}
