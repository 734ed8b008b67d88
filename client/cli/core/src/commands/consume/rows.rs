//! `consume -o csv`: prints records as rows, under a header that names the fields of all of them.
//!
//! Rows are held back until the columns are settled: at the end of a read that has one, and otherwise
//! after its first records. The header then also names the fields of their schemas. Another field that appears
//! later ends the read: no row is wider than the header.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _},
};

use tempfile::SpooledTempFile;
use tidemark_formats::csv::{Columns, Row, RowError, Table};
use tidemark_protocol::{PartitionIndex, batch::Record};

use crate::{exit::CliError, format::output};

/// Bytes of rows that are held in memory. More go to a temporary file.
const MEMORY_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Rows {
    /// Whether the first row names the columns.
    headers: bool,
    table: Table,
    /// The columns that the user has chosen. With these, no row is held back.
    chosen: Option<Columns>,
    /// The fields that the topics' schemas have, by topic.
    expected: BTreeMap<String, Vec<String>>,
    /// Each row's width, length and text. `None`: the columns are settled.
    held: Option<BufWriter<SpooledTempFile>>,
    held_count: u64,
    /// Whether the user knows that tombstones are left out.
    has_told: bool,
}

/// The rows that were held back.
pub(super) struct Released {
    file: BufReader<SpooledTempFile>,
    left: u64,
    table: Table,
}

impl Rows {
    pub(super) fn new(headers: bool, chosen: Option<Columns>) -> Self {
        let held = chosen.is_none().then(|| BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX)));
        let (table, expected) = Default::default();
        Self { headers, table, chosen, expected, held, held_count: 0, has_told: false }
    }

    /// Whether the header is still open, and does not have the fields of this topic's schemas yet.
    pub(super) fn awaits_fields(&self, topic: &str) -> bool {
        !self.is_settled() && !self.expected.contains_key(topic)
    }

    pub(super) fn expect(&mut self, topic: &str, fields: Vec<String>) {
        self.expected.insert(topic.to_owned(), fields);
    }

    /// Appends the header of the chosen columns, once.
    fn begin_chosen(&mut self, out: &mut Vec<u8>) -> Option<&mut Columns> {
        let chosen = self.chosen.as_mut()?;
        if std::mem::take(&mut self.headers) {
            chosen.push_header(out);
        }
        Some(chosen)
    }

    pub(super) fn is_settled(&self) -> bool {
        self.held.is_none()
    }

    /// Adds the columns of a record that will be pushed later.
    pub(super) fn plan(&mut self, record: &Record) {
        // Pushing the record reports the error.
        drop(self.table.row(record));
    }

    /// Appends the record's row, or holds it back.
    pub(super) fn push(
        &mut self,
        topic: &str,
        partition: PartitionIndex,
        record: &Record,
        out: &mut Vec<u8>,
    ) -> Result<(), CliError> {
        let place = || format!("{topic}/{partition} at offset {}", record.offset);
        let known = self.table.columns().len();
        let unfit = |why: RowError| {
            CliError::error(format!("{} {why}", place()))
                .with_hint("print all records with -o json, or some with --offset or --grep")
        };
        if let Some(chosen) = self.begin_chosen(out) {
            return chosen.push_row(topic, partition, record, out).map_err(unfit);
        }
        let row = self.table.row(record).map_err(unfit)?;
        let Some(row) = row else {
            if !std::mem::replace(&mut self.has_told, true) {
                output::note("tombstones (null values) are omitted from CSV");
            }
            return Ok(());
        };
        if let Some(held) = &mut self.held {
            hold(&row, held).map_err(|error| spool_error(&error))?;
            self.held_count += 1;
            return Ok(());
        }
        if let Some(name) = self.table.columns().get(known) {
            let message = format!("{} has the field `{name}`, which the header lacks", place());
            return Err(CliError::error(message).with_hint(
                "name the fields with --columns; with -e, and without --group, --queue and --rate, CSV has every field",
            ));
        }
        self.table.push_row(&row, out);
        Ok(())
    }

    /// Settles the columns, appends the header, and returns the rows that follow it. `None`: the columns
    /// are settled already, or no record has come yet.
    pub(super) fn settle(&mut self, out: &mut Vec<u8>) -> Result<Option<Released>, CliError> {
        self.begin_chosen(out);
        let has_records = self.held_count > 0 || !self.table.columns().is_empty();
        let Some(held) = self.held.take_if(|_| has_records) else { return Ok(None) };
        let mut file = held.into_inner().map_err(|error| spool_error(error.error()))?;
        file.rewind().map_err(|error| spool_error(&error))?;
        self.expected.values().for_each(|fields| self.table.expect(fields));
        if self.headers {
            self.table.push_header(out);
        }
        let file = BufReader::new(file);
        Ok(Some(Released { file, left: self.held_count, table: self.table.clone() }))
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        for name in self.chosen.iter().flat_map(Columns::unseen) {
            output::note(format_args!(
                "warning: no record has the top-level field `{name}`, so its column is empty"
            ));
        }
    }
}

impl Released {
    /// Appends the next row. Returns whether there was one.
    pub(super) fn push_next(&mut self, out: &mut Vec<u8>) -> Result<bool, CliError> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(false) };
        self.left = left;
        let row = self.read().map_err(|error| spool_error(&error))?;
        self.table.push_row(&row, out);
        Ok(true)
    }

    fn read(&mut self) -> io::Result<Row> {
        let width = self.read_number()?;
        let mut text = vec![0; self.read_number()?];
        self.file.read_exact(&mut text)?;
        Ok(Row { text, width })
    }

    fn read_number(&mut self) -> io::Result<usize> {
        let mut bytes = [0; size_of::<usize>()];
        self.file.read_exact(&mut bytes)?;
        Ok(usize::from_ne_bytes(bytes))
    }
}

fn hold(row: &Row, held: &mut BufWriter<SpooledTempFile>) -> io::Result<()> {
    held.write_all(&row.width.to_ne_bytes())?;
    held.write_all(&row.text.len().to_ne_bytes())?;
    held.write_all(&row.text)
}

fn spool_error(error: &io::Error) -> CliError {
    CliError::error(format!("cannot keep rows in a temporary file: {error}"))
        .with_hint("set TMPDIR to a directory with room for the output, or use -o json")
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
        let (mut rows, mut out) = (Rows::new(true, None), Vec::new());
        for record in records {
            rows.push("orders", 2, record, &mut out).map_err(|error| error.to_string())?;
        }
        let mut released = rows.settle(&mut out).unwrap().unwrap();
        while released.push_next(&mut out).unwrap() {}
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
        assert!(csv.starts_with("id,note\n1,'=1+1\n-2,"), "{csv}");
        let options = InputOptions {
            shape: Shape::Csv(CsvOptions {
                key_field: Some("id".to_owned()),
                ..Default::default()
            }),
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
    fn a_record_without_a_place_in_the_table_is_named() {
        let records = [record(7, "k", Some("{}")), record(8, "k", Some("text"))];
        let error = printed(&records).unwrap_err();
        assert!(error.contains("orders/2 at offset 8 is not a JSON object"), "{error}");
    }

    #[test]
    fn a_field_that_appears_after_the_header_is_refused() {
        let mut rows = Rows::new(true, None);
        let mut out = Vec::new();
        rows.plan(&record(0, "k", Some(r#"{"a":1}"#)));
        rows.settle(&mut out).unwrap();
        rows.push("orders", 2, &record(0, "k", Some(r#"{"a":1}"#)), &mut out).unwrap();
        let late = rows.push("orders", 2, &record(1, "k", Some(r#"{"b":2,"a":3}"#)), &mut out);
        assert!(late.unwrap_err().to_string().contains("at offset 1 has the field `b`"));
        assert_eq!(out, b"a\n1\n");
    }
}
