//! Filters the records to print, by key, by time and by searching their contents.

use clap::{Args, ValueEnum};
use memchr::memmem::Finder;
use regex::bytes::{Regex, RegexBuilder};
use tidemark_protocol::{
    TimestampMs,
    batch::{Record, RecordHeader},
};

use crate::{exit::CliError, position, session};

#[derive(Debug, Args)]
pub struct FilterArgs {
    /// Only records with exactly this key
    #[arg(short, long)]
    key: Option<String>,

    /// Only records with an earlier timestamp than this, such as 2026-02-14T10:30:00Z or -1h, even if
    /// they follow a later one
    #[arg(long, value_name = "TIME", value_parser = parse_time, allow_hyphen_values = true)]
    before: Option<TimestampMs>,

    /// Only records whose value contains this text
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,

    /// Ignore case in --grep
    #[arg(short, long, requires = "grep")]
    ignore_case: bool,

    /// Treat the --grep text as a regular expression
    #[arg(short = 'E', long, requires = "grep")]
    regex: bool,

    /// Where --grep searches: value, key, headers (as name=value) or all, separated by commas
    #[arg(long = "in", value_name = "PARTS", value_enum, value_delimiter = ',', requires = "grep")]
    #[arg(default_value = "value", hide_possible_values = true)]
    parts: Vec<Part>,
}

impl FilterArgs {
    /// Equal for the same command line. So it lacks the time of `--before`, which may be relative.
    pub fn identity(&self) -> String {
        let Self { key, before, grep, ignore_case, regex, parts } = self;
        format!("{key:?} {} {grep:?} {ignore_case} {regex} {parts:?}", before.is_some())
    }
}

fn parse_time(text: &str) -> Result<TimestampMs, String> {
    position::timestamp(text.trim_start_matches('@'), session::now_ms())
        .ok_or_else(|| "expected a time such as 2026-02-14T10:30:00Z or -1h".to_owned())
}

/// A part of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Value,
    Key,
    Headers,
    All,
}

/// Decides about each record.
#[derive(Debug, Default)]
pub struct Filter {
    key: Option<Vec<u8>>,
    pub before_ms: Option<TimestampMs>,
    search: Option<(Needle, Vec<Part>)>,
}

#[derive(Debug)]
enum Needle {
    Text(Box<Finder<'static>>),
    Regex(Regex),
}

impl Needle {
    fn is_in(&self, bytes: &[u8]) -> bool {
        match self {
            Self::Text(finder) => finder.find(bytes).is_some(),
            Self::Regex(regex) => regex.is_match(bytes),
        }
    }
}

impl Filter {
    pub fn new(args: &FilterArgs) -> Result<Self, CliError> {
        let needle = |text: &String| {
            if !args.ignore_case && !args.regex {
                return Ok(Needle::Text(Box::new(Finder::new(text).into_owned())));
            }
            let pattern = if args.regex { text.clone() } else { regex::escape(text) };
            let regex = RegexBuilder::new(&pattern).case_insensitive(args.ignore_case).build();
            regex.map(Needle::Regex).map_err(|error| {
                CliError::usage(format!("--grep: {error}"))
                    .with_hint("without --regex, the text is matched literally")
            })
        };
        let needle = args.grep.as_ref().map(needle).transpose()?;
        Ok(Self {
            key: args.key.clone().map(String::into_bytes),
            before_ms: args.before,
            search: needle.map(|needle| (needle, args.parts.clone())),
        })
    }

    pub fn passes_all(&self) -> bool {
        self.key.is_none() && self.before_ms.is_none() && self.search.is_none()
    }

    pub fn passes(&self, record: &Record) -> bool {
        let has_key = self.key.as_ref().is_none_or(|key| record.key.as_deref() == Some(key));
        let is_earlier = self.before_ms.is_none_or(|before_ms| record.timestamp_ms < before_ms);
        has_key
            && is_earlier
            && self.search.as_ref().is_none_or(|(needle, parts)| found(needle, parts, record))
    }
}

fn found(needle: &Needle, parts: &[Part], record: &Record) -> bool {
    let searches = |part| parts.contains(&part) || parts.contains(&Part::All);
    let header = |header: &RecordHeader| {
        let value = header.value.as_deref().unwrap_or_default();
        needle.is_in(&[header.key.as_bytes(), b"=", value].concat())
    };
    searches(Part::Value) && needle.is_in(record.value.as_deref().unwrap_or_default())
        || searches(Part::Key) && record.key.as_ref().is_some_and(|key| needle.is_in(key))
        || searches(Part::Headers) && record.headers.iter().any(header)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        filter: FilterArgs,
    }

    fn passes(flags: &str) -> bool {
        let line = Line::parse_from(std::iter::once("consume").chain(flags.split_whitespace()));
        let header = RecordHeader { key: "trace".to_owned(), value: Some("ab12".into()) };
        let record = Record {
            offset: 0,
            timestamp_ms: 0,
            key: Some(Bytes::from("user-7")),
            value: Some(Bytes::from("An Error. \u{fc}ber")),
            headers: vec![header],
        };
        Filter::new(&line.filter).unwrap().passes(&record)
    }

    #[test]
    fn a_text_is_found_in_the_parts_that_are_searched() {
        for flags in [
            "",
            "--grep Error",
            "--grep error -i",
            "--grep Err.r -E",
            "--grep ^user-[0-9]$ -E --in key",
            "--grep trace=AB -i --in key,headers",
            "--grep ab12 --in all",
            "--grep Error --key user-7",
            "--grep Error --before -1h",
        ] {
            assert!(passes(flags), "{flags}");
        }
        for flags in [
            "--grep error",
            "--grep Err.r",
            "--grep user",
            "--grep ab12 --in key",
            "-k x",
            "--before 0",
        ] {
            assert!(!passes(flags), "{flags}");
        }
    }

    #[test]
    fn a_wrong_expression_is_refused() {
        let line = Line::parse_from(["consume", "-E", "--grep", "a("]);
        assert!(Filter::new(&line.filter).unwrap_err().message.contains("unclosed group"));
    }
}
