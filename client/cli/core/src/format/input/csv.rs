//! CSV with a header row: each further row becomes a JSON object with the columns as fields.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

use super::{CsvOptions, InputRecord, Remark, columns::Columns};
use crate::format::csv::from_cell;

/// As many as a spreadsheet has.
const COLUMNS_MAX: usize = 16_384;

pub(super) const UNCLOSED: &str = "the row does not end; is a quotation mark missing? Pass \
                                   --no-quoting if the file does not use quoting";

/// Parses rows as their bytes arrive.
pub(super) struct Rows {
    parser: Reader,
    separator: u8,
    options: CsvOptions,
    /// Known once the first row is read.
    columns: Option<Columns>,
    /// Whether the header has a space after each separator, which then is no part of a cell.
    is_padded: bool,
    /// The current row as it is written.
    raw: Vec<u8>,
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
    /// Each kind once.
    remarks: Vec<Remark>,
}

impl Rows {
    /// For the input after `preamble`, which is what precedes the header.
    pub(super) fn new(separator: u8, options: &CsvOptions, preamble: &[u8]) -> Self {
        Self {
            parser: ReaderBuilder::new().delimiter(separator).quoting(options.has_quoting).build(),
            separator,
            options: options.clone(),
            columns: None,
            is_padded: false,
            raw: Vec::new(),
            fields: vec![0; 4096],
            ends: vec![0; 64],
            field_bytes: 0,
            field_count: 0,
            has_begun: false,
            line_ends: line_ends(preamble),
            row_line: 1,
            remarks: Vec::new(),
        }
    }

    /// All remarks so far.
    pub(super) fn remarks(&self) -> &[Remark] {
        &self.remarks
    }

    /// The line on which the current row begins, from 1.
    pub(super) fn line(&self) -> u64 {
        self.row_line
    }

    /// Bytes of the row that is not complete yet.
    pub(super) fn unfinished_bytes(&self) -> usize {
        self.raw.len()
    }

    /// Takes bytes from the beginning of `input`; an empty one is the end. Returns how many, and a
    /// record if they complete one. The end is reached when nothing is taken.
    pub(super) fn next(&mut self, input: &[u8]) -> Result<(usize, Option<InputRecord>), String> {
        if input.is_empty() && self.has_begun {
            // At the end of its input the parser would close an open quotation, with all further rows in it.
            let (_, record) = self.next(b"\n")?;
            return if self.has_begun { Err(UNCLOSED.to_owned()) } else { Ok((0, record)) };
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
        loop {
            let (result, read, bytes, ends) = self.parser.read_record(
                &input[taken..],
                &mut self.fields[self.field_bytes..],
                &mut self.ends[self.field_count..],
            );
            self.line_ends += line_ends(&input[taken..taken + read]);
            self.raw.extend_from_slice(&input[taken..taken + read]);
            taken += read;
            self.has_begun |= read > 0;
            self.field_bytes += bytes;
            self.field_count += ends;
            if self.field_count > COLUMNS_MAX {
                return Err(format!("the row has more than {COLUMNS_MAX} columns"));
            }
            match result {
                ReadRecordResult::InputEmpty | ReadRecordResult::End => return Ok((taken, None)),
                ReadRecordResult::OutputFull => self.fields.resize(2 * self.fields.len(), 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(2 * self.ends.len(), 0),
                ReadRecordResult::Record => {
                    let record = self.row();
                    self.raw.clear();
                    (self.field_bytes, self.field_count, self.has_begun) = (0, 0, false);
                    return Ok((taken, record?));
                }
            }
        }
    }

    /// Turns the current row into a record, or remembers it as the header.
    fn row(&mut self) -> Result<Option<InputRecord>, String> {
        let ends = &self.ends[..self.field_count];
        let starts = std::iter::once(0).chain(ends.iter().copied());
        let mut fields: Vec<_> =
            starts.zip(ends).map(|(start, end)| &self.fields[start..*end]).collect();
        if self.options.has_quoting && self.raw.contains(&b'"') {
            let has_quoted = check_quotes(&self.raw, self.separator, &mut fields)?;
            if has_quoted && self.separator == b'\t' {
                remark_once(&mut self.remarks, Remark::QuotesInTsv);
            }
        }
        let fields: Result<Vec<_>, _> = fields.into_iter().map(std::str::from_utf8).collect();
        let mut fields = fields.map_err(|_| "the separator splits a character".to_owned())?;
        // Spreadsheets leave rows without content, and editors lines with blanks. DOS ends files with Ctrl-Z.
        if fields.iter().all(|field| field.trim().is_empty()) || fields == ["\x1a"] {
            return Ok(None);
        }
        if self.columns.is_none() {
            self.is_padded = fields[1..].iter().all(|name| name.starts_with(' '));
        }
        if self.is_padded {
            remove_padding(&mut fields, self.options.has_quoting)?;
        }
        let fields: Vec<_> = fields.into_iter().map(from_cell).collect();
        let Some(columns) = &self.columns else {
            let columns = Columns::new(&fields, self.options.key_field.as_deref())?;
            if self.options.header_line.is_none() {
                self.remarks.push(columns.summary());
            }
            self.remarks.extend(columns.generated());
            self.columns = Some(columns);
            return Ok(None);
        };
        if columns.is_repeated_by(&fields) {
            remark_once(&mut self.remarks, Remark::RepeatedHeader);
            return Ok(None);
        }
        columns.record(&fields).map(Some)
    }
}

/// Removes the space after each separator. The parser does not recognize a quotation after it.
fn remove_padding(fields: &mut [&str], has_quoting: bool) -> Result<(), String> {
    for (field, column) in fields.iter_mut().zip(1..).skip(1) {
        if has_quoting && field.starts_with(" \"") {
            return Err(format!(
                "field {column} has a space before its opening quotation mark; remove the space, or \
                 pass --no-quoting if the file does not use quoting"
            ));
        }
        *field = field.strip_prefix(' ').unwrap_or(field);
    }
    Ok(())
}

/// The parser drops the quotation marks of `"Weird" Al`, which is not a quoted field. Tab-separated
/// files often have no quoting, so there such a field stays as `raw` has it; elsewhere it is an error.
/// Returns whether any field was properly quoted.
fn check_quotes<'a>(
    mut raw: &'a [u8],
    separator: u8,
    fields: &mut [&'a [u8]],
) -> Result<bool, String> {
    let is_end = |byte: &u8| [separator, b'\r', b'\n'].contains(byte);
    let mut has_quoted = false;
    for (field, column) in fields.iter_mut().zip(1..) {
        let quoted = quoted_bytes(raw);
        let end = quoted + raw[quoted..].iter().take_while(|byte| !is_end(byte)).count();
        if quoted > 0 && raw[quoted..end].trim_ascii().is_empty() {
            has_quoted = true;
        } else if quoted > 0 && separator == b'\t' && !field.iter().any(is_end) {
            *field = &raw[..end];
        } else if quoted > 0 {
            return Err(format!(
                "field {column} has text after its closing quotation mark; quote the whole field and \
                 double the marks inside it, or pass --no-quoting if the file does not use quoting"
            ));
        }
        raw = raw.get(end + 1..).unwrap_or_default();
    }
    Ok(has_quoted)
}

/// The length of the quotation at the beginning of `raw`, with its marks; 0 if there is none.
fn quoted_bytes(raw: &[u8]) -> usize {
    let mut end = 0;
    // A doubled mark closes one quotation and opens the next.
    while raw.get(end) == Some(&b'"') {
        end = memchr::memchr(b'"', &raw[end + 1..]).map_or(raw.len(), |at| end + at + 2);
    }
    end
}

fn remark_once(remarks: &mut Vec<Remark>, remark: Remark) {
    if !remarks.contains(&remark) {
        remarks.push(remark);
    }
}

fn line_ends(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}
