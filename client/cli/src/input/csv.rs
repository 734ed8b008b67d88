//! CSV with a header row: each further row becomes a JSON object with the columns as fields.

use std::collections::BTreeSet;

use bytes::Bytes;
use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

use super::{InputRecord, json::not_utf8};
use crate::csv::from_cell;

/// What separates columns in the files that people have, the most usual one first.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// Parses rows as their bytes arrive.
pub(super) struct Rows {
    /// `None` until the separator is known.
    parser: Option<Reader>,
    key_field: Option<String>,
    /// The names of the columns, once the first row is read.
    header: Option<Header>,
    /// Fields of the current row, one after the other, and where each ends.
    fields: Vec<u8>,
    ends: Vec<usize>,
    field_bytes: usize,
    field_count: usize,
    /// Whether the parser has taken a byte of the current row.
    has_begun: bool,
    /// Line ends taken so far, and the line on which the current row begins, from 1.
    line_ends: u64,
    row_line: u64,
}

struct Header {
    names: Vec<String>,
    /// The column of the key.
    key: Option<usize>,
    /// Whether each row ends with a separator, as some programs write it.
    has_tail: bool,
}

impl Rows {
    pub(super) fn new(separator: Option<u8>, key_field: Option<&str>) -> Self {
        Self {
            parser: separator.map(parser),
            key_field: key_field.map(str::to_owned),
            header: None,
            fields: vec![0; 4096],
            ends: vec![0; 64],
            field_bytes: 0,
            field_count: 0,
            has_begun: false,
            line_ends: 0,
            row_line: 1,
        }
    }

    pub(super) fn has_separator(&self) -> bool {
        self.parser.is_some()
    }

    /// Finds the separator in the first line. Returns how many bytes of it are no header: Excel
    /// writes and reads a line `sep=;` before it.
    pub(super) fn find_separator(&mut self, line: &[u8]) -> usize {
        if let [b's', b'e', b'p', b'=', separator] = line.trim_ascii_end() {
            self.parser = Some(parser(*separator));
            self.line_ends += line_ends(line);
            return line.len();
        }
        let is_quoted = |at: usize| memchr::memchr_iter(b'"', &line[..at]).count() % 2 == 1;
        let count = |separator: u8| {
            memchr::memchr_iter(separator, line).filter(|at| !is_quoted(*at)).count()
        };
        // A comma decides even where others are more frequent: they may be part of names.
        let found = SEPARATORS.into_iter().find(|separator| count(*separator) > 0);
        self.parser = Some(parser(found.unwrap_or(SEPARATORS[0])));
        0
    }

    /// The line on which the current row begins, from 1.
    pub(super) fn line(&self) -> u64 {
        self.row_line
    }

    /// Bytes of the row that is not complete yet.
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.field_bytes + self.field_count
    }

    /// Takes bytes from the beginning of `input`; an empty one is the end. Returns how many, and a
    /// record if they complete one. The end is reached when nothing is taken.
    pub(super) fn next(&mut self, input: &[u8]) -> Result<(usize, Option<InputRecord>), String> {
        if input.is_empty() && self.has_begun {
            // At the end of its input the parser would close an open quotation, with all further rows in it.
            let (_, record) = self.next(b"\n")?;
            let open = "the row does not end; is a quotation mark missing?";
            return if self.has_begun { Err(open.to_owned()) } else { Ok((0, record)) };
        }
        let mut taken = 0;
        if !self.has_begun && !input.is_empty() {
            taken = input.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
            self.line_ends += line_ends(&input[..taken]);
            self.row_line = self.line_ends + 1;
            if taken == input.len() {
                return Ok((taken, None));
            }
        }
        let parser = self.parser.get_or_insert_with(|| parser(SEPARATORS[0]));
        loop {
            let (result, read, bytes, ends) = parser.read_record(
                &input[taken..],
                &mut self.fields[self.field_bytes..],
                &mut self.ends[self.field_count..],
            );
            self.line_ends += line_ends(&input[taken..taken + read]);
            taken += read;
            self.has_begun |= read > 0;
            self.field_bytes += bytes;
            self.field_count += ends;
            match result {
                ReadRecordResult::InputEmpty | ReadRecordResult::End => return Ok((taken, None)),
                ReadRecordResult::OutputFull => self.fields.resize(2 * self.fields.len(), 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(2 * self.ends.len(), 0),
                ReadRecordResult::Record => {
                    let record = self.row();
                    (self.field_bytes, self.field_count, self.has_begun) = (0, 0, false);
                    return Ok((taken, record?));
                }
            }
        }
    }

    /// Turns the current row into a record, or remembers it as the header.
    fn row(&mut self) -> Result<Option<InputRecord>, String> {
        let text = &self.fields[..self.field_bytes];
        let ends = &self.ends[..self.field_count];
        let starts = std::iter::once(0).chain(ends.iter().copied());
        // Each by itself: the end of one and the beginning of the next may look like a character.
        let fields = starts.zip(ends).map(|(start, end)| {
            std::str::from_utf8(&text[start..*end])
                .map(from_cell)
                .map_err(|_| not_utf8(&text[..*end]))
        });
        let fields = fields.collect::<Result<Vec<_>, _>>()?;
        // Spreadsheets leave rows without content, and editors lines with blanks.
        if fields.iter().all(|field| field.trim().is_empty()) {
            return Ok(None);
        }
        let Some(header) = &self.header else {
            self.header = Some(Header::new(&fields, self.key_field.as_deref())?);
            return Ok(None);
        };
        let has_tail = header.has_tail && fields.last().is_some_and(|field| field.is_empty());
        let count = fields.len() - usize::from(has_tail);
        if count != header.names.len() {
            return Err(format!(
                "the row has {count} fields, and the header names {}",
                header.names.len()
            ));
        }
        let mut value = String::from("{");
        for (name, field) in header.names.iter().zip(&fields) {
            let comma = if value.len() > 1 { "," } else { "" };
            value.extend([comma, &quoted(name), ":", &quoted(field)]);
        }
        value.push('}');
        let key = header.key.map(|at| Bytes::copy_from_slice(fields[at].as_bytes()));
        Ok(Some(InputRecord { key, value: Some(value.into()), ..InputRecord::default() }))
    }
}

impl Header {
    fn new(names: &[&str], key_field: Option<&str>) -> Result<Self, String> {
        let mut names: Vec<String> = names.iter().map(|name| name.trim().to_owned()).collect();
        let has_tail = names.last().is_some_and(String::is_empty);
        names.truncate(names.len() - usize::from(has_tail));
        let mut known = BTreeSet::new();
        for (at, name) in names.iter().enumerate() {
            if name.is_empty() {
                return Err(format!(
                    "column {} has no name; the first row must name the columns",
                    at + 1
                ));
            }
            if !known.insert(name) {
                return Err(format!("two columns are named `{name}`"));
            }
        }
        let column = |field: &str| {
            let exact = names.iter().position(|name| name == field);
            exact.or_else(|| names.iter().position(|name| name.eq_ignore_ascii_case(field)))
        };
        let key = match key_field {
            None => None,
            Some(field) => Some(column(field).ok_or_else(|| {
                format!("no column `{field}`; the columns are {}", names.join(", "))
            })?),
        };
        Ok(Self { names, key, has_tail })
    }
}

fn parser(separator: u8) -> Reader {
    ReaderBuilder::new().delimiter(separator).build()
}

fn line_ends(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `step` bytes at a time.
    fn read(text: &[u8], step: usize, rows: &mut Rows) -> Result<Vec<(String, String)>, String> {
        let mut found = Vec::new();
        let chunks = text.chunks(step).chain([&b""[..], b""]);
        for mut chunk in chunks {
            loop {
                let (taken, record) = rows.next(chunk)?;
                if let Some(InputRecord { key, value, .. }) = record {
                    let text = |bytes: Option<Bytes>| {
                        String::from_utf8(bytes.unwrap_or_default().to_vec()).unwrap()
                    };
                    found.push((text(key), text(value)));
                }
                chunk = &chunk[taken..];
                if chunk.is_empty() {
                    break;
                }
            }
        }
        Ok(found)
    }

    #[test]
    fn rows_are_objects_with_text_as_it_stands() {
        let text = b"id,note\r\n1,\"two\nlines, \"\"quoted\"\"\"\r\n\r\n\"\n3\",\n2,=1+1";
        for step in [1, 2, 7, 1000] {
            let rows = read(text, step, &mut Rows::new(Some(b','), Some("id"))).unwrap();
            let expected = [
                ("1", r#"{"id":"1","note":"two\nlines, \"quoted\""}"#),
                ("\n3", r#"{"id":"\n3","note":""}"#),
                ("2", r#"{"id":"2","note":"=1+1"}"#),
            ];
            assert_eq!(rows, expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
    }

    #[test]
    fn the_first_line_tells_the_separator() {
        let read_line = |line: &[u8]| {
            let mut rows = Rows::new(None, Some("ID"));
            let taken = rows.find_separator(&line[..=memchr::memchr(b'\n', line).unwrap()]);
            read(&line[taken..], 1000, &mut rows).unwrap()
        };
        let expected = [("1".to_owned(), r#"{"id":"1","b":"x"}"#.to_owned())];
        for table in [
            &b"id,b\n1,x\n"[..],
            b"id;b\r\n1;x\r\n",
            b"id\tb\n1\tx\n",
            b"sep=;\r\nid;b\r\n1;x\r\n;\r\n",
            b"\"id\";\"b\"\n1;x",
            b"id,b,\n1,x,\n,,\n",
        ] {
            assert_eq!(read_line(table), expected, "{}", String::from_utf8_lossy(table));
        }
    }

    #[test]
    fn a_table_that_is_misread_is_refused_with_its_cause() {
        for (text, says) in [
            (&b"a,b\n1,2,3\n"[..], "the row has 3 fields, and the header names 2"),
            (b"a,,c\n", "column 2 has no name"),
            (b"a,a\n", "two columns are named `a`"),
            (b"b\ncaf\xe9\n", "iconv"),
            (b"a,b\nCAF\xc9,\x80\n", "byte 0xc9"),
            (b"a,b\n1,\"open\n2,two\n", "is a quotation mark missing?"),
        ] {
            let error = read(text, 1000, &mut Rows::new(Some(b','), None)).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
        let error = read(b"a,b\n1,2\n", 9, &mut Rows::new(Some(b','), Some("id"))).unwrap_err();
        assert!(error.contains("the columns are a, b"), "{error}");
    }
}
