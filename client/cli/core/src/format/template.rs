//! The format language of `consume -f`: compiled once, rendered for each record.
//!
//! Keys and values are printed byte for byte unless a modifier encodes them. Nothing is added that
//! the format does not contain.

use std::{
    io::Write as _,
    iter::Peekable,
    str::{Chars, FromStr},
};

use jiff::tz::TimeZone;
use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, batch::RecordHeader};

use crate::format::{encoding, escape, quantity};

/// The language, for `--help`.
pub(crate) const LANGUAGE: &str =
    "  %t topic          %p partition      %o offset        %n number of the record, from 1
  %k key            %v value          %K key bytes     %V value bytes
  %T Unix ms        %d UTC, RFC 3339  %h headers k=v,k=v   %H number of headers
  %D is %d in the time zone of this machine, or that of the variable TZ
  %s and %S are %v and %V; %% is a percent sign
Modifiers: %v{hex} %v{base64} %v{json} %v{len}, the same for %k;
  %d{%Y-%m-%d} any strftime format; %h{%k: %v\\n} a format for each header
Escapes: \\n \\t \\r \\0 \\\\ \\xNN. End the format with \\n to get one line per record.";

const LOCAL_RFC_3339: &str = "%Y-%m-%dT%H:%M:%S%.3f%:z";

/// A record to print. A missing key or value prints as nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordView<'a> {
    pub topic: &'a str,
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub timestamp_ms: TimestampMs,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [RecordHeader],
}

/// A compiled format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Template {
    pieces: Vec<Piece>,
    rendering: Rendering,
}

/// What applies to all records that are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rendering {
    /// Escape control characters in the records, but not those of the format.
    pub terminal: bool,
    /// Print a missing key or value as `NULL`, and its size as -1.
    pub null: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Literal(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Number,
    Key(Encoding),
    Value(Encoding),
    TimestampMs,
    Rfc3339,
    Strftime(String, TimeZone),
    Headers,
    HeaderCount,
    EachHeader(Vec<Piece>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Raw,
    Hex,
    Base64,
    Json,
    Len,
}

impl Template {
    /// Appends the formatted `record`, the `number`th that is printed.
    pub(crate) fn render(&self, record: &RecordView<'_>, number: u64, out: &mut Vec<u8>) {
        render(&self.pieces, record, number, self.rendering, out);
    }

    pub(crate) fn set_rendering(&mut self, rendering: Rendering) {
        self.rendering = rendering;
    }
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut chars = text.chars().peekable();
        let pieces = compile(&mut chars, None)
            .map_err(|problem| format!("{problem}. Formats can contain:\n{LANGUAGE}"))?;
        Ok(Self { pieces, rendering: Rendering::default() })
    }
}

/// Compiles up to `until`, which is consumed, or to the end.
fn compile(chars: &mut Peekable<Chars<'_>>, until: Option<char>) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let mut literal = Vec::new();
    loop {
        match chars.next() {
            None if until.is_some() => return Err("a `{` without its `}`".to_owned()),
            None => break,
            c if c == until => break,
            Some('\\') => literal.push(escape::escape(chars)?),
            Some('%') if chars.next_if_eq(&'%').is_some() => literal.push(b'%'),
            Some('%') => {
                let piece = placeholder(chars)?;
                if !literal.is_empty() {
                    pieces.push(Piece::Literal(std::mem::take(&mut literal)));
                }
                pieces.push(piece);
            }
            Some(c) => literal.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    if !literal.is_empty() {
        pieces.push(Piece::Literal(literal));
    }
    Ok(pieces)
}

fn placeholder(chars: &mut Peekable<Chars<'_>>) -> Result<Piece, String> {
    Ok(match chars.next() {
        Some('t') => Piece::Topic,
        Some('p') => Piece::Partition,
        Some('o') => Piece::Offset,
        Some('n') => Piece::Number,
        Some('k') => Piece::Key(encoding(chars)?),
        Some('v' | 's') => Piece::Value(encoding(chars)?),
        Some('K') => Piece::Key(Encoding::Len),
        Some('V' | 'S') => Piece::Value(Encoding::Len),
        Some('T') => Piece::TimestampMs,
        Some('d') => match modifier(chars)? {
            None => Piece::Rfc3339,
            Some(format) => strftime(format, TimeZone::UTC)?,
        },
        Some('D') => {
            let format = modifier(chars)?.unwrap_or_else(|| LOCAL_RFC_3339.to_owned());
            strftime(format, TimeZone::system())?
        }
        Some('h') if chars.next_if_eq(&'{').is_some() => {
            Piece::EachHeader(compile(chars, Some('}'))?)
        }
        Some('h') => Piece::Headers,
        Some('H') => Piece::HeaderCount,
        Some(other) => return Err(format!("`%{other}` is not a placeholder")),
        None => return Err("trailing `%`; write %% for a percent sign".to_owned()),
    })
}

/// A piece that cannot fail when it is rendered, since the format is checked here.
fn strftime(format: String, zone: TimeZone) -> Result<Piece, String> {
    jiff::fmt::strtime::format(&format, &at(0, &zone))
        .map_err(|error| format!("`{format}`: {error}"))?;
    Ok(Piece::Strftime(format, zone))
}

fn modifier(chars: &mut Peekable<Chars<'_>>) -> Result<Option<String>, String> {
    if chars.next_if_eq(&'{').is_none() {
        return Ok(None);
    }
    let mut text = String::new();
    loop {
        match chars.next() {
            Some('}') => return Ok(Some(text)),
            Some(c) => text.push(c),
            None => return Err("a `{` without its `}`".to_owned()),
        }
    }
}

fn encoding(chars: &mut Peekable<Chars<'_>>) -> Result<Encoding, String> {
    Ok(match modifier(chars)?.as_deref() {
        None => Encoding::Raw,
        Some("hex") => Encoding::Hex,
        Some("base64") => Encoding::Base64,
        Some("json") => Encoding::Json,
        Some("len") => Encoding::Len,
        Some(other) => {
            return Err(format!("`{{{other}}}` is not a modifier; use hex, base64, json or len"));
        }
    })
}

fn render(
    pieces: &[Piece],
    record: &RecordView<'_>,
    number: u64,
    rendering: Rendering,
    out: &mut Vec<u8>,
) {
    for piece in pieces {
        match piece {
            Piece::Literal(bytes) => out.extend_from_slice(bytes),
            Piece::Topic => out.extend_from_slice(record.topic.as_bytes()),
            Piece::Partition => decimal(record.partition, out),
            Piece::Offset => decimal(record.offset, out),
            Piece::Number => decimal(number, out),
            Piece::Key(encoding) => encode(record.key, *encoding, rendering, out),
            Piece::Value(encoding) => encode(record.value, *encoding, rendering, out),
            Piece::TimestampMs => decimal(record.timestamp_ms, out),
            Piece::Rfc3339 => {
                out.extend_from_slice(quantity::timestamp(record.timestamp_ms).as_bytes());
            }
            Piece::Strftime(format, zone) => {
                let text = jiff::fmt::strtime::format(format, &at(record.timestamp_ms, zone));
                out.extend_from_slice(text.unwrap_or_default().as_bytes());
            }
            Piece::Headers => headers(record.headers, rendering, out),
            Piece::HeaderCount => decimal(record.headers.len(), out),
            Piece::EachHeader(pieces) => {
                for header in record.headers {
                    let inner = RecordView {
                        key: Some(header.key.as_bytes()),
                        value: header.value.as_deref(),
                        ..*record
                    };
                    render(pieces, &inner, number, rendering, out);
                }
            }
        }
    }
}

fn headers(headers: &[RecordHeader], rendering: Rendering, out: &mut Vec<u8>) {
    for (at, header) in headers.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        raw(header.key.as_bytes(), rendering, out);
        out.push(b'=');
        raw(header.value.as_deref().unwrap_or_default(), rendering, out);
    }
}

fn raw(bytes: &[u8], rendering: Rendering, out: &mut Vec<u8>) {
    if rendering.terminal {
        escape::visible_bytes(bytes, out);
    } else {
        out.extend_from_slice(bytes);
    }
}

fn encode(bytes: Option<&[u8]>, encoding: Encoding, rendering: Rendering, out: &mut Vec<u8>) {
    match (encoding, bytes) {
        (Encoding::Len, None) if rendering.null => out.extend_from_slice(b"-1"),
        (Encoding::Len, bytes) => decimal(bytes.map_or(0, <[u8]>::len), out),
        (Encoding::Json, bytes) => {
            let text = bytes.map(String::from_utf8_lossy);
            let json = serde_json::to_vec(&text).expect("a string into memory cannot fail");
            raw(&json, rendering, out);
        }
        (_, None) if rendering.null => out.extend_from_slice(b"NULL"),
        (_, None) => {}
        (Encoding::Raw, Some(bytes)) => raw(bytes, rendering, out),
        (Encoding::Hex, Some(bytes)) => encoding::hex(bytes, out),
        (Encoding::Base64, Some(bytes)) => encoding::base64(bytes, out),
    }
}

fn decimal(number: impl std::fmt::Display, out: &mut Vec<u8>) {
    write!(out, "{number}").expect("writing into memory cannot fail");
}

fn at(timestamp_ms: TimestampMs, zone: &TimeZone) -> jiff::ZonedDateTime {
    jiff::Timestamp::from_millisecond(timestamp_ms.max(0))
        .unwrap_or_default()
        .to_zoned_datetime(zone.clone())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn rendered(format: &str) -> String {
        let headers = [
            RecordHeader { key: "a".to_owned(), value: Some(Bytes::from_static(b"1")) },
            RecordHeader { key: "b".to_owned(), value: None },
        ];
        let record = RecordView {
            topic: "orders",
            partition: 3,
            offset: 47,
            timestamp_ms: 1_644_832_800_123,
            key: Some(b"k1"),
            value: Some(b"hi \"\xe2\x82\xac\""),
            headers: &headers,
        };
        let mut out = Vec::new();
        let template: Template = format.parse().unwrap_or_else(|error| panic!("{error}"));
        template.render(&record, 1, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_placeholder_prints_its_part_of_the_record() {
        assert_eq!(rendered("%t/%p/%o #%n"), "orders/3/47 #1");
        assert_eq!(rendered("%k=%v"), "k1=hi \"€\"");
        assert_eq!(rendered("%K %V %S %s"), "2 8 8 hi \"€\"");
        assert_eq!(rendered("%T %d"), "1644832800123 2022-02-14T10:00:00.123Z");
        assert_eq!(rendered("%H %h"), "2 a=1,b=");
        assert_eq!(rendered("100%%"), "100%");
    }

    #[test]
    fn modifiers_encode_and_nest() {
        assert_eq!(rendered("%k{hex} %k{base64} %k{len}"), "6b31 azE= 2");
        assert_eq!(rendered("%v{json}"), r#""hi \"€\"""#);
        assert_eq!(rendered("%d{%Y/%m/%d}"), "2022/02/14");
        assert_eq!(rendered(r"%h{[%k:%v{hex}]}\n"), "[a:31][b:]\n");
    }

    #[test]
    fn a_local_time_has_its_zone() {
        let zone = TimeZone::posix("IST-5:30").unwrap();
        let time = at(1_644_832_800_123, &zone);
        let text = jiff::fmt::strtime::format(LOCAL_RFC_3339, &time).unwrap();
        assert_eq!(text, "2022-02-14T15:30:00.123+05:30");
        assert_eq!(rendered("%D{%s}"), "1644832800");
    }

    #[test]
    fn escapes_and_text_are_literal() {
        assert_eq!(rendered(r"é\t\x41\\"), "é\tA\\");
    }

    #[test]
    fn a_missing_key_or_value_prints_as_nothing() {
        let tombstone = RecordView {
            topic: "t",
            partition: 0,
            offset: 0,
            timestamp_ms: -1,
            key: None,
            value: None,
            headers: &[],
        };
        let mut out = Vec::new();
        let template: Template = "[%k|%v|%V|%v{json}|%d]".parse().unwrap();
        template.render(&tombstone, 1, &mut out);
        assert_eq!(out, b"[||0|null|]");
        let mut named: Template = "[%k|%v|%V]".parse().unwrap();
        named.set_rendering(Rendering { null: true, terminal: false });
        out.clear();
        named.render(&tombstone, 1, &mut out);
        assert_eq!(out, b"[NULL|NULL|-1]");
    }

    #[test]
    fn a_terminal_obeys_the_format_but_not_the_record() {
        let record = RecordView {
            topic: "t",
            partition: 0,
            offset: 0,
            timestamp_ms: 0,
            key: Some(b"\x1b[2J"),
            value: Some(b"\xff\n"),
            headers: &[],
        };
        let mut template: Template = r"\x1b[1m%k %v".parse().unwrap();
        template.set_rendering(Rendering { terminal: true, null: false });
        let mut out = Vec::new();
        template.render(&record, 1, &mut out);
        assert_eq!(out, b"\x1b[1m\\x1b[2J \\xff\n");
    }

    #[test]
    fn wrong_formats_are_refused_with_the_language() {
        for wrong in ["%", "%q", "%v{rot13}", "%v{hex", "%h{%q}", r"\q", "%d{%!}"] {
            let error = wrong.parse::<Template>().expect_err(wrong);
            assert!(error.contains("%t topic"), "{error}");
        }
    }
}
