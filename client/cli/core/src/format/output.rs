//! Prints a report as a table, JSON, YAML or names.
//!
//! Standard output carries only the result; notices and prompts go to standard error. The JSON form
//! is a stable interface: it names its schema and version, and a version only ever gains fields.

mod columns;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    io::{self, IsTerminal, Write},
    os::fd::AsFd,
};

use clap::ValueEnum;
use comfy_table::{Table, presets};
use serde::Serialize;
use tidemark_client::AdminError;
use tidemark_protocol::{BrokerId, Failure, PartitionIndex};

use crate::{
    commands::consume::check_stdout,
    exit::CliError,
    format::{csv, escape},
};
use columns::Column;
pub use columns::Rows;

/// How a result is printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns, as many as fit the terminal.
    #[default]
    Table,
    /// A table with every column.
    Wide,
    /// One JSON object with a versioned schema.
    Json,
    /// The same object as YAML.
    Yaml,
    /// The rows of a list, with the JSON fields as columns.
    Csv,
    /// Names only, one per line.
    Name,
}

/// When to use colour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// On a terminal, unless `NO_COLOR` is set.
    #[default]
    Auto,
    Always,
    Never,
}

/// How to print.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    pub format: Format,
    pub headers: bool,
    /// Colour on standard output.
    pub color: bool,
    /// If standard output is a terminal.
    pub terminal: Option<Terminal>,
}

/// A terminal that a text is written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terminal {
    /// Columns that tables may take; `None`: any number.
    width: Option<usize>,
}

impl Terminal {
    /// The terminal behind a stream, if it is one.
    fn behind(stream: &(impl IsTerminal + AsFd)) -> Option<Self> {
        let size = || rustix::termios::tcgetwinsize(stream).ok();
        let columns = || size().map(|size| usize::from(size.ws_col)).filter(|width| *width > 0);
        stream.is_terminal().then(|| Self { width: columns() })
    }
}

/// A result of a command.
pub trait Report: Serialize {
    /// Name and version of the JSON form, `tidemark/<what>/<version>`.
    const SCHEMA: &'static str;
    /// The field with the rows for `-o csv`, if the report has several lists.
    fn rows_field(&self) -> Option<&'static str> {
        None
    }
    /// The form for people.
    fn page(&self, page: &mut Page);
    /// The names for `-o name`.
    fn names(&self) -> Vec<String>;
}

#[derive(Serialize)]
struct Envelope<'a, R> {
    schema: &'static str,
    #[serde(flatten)]
    report: &'a R,
}

impl Output {
    pub fn new(format: Format, headers: bool, color: Color) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let color = match color {
            Color::Auto => io::stdout().is_terminal() && !no_color,
            Color::Always => true,
            Color::Never => false,
        };
        Self { format, headers, color, terminal: None }
    }

    /// Adapts to the terminal on standard output, if it is one.
    #[must_use]
    pub fn for_stdout(self) -> Self {
        let terminal = Terminal::behind(&io::stdout());
        match self.format {
            Format::Wide => Self {
                format: Format::Table,
                terminal: terminal.map(|_| Terminal { width: None }),
                ..self
            },
            _ => Self { terminal, ..self },
        }
    }

    /// Prints one report to standard output.
    pub fn print<R: Report>(self, report: &R) -> Result<(), CliError> {
        print_bytes(&self.render(report)?)
    }

    /// Prints a report in place of the last one if standard output is a terminal.
    pub fn print_again<R: Report>(self, report: &R) -> Result<(), CliError> {
        let text = self.render(report)?;
        if self.terminal.is_none() {
            return print_bytes(&text);
        }
        // Overwrites line by line, because a screen that is cleared first flickers.
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        let lines: Vec<&[u8]> = lines.flat_map(|line| [b"\x1b[K", line]).collect();
        print_bytes(&[b"\x1b[H", &lines.concat()[..], b"\x1b[J"].concat())
    }

    pub fn render<R: Report>(self, report: &R) -> Result<Vec<u8>, CliError> {
        Ok(match self.format {
            Format::Table | Format::Wide => {
                let mut page = Page::new(self.headers, self.color, self.terminal);
                report.page(&mut page);
                page.text.into_bytes()
            }
            Format::Json if self.terminal.is_some() => escape::visible_json(json(report)?),
            Format::Json => json(report)?,
            Format::Yaml => serde_saphyr::to_string(&Envelope { schema: R::SCHEMA, report })
                .map_err(|error| CliError::error(format!("cannot print: {error}")))?
                .into_bytes(),
            Format::Csv => {
                let json = serde_json::to_string(&Envelope { schema: R::SCHEMA, report })
                    .map_err(|error| CliError::error(format!("cannot print: {error}")))?;
                let rows = csv::of_report(&json, report.rows_field(), self.headers);
                if self.terminal.is_some() { escape::visible_text(&rows) } else { rows }
            }
            Format::Name => {
                let shown = |name: String| match self.terminal {
                    Some(_) => escape::visible(&name).into_owned(),
                    None => name,
                };
                report.names().into_iter().map(|name| shown(name) + "\n").collect::<String>().into()
            }
        })
    }
}

/// A report as one JSON object, with a line end.
pub fn json<R: Report>(report: &R) -> Result<Vec<u8>, CliError> {
    let mut bytes = serde_json::to_vec_pretty(&Envelope { schema: R::SCHEMA, report })
        .map_err(|error| CliError::error(format!("cannot print: {error}")))?;
    bytes.push(b'\n');
    Ok(bytes)
}

/// Writes `bytes` to standard output. It is no error if the reader has closed it.
pub fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    match check_stdout().and_then(|()| stdout.write_all(bytes)).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::error(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// Prints a line for the user, on standard error.
pub fn note(line: impl std::fmt::Display) {
    let mut stderr = io::stderr();
    let line = line.to_string();
    let line = if stderr.is_terminal() { escape::visible(&line) } else { line.into() };
    // If standard error fails, there is no way to report it.
    drop(writeln!(stderr, "{line}"));
}

/// Prints a label in white on a colour of the terminal, on standard error.
pub fn paint_note(label: &str, background: u8) {
    drop(writeln!(io::stderr(), "\x1b[97;{background}m{}\x1b[0m", escape::visible(label)));
}

/// Reports why a list is incomplete: one line per reason, with the partitions of the internal
/// `topic` to which it applies.
pub fn report_missing<'a>(
    what: &str,
    topic: &str,
    unavailable: impl Iterator<Item = (PartitionIndex, &'a Failure)>,
    unreachable: &[(BrokerId, AdminError)],
) {
    let mut reasons = BTreeMap::<_, Vec<_>>::new();
    for (partition, failure) in unavailable {
        reasons.entry(failure.to_string()).or_default().push(partition.to_string());
    }
    for (why, partitions) in reasons {
        note(format_args!(
            "incomplete: {what} in {topic}/{} are missing: {why}",
            partitions.join(",")
        ));
    }
    for (broker, error) in unreachable {
        note(format_args!("incomplete: {what} on broker {broker} are missing: {error}"));
    }
}

/// A table as text for standard error: what will happen, before the user is asked.
pub fn plain_table(rows: &Rows) -> String {
    let mut page = Page::new(true, false, Terminal::behind(&io::stderr()));
    page.table(rows);
    page.text
}

/// The colour of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    Good,
    Bad,
}

/// The text of a report.
#[derive(Debug)]
pub struct Page {
    text: String,
    headers: bool,
    color: bool,
    terminal: Option<Terminal>,
}

impl Page {
    fn new(headers: bool, color: bool, terminal: Option<Terminal>) -> Self {
        Self { text: String::new(), headers, color, terminal }
    }

    /// Whether names of columns are wanted, and so is text around tables that repeats them.
    pub fn has_headers(&self) -> bool {
        self.headers
    }

    /// Text of users stays text on a terminal.
    fn shown<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.terminal.is_some() { escape::visible(text) } else { text.into() }
    }

    /// Adds a line.
    pub fn line(&mut self, text: &str, tone: Tone) {
        let painted = self.paint(&self.shown(text), tone);
        self.text.push_str(&painted);
        self.text.push('\n');
    }

    /// Adds a title, after an empty line unless it is the first line.
    pub fn title(&mut self, text: &str) {
        if !self.text.is_empty() {
            self.text.push('\n');
        }
        let text = self.shown(text);
        let painted = if self.color { format!("\x1b[1m{text}\x1b[0m") } else { text.into() };
        self.text.push_str(&painted);
        self.text.push('\n');
    }

    /// Adds labels and values, one pair per line, indented.
    pub fn fields(&mut self, fields: &[(&str, String)]) {
        let width = fields.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
        for (label, value) in fields {
            let line = format!("  {label:width$}  {}\n", self.shown(value));
            self.text.push_str(&line);
        }
    }

    /// Adds a table without borders, so that `awk` can cut it. On a terminal that is too narrow,
    /// some columns are left out.
    pub fn table(&mut self, rows: &Rows) {
        let fitted;
        let rows = match self.terminal {
            Some(terminal) => {
                fitted = rows.fitted(terminal.width.unwrap_or(usize::MAX));
                &fitted
            }
            None => rows,
        };
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        if self.headers {
            table.set_header(rows.columns.iter().map(|column| column.name));
        }
        for (cells, _) in &rows.rows {
            table.add_row(cells);
        }
        for (column, Column { alignment, .. }) in table.column_iter_mut().zip(&rows.columns) {
            column.set_padding((0, 2));
            column.set_cell_alignment(*alignment);
        }
        let header_lines = usize::from(self.headers);
        for (at, line) in table.lines().enumerate() {
            let line = line.trim_end();
            let painted = if at < header_lines {
                if self.color { format!("\x1b[1m{line}\x1b[0m") } else { line.to_owned() }
            } else {
                let tone = rows.rows.get(at - header_lines).map_or(Tone::Plain, |(_, tone)| *tone);
                self.paint(line, tone)
            };
            self.text.push_str(&painted);
            self.text.push('\n');
        }
    }

    fn paint(&self, text: &str, tone: Tone) -> String {
        match tone {
            Tone::Good if self.color => format!("\x1b[32m{text}\x1b[0m"),
            Tone::Bad if self.color => format!("\x1b[31m{text}\x1b[0m"),
            _ => text.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Pets {
        pets: Vec<(&'static str, u64)>,
    }

    impl Report for Pets {
        const SCHEMA: &'static str = "tidemark/test.pets/1";

        fn page(&self, page: &mut Page) {
            let mut rows = Rows::new(&["NAME", ">AGE"]);
            for (name, age) in &self.pets {
                rows.push_toned(vec![(*name).to_owned(), age.to_string()], Tone::Bad);
            }
            page.table(&rows);
        }

        fn names(&self) -> Vec<String> {
            self.pets.iter().map(|(name, _)| (*name).to_owned()).collect()
        }
    }

    fn rendered(format: Format, headers: bool, color: bool) -> String {
        let pets = Pets { pets: vec![("tortoise", 104), ("cat", 7)] };
        String::from_utf8(Output { format, headers, color, terminal: None }.render(&pets).unwrap())
            .unwrap()
    }

    #[test]
    fn a_table_aligns_its_columns_and_has_no_borders_or_trailing_space() {
        assert_eq!(
            rendered(Format::Table, true, false),
            "NAME      AGE\ntortoise  104\ncat         7\n"
        );
        assert_eq!(rendered(Format::Table, false, false), "tortoise  104\ncat         7\n");
    }

    #[test]
    fn colour_applies_to_whole_lines_and_only_on_request() {
        let painted = rendered(Format::Table, true, true);
        assert!(
            painted.starts_with("\x1b[1mNAME      AGE\x1b[0m\n\x1b[31mtortoise"),
            "{painted:?}"
        );
    }

    #[test]
    fn json_and_yaml_name_their_schema_first() {
        let json = rendered(Format::Json, true, false);
        assert!(
            json.starts_with("{\n  \"schema\": \"tidemark/test.pets/1\",\n  \"pets\""),
            "{json}"
        );
        assert!(
            rendered(Format::Yaml, true, false).starts_with("schema: tidemark/test.pets/1\npets:")
        );
    }

    #[test]
    fn names_are_printed_one_per_line() {
        assert_eq!(rendered(Format::Name, true, false), "tortoise\ncat\n");
    }
}
