//! Splits input into records for `produce`: by delimiter, as JSON, as CSV, or a whole file as one
//! record.
//!
//! Values are slices of the input. Raw input is not trimmed or decoded, so `consume` with the same
//! delimiter prints the same bytes; [`text::decode`] says which input is text. Memory is bounded by
//! [`CHUNK_BYTES`] and the largest record.

mod columns;
mod csv;
mod document;
mod json;
mod kcat;
mod preamble;
mod remark;
mod text;

use std::io::{self, Read};

use bytes::{Buf as _, Bytes, BytesMut};
use memchr::memmem;
pub(crate) use tidemark_formats::json::{InputRecord, Literal};

use document::{Part, Scanner};
pub(crate) use remark::Remark;
use text::Decoded;
pub use text::read_text;

/// Most bytes read from the input at once.
const CHUNK_BYTES: usize = 256 << 10;
/// The buffer grows by this. It stays in memory until its last record is dropped.
const BUFFER_BYTES: usize = 1 << 20;
/// Minimum free space for a read.
const ROOM_BYTES_MIN: usize = 16 << 10;
/// The bytes at the start of a text in which UTF-16 and UTF-32 have a NUL.
const HEAD_BYTES: usize = 4;
/// The header of a table is looked for within so many bytes.
const PREAMBLE_BYTES_MAX: usize = 4 << 20;

/// How to split the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Each line is a record. With keys or tombstones, `\r\n` ends a line, too.
    Lines,
    /// Records end with these bytes; the last one may lack them.
    Delimited(Vec<u8>),
    /// JSON objects that describe records.
    JsonRecords,
    /// JSON objects that are values; this field of them is the key.
    JsonValues(String),
    /// A header row, and a row for each record. A column may be the key.
    Csv(CsvOptions),
    /// The whole input is one value.
    Whole,
}

/// How to read a table. What is `None` is detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CsvOptions {
    pub separator: Option<u8>,
    /// The line with the column names, from 1.
    pub header_line: Option<u64>,
    /// Whether quotation marks enclose fields, or are ordinary characters.
    pub has_quoting: bool,
    /// The column of the key; `None`: records have no key.
    pub key_field: Option<String>,
}

impl Default for CsvOptions {
    fn default() -> Self {
        Self { separator: None, header_line: None, has_quoting: true, key_field: None }
    }
}

/// How to read the input.
#[derive(Clone, Debug)]
pub(crate) struct InputOptions {
    pub shape: Shape,
    /// Splits a record into key and value at its first occurrence. Blank lines are skipped.
    pub key_delimiter: Option<Vec<u8>>,
    /// An empty value becomes a tombstone.
    pub empty_is_tombstone: bool,
    /// Largest record in bytes, without its delimiter.
    pub record_bytes_max: usize,
    /// The parts of JSON records that a schema encodes.
    pub literal: Literal,
}

/// The result of one read.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    pub records: Vec<InputRecord>,
    /// Bytes read, delimiters included.
    pub bytes: u64,
    pub remarks: Vec<Remark>,
}

/// Why reading stopped. `record` and `line` count from 1.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InputError {
    #[error("cannot read: {0}")]
    Io(io::Error),
    #[error("record {record} is larger than {limit} bytes")]
    TooLarge { record: u64, limit: usize },
    #[error("record {record} has no key delimiter")]
    NoKey { record: u64 },
    #[error("line {line}: {detail}")]
    Text { line: u64, detail: String },
    #[error(transparent)]
    NotText(io::Error),
    /// The receiver of the records wants no more.
    #[error("stopped")]
    Stopped,
}

impl From<io::Error> for InputError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::NotText(error),
            _ => Self::Io(error),
        }
    }
}

/// Reads all of `reader` and passes the records of each read to `emit`, which may block, and
/// returns false to stop.
pub(crate) fn read_records(
    reader: impl Read,
    options: &InputOptions,
    mut emit: impl FnMut(Chunk) -> bool,
) -> Result<(), InputError> {
    let Decoded { mut reader, mut remark, is_text } = text::decode(reader, options)?;
    let mut splitter = Splitter::new(options);
    let mut at_end = false;
    while !at_end || splitter.has_rows_left {
        let mut chunk = Chunk { remarks: Vec::from_iter(remark.take()), ..Chunk::default() };
        if !splitter.has_rows_left {
            chunk.bytes = splitter.fill(&mut reader)? as u64;
            at_end = chunk.bytes == 0;
        }
        // A delimiter may be a NUL.
        let is_delimited = matches!(options.shape, Shape::Delimited(_));
        if options.shape == Shape::JsonRecords || (is_text && !is_delimited) {
            tidemark_text::refuse_nul(&splitter.head)?;
        }
        let is_first = splitter.records == 0;
        let outcome = splitter.drain(at_end, &mut chunk);
        if is_first && keeps_carriage_return(options, &chunk.records) {
            chunk.remarks.push(Remark::CarriageReturns);
        }
        // Records before a bad one are valid.
        if !emit(chunk) {
            return Err(InputError::Stopped);
        }
        outcome?;
    }
    Ok(())
}

/// Whether the first of these lines has a `\r` at the end of its value. In JSON, which a schema
/// encodes, that means nothing.
fn keeps_carriage_return(options: &InputOptions, records: &[InputRecord]) -> bool {
    let first = records.first().and_then(|record| record.value.as_ref());
    options.shape == Shape::Lines
        && !options.literal.value
        && first.is_some_and(|value| value.ends_with(b"\r"))
}

struct Splitter<'a> {
    options: &'a InputOptions,
    /// `None`: the whole input is one record, or has no delimiter.
    finder: Option<memmem::Finder<'a>>,
    key_finder: Option<memmem::Finder<'a>>,
    /// For a table, once its header is found.
    rows: Option<csv::Rows>,
    /// Whether the buffer may have complete rows that did not fit into the last chunk.
    has_rows_left: bool,
    /// The first [`HEAD_BYTES`] of the input.
    head: Vec<u8>,
    /// For JSON that is not one object a line.
    document: Option<Scanner>,
    buffer: BytesMut,
    /// Bytes at the start of the buffer that contain no delimiter.
    searched: usize,
    /// Records found so far; with JSON, lines.
    records: u64,
    /// Whether a line with JSON was found.
    has_begun: bool,
}

impl<'a> Splitter<'a> {
    fn new(options: &'a InputOptions) -> Self {
        let finder = match &options.shape {
            Shape::Delimited(delimiter) => Some(memmem::Finder::new(delimiter)),
            Shape::Lines | Shape::JsonRecords | Shape::JsonValues(_) => {
                Some(memmem::Finder::new("\n"))
            }
            Shape::Csv(_) | Shape::Whole => None,
        };
        let key_finder = options.key_delimiter.as_deref().map(memmem::Finder::new);
        Self {
            options,
            finder,
            key_finder,
            rows: None,
            has_rows_left: false,
            head: Vec::new(),
            document: None,
            buffer: BytesMut::new(),
            searched: 0,
            records: 0,
            has_begun: false,
        }
    }

    /// Reads once, up to [`CHUNK_BYTES`]; 0 is the end of the input.
    fn fill(&mut self, reader: &mut impl Read) -> io::Result<usize> {
        let old = self.buffer.len();
        if self.buffer.capacity() - old < ROOM_BYTES_MIN {
            self.buffer.reserve(BUFFER_BYTES);
        }
        self.buffer.resize(self.buffer.capacity().min(old + CHUNK_BYTES), 0);
        let result = loop {
            match reader.read(&mut self.buffer[old..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => break result,
            }
        };
        self.buffer.truncate(old + result.as_ref().copied().unwrap_or(0));
        self.head.extend(self.buffer[old..].iter().take(HEAD_BYTES - self.head.len()));
        result
    }

    /// Takes all complete records out of the buffer; at the end of the input, also the rest.
    fn drain(&mut self, at_end: bool, chunk: &mut Chunk) -> Result<(), InputError> {
        if let Shape::Csv(options) = &self.options.shape {
            return self.drain_rows(options, at_end, chunk);
        }
        let records = &mut chunk.records;
        if self.document.is_some() {
            return self.drain_document(at_end, records);
        }
        if let Some(finder) = self.finder.clone() {
            while let Some(found) = finder.find(&self.buffer[self.searched..]) {
                let end = self.searched + found;
                if self.begins_document(end) {
                    return self.drain_document(at_end, records);
                }
                let raw = self.buffer.split_to(end).freeze();
                self.buffer.advance(finder.needle().len());
                self.searched = 0;
                self.record(raw, records)?;
            }
            // A delimiter may be split between two reads.
            self.searched = self.buffer.len().saturating_sub(finder.needle().len() - 1);
        }
        let whole = self.finder.is_none();
        if at_end && (!self.buffer.is_empty() || (whole && self.records == 0)) {
            if self.begins_document(self.buffer.len()) {
                return self.drain_document(at_end, records);
            }
            self.refuse_carriage_returns()?;
            let raw = self.buffer.split().freeze();
            self.record(raw, records)?;
        } else if self.buffer.len() > self.options.record_bytes_max {
            if self.begins_document(self.buffer.len()) {
                return self.drain_document(at_end, records);
            }
            return Err(self.too_large());
        }
        Ok(())
    }

    /// Refuses keyed lines that all end with a lone `\r`, which would become a single record.
    fn refuse_carriage_returns(&self) -> Result<(), InputError> {
        let is_keyed = self.options.shape == Shape::Lines && self.key_finder.is_some();
        if is_keyed && self.records == 0 && self.buffer.trim_ascii_end().contains(&b'\r') {
            let detail = r"it contains \r; pass -D '\r' if that ends the lines, or else -D '\n'";
            return Err(InputError::Text { line: 1, detail: detail.to_owned() });
        }
        Ok(())
    }

    /// Whether this is the first line of JSON that is not one object a line. Remembers it.
    fn begins_document(&mut self, line_bytes: usize) -> bool {
        let is_json = matches!(self.options.shape, Shape::JsonRecords | Shape::JsonValues(_));
        let begins =
            is_json && !self.has_begun && document::is_document(&self.buffer[..line_bytes]);
        if begins {
            self.document = Some(Scanner::default());
        }
        begins
    }

    /// Takes the objects of a JSON document.
    fn drain_document(
        &mut self,
        at_end: bool,
        records: &mut Vec<InputRecord>,
    ) -> Result<(), InputError> {
        loop {
            let scanner = self.document.as_mut().expect("the caller has found a document");
            let line = self.records + 1;
            let count_lines = |bytes: &[u8]| memchr::memchr_iter(b'\n', bytes).count() as u64;
            match scanner.next(&self.buffer) {
                Ok(Part::Between(bytes)) => {
                    self.records += count_lines(&self.buffer[..bytes]);
                    self.buffer.advance(bytes);
                }
                Ok(Part::Object(bytes)) => {
                    let raw = self.buffer.split_to(bytes).freeze();
                    self.records += count_lines(&raw);
                    records.push(self.json(&raw, line)?);
                }
                Ok(Part::Unfinished) if at_end && !scanner.is_complete() => {
                    let detail = "the input ends in the middle of the record that starts here; is the \
                         file complete?";
                    return Err(InputError::Text { line, detail: detail.to_owned() });
                }
                Ok(Part::Unfinished) if self.buffer.len() > self.options.record_bytes_max => {
                    let detail = format!("larger than {} bytes", self.options.record_bytes_max);
                    return Err(InputError::Text { line, detail });
                }
                Ok(Part::Unfinished) => return Ok(()),
                Err(detail) => return Err(InputError::Text { line, detail }),
            }
        }
    }

    /// Takes the rows of a table.
    fn drain_rows(
        &mut self,
        options: &CsvOptions,
        at_end: bool,
        chunk: &mut Chunk,
    ) -> Result<(), InputError> {
        if self.rows.is_none() {
            let is_complete = at_end || self.buffer.len() >= PREAMBLE_BYTES_MAX;
            let has_schema = self.options.literal.value;
            let Some(start) = preamble::find(&self.buffer, is_complete, options, has_schema)?
            else {
                return Ok(());
            };
            if start.offset == self.buffer.len() && !at_end {
                let detail = format!("no header within the first {PREAMBLE_BYTES_MAX} bytes");
                return Err(InputError::Text { line: 1, detail });
            }
            let preamble = self.buffer.split_to(start.offset);
            self.rows = Some(csv::Rows::new(start.separator, options, &preamble));
            chunk.remarks.extend(start.remark);
        }
        let rows = self.rows.as_mut().expect("the header was just found");
        // Each record repeats the names of the columns, so it can be far larger than its row.
        let mut value_bytes = 0;
        loop {
            self.has_rows_left = value_bytes >= BUFFER_BYTES;
            if self.has_rows_left || (self.buffer.is_empty() && !at_end) {
                return Ok(());
            }
            let known_remarks = rows.remarks().len();
            let (taken, record) = rows
                .next(&self.buffer)
                .map_err(|detail| InputError::Text { line: rows.line(), detail })?;
            self.buffer.advance(taken);
            chunk.remarks.extend_from_slice(&rows.remarks()[known_remarks..]);
            if rows.unfinished_bytes() > self.options.record_bytes_max {
                let detail = csv::UNCLOSED.to_owned();
                return Err(InputError::Text { line: rows.line(), detail });
            }
            let is_end = taken == 0 && record.is_none();
            self.records += u64::from(record.is_some());
            value_bytes += record.as_ref().and_then(|it| it.value.as_ref()).map_or(0, Bytes::len);
            chunk.records.extend(record);
            if is_end {
                return Ok(());
            }
        }
    }

    fn too_large(&self) -> InputError {
        InputError::TooLarge { record: self.records + 1, limit: self.options.record_bytes_max }
    }

    fn json(&self, object: &[u8], line: u64) -> Result<InputRecord, InputError> {
        let parsed = match &self.options.shape {
            Shape::JsonValues(key_field) => json::keyed_value(object, key_field),
            _ => json::parse(object, self.options.literal),
        };
        parsed.map_err(|detail| InputError::Text { line, detail })
    }

    fn record(&mut self, mut raw: Bytes, records: &mut Vec<InputRecord>) -> Result<(), InputError> {
        if raw.len() > self.options.record_bytes_max {
            return Err(self.too_large());
        }
        self.records += 1;
        if matches!(self.options.shape, Shape::JsonRecords | Shape::JsonValues(_)) {
            // Blank lines between JSON objects are ignored.
            if !raw.trim_ascii().is_empty() {
                self.has_begun = true;
                records.push(self.json(&raw, self.records)?);
            }
            return Ok(());
        }
        let is_raw = self.key_finder.is_none() && !self.options.empty_is_tombstone;
        if self.options.shape == Shape::Lines && !is_raw && raw.ends_with(b"\r") {
            raw.truncate(raw.len() - 1);
        }
        let (key, value) = match &self.key_finder {
            // A value that a schema encodes is JSON, and so never blank.
            None if self.options.literal.value
                && !self.options.empty_is_tombstone
                && raw.trim_ascii().is_empty() =>
            {
                return Ok(());
            }
            None => (None, raw),
            Some(finder) => match finder.find(&raw) {
                Some(at) => (Some(raw.slice(..at)), raw.slice(at + finder.needle().len()..)),
                // Many editors leave a blank last line.
                None if raw.trim_ascii().is_empty() => return Ok(()),
                None => return Err(InputError::NoKey { record: self.records }),
            },
        };
        let tombstone = self.options.empty_is_tombstone && value.is_empty();
        records.push(InputRecord {
            key,
            value: (!tombstone).then_some(value),
            ..InputRecord::default()
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests;
