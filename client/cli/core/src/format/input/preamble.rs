//! Finds the header row and the separator of a CSV file, which may begin with comments or a title.
//!
//! A file with two plausible readings is refused, with the option that chooses between them.

use std::collections::HashSet;

use super::{CsvOptions, InputError, Remark};

/// What separates columns in the files that people have, the most usual one first.
const SEPARATORS: [u8; 4] = *b",;\t|";
/// Lines that are examined, not counting comments.
const SAMPLE_LINES: usize = 20;
/// Last words of column names that hardly occur in data.
const NAME_ENDINGS: [&[u8]; 4] = [b"id", b"key", b"name", b"value"];

/// Where a table begins.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) separator: u8,
    /// Bytes before the header row.
    pub(super) offset: usize,
    pub(super) remark: Option<Remark>,
}

/// Examines the beginning of the input. `None`: more of it is needed, which never happens if
/// `is_complete`. It waits for the first row, and further only if the header is in doubt.
/// `has_schema`: the names of the columns are compared with those of a schema later.
pub(super) fn find(
    text: &[u8],
    is_complete: bool,
    options: &CsvOptions,
    has_schema: bool,
) -> Result<Option<Start>, InputError> {
    let sample = Sample::read(text, is_complete, options);
    let lines = &sample.lines[..];
    let plain = lines.iter().position(|line| !line.is_comment);
    let at = match plain {
        _ if options.header_line.is_some() => 0,
        None if !is_complete => return Ok(None),
        _ => sample.skip_comments(plain.unwrap_or(lines.len()))?,
    };
    let header = lines.get(at);
    let row = lines.get(at + 1);
    if row.is_none() && !is_complete {
        return Ok(None);
    }
    let remark = (at > 0).then_some(Remark::Comments { lines: at });
    let Some(header) = header else {
        if let Some(line) = options.header_line {
            let detail = "the input ends before the line given by --header-line".to_owned();
            return Err(InputError::Text { line, detail });
        }
        return Ok(Some(Start { separator: SEPARATORS[0], offset: text.len(), remark }));
    };
    let separator = sample.separator(header, row);
    if options.header_line.is_none() {
        match sample.header_below_title(&lines[at..]) {
            Some((_, [])) if !is_complete => return Ok(None),
            Some((below, [_, ..])) => return Err(ambiguous(header, "a title", below)),
            _ => {}
        }
    }
    sample.require_one_separator(header, row)?;
    if options.header_line.is_none() {
        if let Some(row) = row.filter(|row| header.may_group(row, separator)) {
            match lines.get(at + 2) {
                None if !is_complete => return Ok(None),
                Some(next) if next.cells(separator).any(is_number) => {
                    return Err(ambiguous(header, "a row of column groups", row));
                }
                _ => {}
            }
        }
        require_names(header, row, separator)?;
        if let Some(row) = row.filter(|_| options.key_field.is_none() && !has_schema) {
            require_contrast(header, row, separator)?;
        }
    }
    Ok(Some(Start { separator, offset: header.offset, remark }))
}

/// Refuses a header that may be a title or the first row of data.
fn require_names(header: &Line, row: Option<&Line>, separator: u8) -> Result<(), InputError> {
    // A space follows the comma of a sentence.
    if let Some(row) = row.filter(|row| header.is_padded(separator) && !row.is_padded(separator)) {
        return Err(ambiguous(header, "a title", row));
    }
    let row = row.filter(|row| row.masked != header.masked);
    let mut pairs =
        row.into_iter().flat_map(|row| header.cells(separator).zip(row.cells(separator)));
    let data = header.cells(separator).find(|cell| is_value(cell));
    let data = data.or_else(|| pairs.find(|(name, cell)| are_alike(name, cell)).map(|it| it.0));
    let Some(cell) = data else { return Ok(()) };
    let line = header.number;
    let detail = format!(
        "{:?} looks like data, not like the name of a column; add a row of column names above it, \
         or pass --header-line {line} if this line has them",
        String::from_utf8_lossy(cell)
    );
    Err(InputError::Text { line, detail })
}

/// Refuses a header that nothing tells from the row below it, as in a table of only words.
fn require_contrast(header: &Line, row: &Line, separator: u8) -> Result<(), InputError> {
    let has_digit = |cell: &[u8]| cell.iter().any(u8::is_ascii_digit);
    let is_figure = |cell: &[u8]| has_digit(cell) || is_value(cell);
    let mut pairs = header.cells(separator).zip(row.cells(separator));
    if header.cells(separator).any(is_usual_name)
        || pairs.any(|(name, cell)| !has_digit(name) && is_figure(cell))
    {
        return Ok(());
    }
    let line = header.number;
    let detail = format!(
        "this may be data or the header; pass --header-line {line} if it names the columns, or else \
         add a row of column names above it"
    );
    Err(InputError::Text { line, detail })
}

fn is_usual_name(cell: &[u8]) -> bool {
    let last = cell.rsplit(|byte| b" _-.#".contains(byte)).next().unwrap_or_default();
    NAME_ENDINGS.iter().any(|ending| last.eq_ignore_ascii_case(ending))
}

fn ambiguous(line: &Line, kind: &str, below: &Line) -> InputError {
    let line = line.number;
    let below = below.number;
    let detail = format!(
        "this may be {kind} or the header; pass --header-line {below} if line {below} names the \
         columns, or --header-line {line} if this one does"
    );
    InputError::Text { line, detail }
}

/// The first lines that have content.
struct Sample {
    lines: Vec<Line>,
    /// The separator, if an option or the file names it.
    given: Option<u8>,
}

impl Sample {
    fn read(text: &[u8], is_complete: bool, options: &CsvOptions) -> Self {
        let mut sample = Self { lines: Vec::new(), given: options.separator };
        let mut offset = 0;
        let mut number = 1;
        let mut plain = 0;
        while offset < text.len() && plain < SAMPLE_LINES {
            let rest = &text[offset..];
            let is_comment = rest[0] == b'#';
            let is_skipped = Some(number) < options.header_line;
            let has_quoting = options.has_quoting && !is_comment && !is_skipped;
            let (masked, end) = mask(rest, sample.candidates(), has_quoting);
            let Some(end) = end.or(is_complete.then_some(rest.len())) else { break };
            let is_filler =
                |byte: &u8| byte.is_ascii_whitespace() || sample.candidates().contains(byte);
            if let (0, [b's', b'e', b'p', b'=', separator]) = (offset, &masked[..]) {
                // Excel's way to name the separator.
                sample.given = sample.given.or(Some(*separator));
            } else if !is_skipped && !masked.iter().all(is_filler) {
                plain += usize::from(!is_comment);
                sample.lines.push(Line { number, offset, is_comment, masked });
            }
            number += memchr::memchr_iter(b'\n', &rest[..end]).count().max(1) as u64;
            offset += end;
        }
        sample
    }

    fn candidates(&self) -> &[u8] {
        if self.given.is_some() { self.given.as_slice() } else { &SEPARATORS }
    }

    /// The first candidate that splits `header` and `row` alike, or else the first one in `header`.
    fn separator(&self, header: &Line, row: Option<&Line>) -> u8 {
        let mut present = self.candidates().iter().copied().filter(|it| header.width(*it) > 1);
        let fitting = present.clone().find(|it| row.is_some_and(|row| header.fits(row, *it)));
        fitting.or_else(|| present.next()).unwrap_or(self.candidates()[0])
    }

    /// Refuses a header with several candidates, unless exactly one of them fits `row`.
    fn require_one_separator(&self, header: &Line, row: Option<&Line>) -> Result<(), InputError> {
        let present: Vec<u8> = self
            .candidates()
            .iter()
            .copied()
            .filter(|separator| header.width(*separator) > 1)
            .collect();
        let fitting = present.iter().filter(|it| row.is_some_and(|row| header.fits(row, **it)));
        if present.len() < 2 || fitting.count() == 1 {
            return Ok(());
        }
        let named: Vec<_> = present.iter().map(|it| format!("'{}'", it.escape_ascii())).collect();
        let detail =
            format!("the separator may be {}; choose one with --separator", named.join(" or "));
        Err(InputError::Text { line: header.number, detail })
    }

    /// Whether `header` could name the columns of `row`.
    fn could_name(&self, header: &Line, row: &Line) -> bool {
        let separator = self.separator(header, Some(row));
        let is_split = |line: &Line| self.candidates().iter().any(|it| line.width(*it) > 1);
        header.fits(row, separator) && is_split(header) == is_split(row)
    }

    /// The index of the header, if the first `count` lines begin with `#`. One of them may be the
    /// header itself, as in `#id,name`.
    fn skip_comments(&self, count: usize) -> Result<usize, InputError> {
        let (comments, rest) = self.lines.split_at(count);
        let Some(last) = comments.last() else { return Ok(0) };
        let row = rest.first().unwrap_or(last);
        if !self.could_name(last, row) {
            return Ok(count);
        }
        let separator = self.separator(last, Some(row));
        let is_cells = |line: &&Line| {
            let first = line.cells(separator).next().unwrap_or_default();
            let is_word = !first.contains(&b' ') && !first.starts_with(b"##");
            is_word && (line.masked.len() > 1 || count == 1) && self.could_name(line, row)
        };
        // Rows may begin with `#`, too.
        let in_table = comments.iter().rev().take_while(is_cells).count();
        if in_table > 0 {
            Ok(count - in_table)
        } else if rest.is_empty() || last.width(separator) == 1 {
            Ok(count)
        } else {
            Err(ambiguous(last, "a comment", row))
        }
    }

    /// A later line that looks like the real header, and the rows below it: it fills at least twice
    /// as many columns as each line above it, and most rows have its width.
    fn header_below_title<'a>(&self, lines: &'a [Line]) -> Option<(&'a Line, &'a [Line])> {
        let own = self.separator(&lines[0], lines.get(1));
        let is_settled = lines[0].width(own) > 1 && lines[0].fits(lines.get(1)?, own);
        (1..lines.len().min(SAMPLE_LINES / 2)).find_map(|at| {
            let header = &lines[at];
            let rows = &lines[at + 1..];
            let separator = if is_settled { own } else { self.separator(header, rows.first()) };
            let filled = header.filled(separator);
            let width = header.width(separator);
            let alike = rows.iter().filter(|row| row.width(separator) == width).count();
            let is_header = lines[..at].iter().all(|above| 2 * above.filled(separator) <= filled)
                && !header.cells(separator).next().is_some_and(is_number)
                && (rows.is_empty() || 2 * alike > rows.len());
            is_header.then_some((header, rows))
        })
    }
}

/// A line, or several that a quoted field joins.
struct Line {
    /// From 1.
    number: u64,
    offset: usize,
    is_comment: bool,
    /// See [`mask`].
    masked: Vec<u8>,
}

impl Line {
    fn cells(&self, separator: u8) -> impl Iterator<Item = &[u8]> {
        self.masked.split(move |byte| *byte == separator).map(<[u8]>::trim_ascii)
    }

    fn width(&self, separator: u8) -> usize {
        self.cells(separator).count()
    }

    /// The width without the empty cells at the end, with which spreadsheets pad lines.
    fn filled(&self, separator: u8) -> usize {
        let filled = self.cells(separator).zip(1..).filter(|(cell, _)| !cell.is_empty());
        filled.last().map_or(0, |(_, width)| width)
    }

    /// Whether this could be the upper row of a two-row header: it has gaps or repeated names, as merged
    /// cells leave them, and `row` has nothing but names.
    fn may_group(&self, row: &Self, separator: u8) -> bool {
        let cells = self.cells(separator).take(row.filled(separator));
        let mut seen = HashSet::new();
        let mut named = cells.skip_while(|cell| cell.is_empty());
        let mut below = row.cells(separator).take(row.filled(separator)).enumerate();
        named.any(|cell| cell.is_empty() || !seen.insert(cell))
            && below.all(|(at, cell)| !is_number(cell) && (at == 0 || !cell.is_empty()))
    }

    /// Whether `separator` splits this line into as many cells as `row`.
    fn fits(&self, row: &Self, separator: u8) -> bool {
        self.width(separator) == row.width(separator)
    }

    /// Whether the line has separators, and a space after each.
    fn is_padded(&self, separator: u8) -> bool {
        let mut later = self.masked.split(|byte| *byte == separator).skip(1).peekable();
        later.peek().is_some() && later.all(|cell| cell.is_empty() || cell.starts_with(b" "))
    }
}

/// The first line of `text` without its quoting and with `_` for quoted separators, and the offset of
/// the next line if the end of this one is there.
fn mask(text: &[u8], separators: &[u8], has_quoting: bool) -> (Vec<u8>, Option<usize>) {
    let mut masked = Vec::new();
    let mut is_quoted = false;
    let mut may_open = true;
    for (at, byte) in text.iter().enumerate() {
        let is_quote = *byte == b'"' && has_quoting && (is_quoted || may_open);
        let is_separator = separators.contains(byte);
        match byte {
            _ if is_quote => is_quoted = !is_quoted,
            _ if is_quoted => masked.push(if is_separator { b'_' } else { *byte }),
            b'\r' if matches!(text.get(at + 1), None | Some(b'\n')) => {}
            b'\r' | b'\n' => return (masked, Some(at + 1)),
            _ => masked.push(*byte),
        }
        may_open = is_quote || is_separator;
    }
    (masked, None)
}

/// Whether a cell is a number, a date, a time or an email address.
fn is_value(cell: &[u8]) -> bool {
    let is_figure = |byte: &u8| byte.is_ascii_digit() || b" +-.,:/$%TZ".contains(byte);
    let is_address = cell.iter().skip(1).skip_while(|byte| **byte != b'@').any(|it| *it == b'.');
    let is_figures =
        cell.iter().all(is_figure) && cell.first().is_some_and(|byte| !byte.is_ascii_alphabetic());
    is_address || (is_figures && cell.iter().any(u8::is_ascii_digit))
}

/// Whether two cells differ only in digits, as `A-17` and `A-18` do.
fn are_alike(first: &[u8], second: &[u8]) -> bool {
    let is_kept = |byte: &&u8| !byte.is_ascii_digit();
    !first.is_empty() && first.iter().filter(is_kept).eq(second.iter().filter(is_kept))
}

fn is_number(cell: &[u8]) -> bool {
    let is_finite = |text: &str| text.parse().is_ok_and(f64::is_finite);
    std::str::from_utf8(cell).is_ok_and(is_finite)
}
