//! A bounded JSON tree that keeps the order of keys and the digits of numbers.
//!
//! `serde_json::Value` keeps them only with features that would change it for every other crate.

use std::{collections::BTreeMap, fmt};

use crate::{
    ErrorKind, SchemaError,
    error::{invalid_data, too_large},
    limits::{JSON_VALUES_MAX, NESTING_MAX},
};

/// An Avro record inside another takes up to four levels: record, `fields`, field and union.
pub(crate) const DEPTH_MAX: usize = 4 * NESTING_MAX;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(String),
    String(String),
    Array(Vec<Json>),
    Object(Vec<(String, Json)>),
}

impl Json {
    pub(crate) fn parse_data(text: &str) -> Result<Self, SchemaError> {
        Parser { text, at: 0, values_left: &mut { JSON_VALUES_MAX }, has_comments: false }.parse()
    }

    /// Comments are allowed, as in Java's Avro. `values_left` is shared by a schema's documents.
    pub(crate) fn parse_schema(text: &str, values_left: &mut usize) -> Result<Self, SchemaError> {
        let text = text.trim_start_matches('\u{feff}');
        let parsed = Parser { text, at: 0, values_left, has_comments: true }.parse();
        parsed.map_err(|error| error.with_kind(ErrorKind::InvalidSchema))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.members().iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// Empty unless this is an object.
    pub(crate) fn members(&self) -> &[(String, Self)] {
        if let Self::Object(members) = self { members } else { &[] }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_array(&self) -> Option<&[Self]> {
        if let Self::Array(items) = self { Some(items) } else { None }
    }

    /// Roughly the bytes of a scalar, which reading it costs.
    pub(crate) fn scalar_bytes(&self) -> usize {
        if let Self::Number(text) | Self::String(text) = self { text.len() } else { 0 }
    }

    pub(crate) fn sort_keys(&mut self) {
        match self {
            Self::Array(items) => items.iter_mut().for_each(Self::sort_keys),
            Self::Object(members) => {
                members.sort_by(|left, right| left.0.cmp(&right.0));
                for (_, value) in members {
                    value.sort_keys();
                }
            }
            _ => {}
        }
    }

    /// The error for a value that is not what a schema asks for.
    pub(crate) fn mismatch(&self, expected: impl fmt::Display) -> SchemaError {
        match self {
            Self::Array(_) => invalid_data!("expected {expected}, found an array"),
            Self::Object(_) => invalid_data!("expected {expected}, found an object"),
            scalar => invalid_data!("expected {expected}, found {scalar}"),
        }
    }
}

/// Minified.
impl fmt::Display for Json {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => formatter.write_str("null"),
            Self::Bool(value) => value.fmt(formatter),
            Self::Number(digits) => formatter.write_str(digits),
            Self::String(text) => Quoted(text).fmt(formatter),
            Self::Array(items) => {
                formatter.write_str("[")?;
                for (index, item) in items.iter().enumerate() {
                    write!(formatter, "{}{item}", if index == 0 { "" } else { "," })?;
                }
                formatter.write_str("]")
            }
            Self::Object(members) => {
                formatter.write_str("{")?;
                for (index, (key, value)) in members.iter().enumerate() {
                    let comma = if index == 0 { "" } else { "," };
                    write!(formatter, "{comma}{}:{value}", Quoted(key))?;
                }
                formatter.write_str("}")
            }
        }
    }
}

/// A JSON string, escaped as Java's Jackson does it.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("\"")?;
        let mut rest = self.0;
        while let Some(at) = rest.bytes().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\')) {
            formatter.write_str(&rest[..at])?;
            match rest.as_bytes()[at] {
                b'"' => formatter.write_str("\\\""),
                b'\\' => formatter.write_str("\\\\"),
                b'\n' => formatter.write_str("\\n"),
                b'\r' => formatter.write_str("\\r"),
                b'\t' => formatter.write_str("\\t"),
                0x08 => formatter.write_str("\\b"),
                0x0c => formatter.write_str("\\f"),
                byte => write!(formatter, "\\u{byte:04X}"),
            }?;
            rest = &rest[at + 1..];
        }
        formatter.write_str(rest)?;
        formatter.write_str("\"")
    }
}

/// Appends to a string, which cannot fail.
macro_rules! put {
    ($text:expr, $($format:tt)*) => {
        std::fmt::Write::write_fmt(&mut $text, format_args!($($format)*))
            .expect("writing to a string cannot fail")
    };
}
pub(crate) use put;

struct Parser<'a> {
    text: &'a str,
    at: usize,
    values_left: &'a mut usize,
    has_comments: bool,
}

impl Parser<'_> {
    fn parse(mut self) -> Result<Json, SchemaError> {
        let value = self.value(0)?;
        if self.peek().is_some() { Err(self.expected("the end of the text")) } else { Ok(value) }
    }

    fn value(&mut self, depth: usize) -> Result<Json, SchemaError> {
        if depth > DEPTH_MAX {
            return Err(too_large!("the JSON is nested more than {DEPTH_MAX} deep; flatten it"));
        }
        *self.values_left = self.values_left.checked_sub(1).ok_or_else(|| {
            too_large!("the JSON has more than {JSON_VALUES_MAX} values; split it")
        })?;
        if self.eat(b'[') {
            let mut items = Vec::new();
            while self.has_next(b']', items.is_empty())? {
                items.push(self.value(depth + 1)?);
            }
            items.shrink_to_fit();
            Ok(Json::Array(items))
        } else if self.eat(b'{') {
            self.object(depth)
        } else if self.peek() == Some(b'"') {
            self.string().map(Json::String)
        } else {
            self.literal()
        }
    }

    /// Of equal keys, the first gives the place and the last the value.
    fn object(&mut self, depth: usize) -> Result<Json, SchemaError> {
        let (mut members, mut places) = (Vec::new(), BTreeMap::new());
        while self.has_next(b'}', members.is_empty())? {
            let key = self.string()?;
            if !self.eat(b':') {
                return Err(self.expected("`:`"));
            }
            let place = *places.entry(key.clone()).or_insert(members.len());
            let member = (key, self.value(depth + 1)?);
            match members.get_mut(place) {
                Some(earlier) => *earlier = member,
                None => members.push(member),
            }
        }
        members.shrink_to_fit();
        Ok(Json::Object(members))
    }

    fn has_next(&mut self, closer: u8, is_first: bool) -> Result<bool, SchemaError> {
        if self.eat(closer) {
            Ok(false)
        } else if is_first || self.eat(b',') {
            Ok(true)
        } else {
            Err(self.expected(&format!("`,` or `{}`", char::from(closer))))
        }
    }

    fn string(&mut self) -> Result<String, SchemaError> {
        self.peek();
        let mut strings = serde_json::Deserializer::from_str(&self.text[self.at..]).into_iter();
        let Some(Ok(string)) = strings.next() else { return Err(self.expected("a valid string")) };
        self.at += strings.byte_offset();
        Ok(string)
    }

    fn literal(&mut self) -> Result<Json, SchemaError> {
        let rest = &self.text[self.at..];
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let word = &rest[..rest.bytes().take_while(is_part).count()];
        let value = match word {
            "null" => Json::Null,
            "true" => Json::Bool(true),
            "false" => Json::Bool(false),
            _ if serde_json::from_str::<serde::de::IgnoredAny>(word).is_ok() => {
                Json::Number(word.to_owned())
            }
            _ => return Err(self.expected("a value")),
        };
        self.at += word.len();
        Ok(value)
    }

    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Skips white space and comments.
    fn peek(&mut self) -> Option<u8> {
        loop {
            let rest = &self.text[self.at..];
            self.at += match rest.as_bytes() {
                [b' ' | b'\t' | b'\n' | b'\r', ..] => 1,
                [b'/', b'/', ..] if self.has_comments => rest.find('\n').unwrap_or(rest.len()),
                [b'/', b'*', ..] if self.has_comments => match rest[2..].find("*/") {
                    Some(length) => length + 4,
                    None => return Some(b'/'),
                },
                bytes => return bytes.first().copied(),
            };
        }
    }

    fn expected(&self, what: &str) -> SchemaError {
        let (line, column) = position(self.text, self.at);
        invalid_data!("invalid JSON at line {line}, column {column}: expected {what}")
    }
}

/// The line and column of a byte offset, both from 1.
fn position(text: &str, at: usize) -> (usize, usize) {
    let mut lines = text[..at].rsplit('\n');
    let column = lines.next().map_or(0, |line| line.chars().count());
    (lines.count() + 1, column + 1)
}
