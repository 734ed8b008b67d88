//! Records as a table: the fields of JSON object values, or else keys and values.
//!
//! Every field of every record has a column. Columns are only appended, so a row that was made before a
//! column was known is completed by padding it.

use std::collections::HashMap;

use tidemark_protocol::batch::Record;

use super::{Fields, end_row, push_cells, push_texts, to_cell, value_cell};

/// The limit of common spreadsheets.
const COLUMNS_MAX: usize = 16_384;

/// The columns of the records seen so far.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// The first record with a value decides it.
    layout: Option<Layout>,
    columns: Vec<String>,
    indexes: HashMap<String, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    Fields,
    KeyAndValue,
}

/// A record's cells, up to the last column that was known when the row was made.
#[derive(Clone, Debug)]
pub struct Row {
    /// The quoted cells with their separators, without a line end.
    pub text: Vec<u8>,
    pub width: usize,
}

/// Why a record has no place in the table. The message continues a sentence that names the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    #[error("is not text")]
    NotText,
    #[error("is not a JSON object, unlike the first record")]
    NotObject,
    #[error("is not a JSON object, so it has no fields")]
    NoFields,
    #[error("needs more than {COLUMNS_MAX} columns")]
    TooWide,
}

impl Table {
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Makes the record's row, and adds columns for its new fields. A tombstone has no row.
    pub fn row(&mut self, record: &Record) -> Result<Option<Row>, RowError> {
        let Some(value) = record.value.as_deref() else { return Ok(None) };
        let value = str::from_utf8(value).map_err(|_| RowError::NotText)?;
        let object: Option<Fields<'_>> = serde_json::from_str(value).ok();
        let layout = if object.is_some() { Layout::Fields } else { Layout::KeyAndValue };
        let mut text = Vec::with_capacity(value.len());
        match (*self.layout.get_or_insert(layout), object) {
            (Layout::KeyAndValue, _) => {
                let key = record.key.as_deref().unwrap_or_default();
                let key = str::from_utf8(key).map_err(|_| RowError::NotText)?;
                self.column("key")?;
                self.column("value")?;
                push_cells([key, value].into_iter().map(to_cell), &mut text);
            }
            (Layout::Fields, None) => return Err(RowError::NotObject),
            (Layout::Fields, Some(fields)) => {
                let mut values = vec![None; self.columns.len()];
                for (name, value) in &fields.0 {
                    let index = self.column(name)?;
                    values.resize(self.columns.len(), None);
                    values[index] = Some(*value);
                }
                push_cells(values.into_iter().map(value_cell), &mut text);
            }
        }
        Ok(Some(Row { text, width: self.columns.len() }))
    }

    /// Adds columns for fields that later records may have, unless values are no objects.
    pub fn expect(&mut self, fields: &[String]) {
        let has_fields = self.layout == Some(Layout::Fields);
        for field in fields.iter().filter(|_| has_fields) {
            // A record that has a field beyond the limit reports it.
            self.column(field).ok();
        }
    }

    /// Appends the line that names the columns, if there are any.
    pub fn push_header(&self, out: &mut Vec<u8>) {
        if !self.columns.is_empty() {
            push_texts(self.columns.iter().map(String::as_str), out);
        }
    }

    /// Appends the row as a line, with an empty cell for each column that was added since it was made.
    pub fn push_row(&self, row: &Row, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&row.text);
        let padding = self.columns.len().saturating_sub(row.width.max(1));
        out.resize(out.len() + padding, b',');
        end_row(begin, out);
    }

    /// The index of the column with this name, which is added if it is new.
    fn column(&mut self, name: &str) -> Result<usize, RowError> {
        if let Some(index) = self.indexes.get(name) {
            return Ok(*index);
        }
        let index = self.columns.len();
        if index == COLUMNS_MAX {
            return Err(RowError::TooWide);
        }
        self.columns.push(name.to_owned());
        self.indexes.insert(name.to_owned(), index);
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn csv(values: &[Option<&str>]) -> Result<String, RowError> {
        let mut table = Table::default();
        let mut rows = Vec::new();
        for value in values {
            let key = Some(Bytes::from_static(b"k"));
            let value = value.map(|text| Bytes::copy_from_slice(text.as_bytes()));
            let record = Record { offset: 0, timestamp_ms: 0, key, value, headers: Vec::new() };
            rows.extend(table.row(&record)?);
        }
        let mut out = Vec::new();
        table.push_header(&mut out);
        for row in &rows {
            table.push_row(row, &mut out);
        }
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn every_field_of_every_record_has_a_column() {
        let values =
            [Some("{}"), Some(r#"{"a":1,"b":null}"#), None, Some(r#"{"c":"-2.50","a":-1}"#)];
        assert_eq!(csv(&values).unwrap(), "a,b,c\n,,\n1,,\n-1,,-2.50\n");
    }

    #[test]
    fn other_values_follow_their_keys() {
        assert_eq!(csv(&[Some("+1,2"), Some("{}")]).unwrap(), "key,value\nk,\"'+1,2\"\nk,{}\n");
    }

    #[test]
    fn a_record_without_a_place_is_refused() {
        assert_eq!(csv(&[Some("{}"), Some("text")]), Err(RowError::NotObject));
        let fields: Vec<_> = (0..=COLUMNS_MAX).map(|name| format!("\"{name}\":0")).collect();
        assert_eq!(csv(&[Some(&format!("{{{}}}", fields.join(",")))]), Err(RowError::TooWide));
    }
}
