//! Encodes and decodes messages from Kafka's schemas. Requests may violate the schema by putting a
//! null in a non-nullable field.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value, json};

use super::{
    records,
    schema::{Field, Message},
};

/// These prefixes distinguish UUIDs and binary data from ordinary strings in JSON.
const UUID: &str = "uuid:";
const HEX: &str = "0x";

/// Encodes a request's body. Fields that this version lacks are omitted, and fields that `body`
/// lacks get their defaults.
pub fn encode(message: &Message, version: i16, body: &Value) -> Result<Vec<u8>> {
    let is_flexible = message.flexible_versions.contains(version);
    let mut writer = Writer { version, is_flexible, out: Vec::new() };
    check_names(&message.fields, body)?;
    writer.fields(&message.fields, body)?;
    Ok(writer.out)
}

/// Decodes a response's body, including every field of this version.
pub fn decode(message: &Message, version: i16, body: &[u8]) -> Result<Value> {
    let is_flexible = message.flexible_versions.contains(version);
    let mut reader = Reader { version, is_flexible, rest: body };
    let value = reader.fields(&message.fields)?;
    ensure!(reader.rest.is_empty(), "{} bytes follow the last field", reader.rest.len());
    Ok(value)
}

/// Fails on a field name that no version of the message has, which is probably a typo.
fn check_names(fields: &[Field], value: &Value) -> Result<()> {
    match value {
        Value::Array(items) => items.iter().try_for_each(|item| check_names(fields, item)),
        Value::Object(entries) if !fields.is_empty() => {
            entries.iter().try_for_each(|(key, value)| {
                let field = fields.iter().find(|field| field.key() == *key);
                check_names(
                    &field.with_context(|| format!("there is no field {key}"))?.fields,
                    value,
                )
            })
        }
        _ => Ok(()),
    }
}

/// The value of a field that was not set.
fn default(field: &Field, version: i16) -> Value {
    let default = match &field.default {
        Some(Value::String(text)) => text.as_str(),
        Some(other) => return other.clone(),
        None => "",
    };
    match field.kind.as_str() {
        _ if default == "null" => Value::Null,
        "string" => default.into(),
        "bytes" => "".into(),
        "records" => Value::Null,
        "uuid" => format!("{UUID}{:032x}", 0).into(),
        "bool" => (default == "true").into(),
        kind if kind.starts_with("[]") => json!([]),
        "float64" => json!(0.0),
        kind if kind.starts_with("int") || kind.starts_with("uint") => {
            let number = default.strip_prefix("0x").map(|hex| i64::from_str_radix(hex, 16));
            number.unwrap_or_else(|| default.parse()).unwrap_or(0).into()
        }
        _ => {
            let fields = field.fields.iter().filter(|field| field.versions.contains(version));
            fields.map(|field| (field.key(), self::default(field, version))).collect()
        }
    }
}

struct Writer {
    version: i16,
    is_flexible: bool,
    out: Vec<u8>,
}

impl Writer {
    fn fields(&mut self, fields: &[Field], value: &Value) -> Result<()> {
        let (version, mut tagged) = (self.version, Vec::new());
        for field in fields.iter().filter(|field| field.versions.contains(version)) {
            let given = value.get(field.key());
            if field.tagged_versions.contains(self.version) {
                tagged.extend(field.tag.zip(given).map(|(tag, given)| (tag, field, given)));
                continue;
            }
            let written = match given {
                Some(given) => self.value(field, &field.kind, given),
                None => self.value(field, &field.kind, &default(field, self.version)),
            };
            written.with_context(|| field.key())?;
        }
        if self.is_flexible {
            tagged.sort_by_key(|(tag, ..)| *tag);
            self.varint(u32::try_from(tagged.len())?);
            for (tag, field, given) in tagged {
                let mut inner = Self { version: self.version, is_flexible: true, out: Vec::new() };
                inner.value(field, &field.kind, given)?;
                self.varint(tag);
                self.varint(u32::try_from(inner.out.len())?);
                self.out.extend(inner.out);
            }
        }
        Ok(())
    }

    fn value(&mut self, field: &Field, kind: &str, value: &Value) -> Result<()> {
        if let Some(kind) = kind.strip_prefix("[]") {
            let items = value.as_array();
            ensure!(items.is_some() || value.is_null(), "{value} is not a list");
            self.length(items.map(Vec::len), 4)?;
            return items.into_iter().flatten().try_for_each(|item| self.value(field, kind, item));
        }
        let number = || value.as_i64().with_context(|| format!("{value} is not a number"));
        match kind {
            "bool" => self.out.push(value.as_bool().context("expected a boolean")?.into()),
            "int8" => self.out.extend(i8::try_from(number()?)?.to_be_bytes()),
            "int16" => self.out.extend(i16::try_from(number()?)?.to_be_bytes()),
            "uint16" => self.out.extend(u16::try_from(number()?)?.to_be_bytes()),
            "int32" => self.out.extend(i32::try_from(number()?)?.to_be_bytes()),
            "int64" => self.out.extend(number()?.to_be_bytes()),
            "float64" => self.out.extend(value.as_f64().context("a number?")?.to_be_bytes()),
            "uuid" => {
                let hex = value.as_str().and_then(|text| text.strip_prefix(UUID));
                let id = u128::from_str_radix(hex.context("expected a UUID")?, 16)?;
                self.out.extend(id.to_be_bytes());
            }
            "records" => self.bytes(records::encode(value)?.as_deref(), 4)?,
            "string" | "bytes" => {
                let text = value.as_str();
                ensure!(text.is_some() || value.is_null(), "{value} is not a string");
                let prefix = if kind == "string" { 2 } else { 4 };
                let bytes = text.map(from_text).transpose()?;
                self.bytes(bytes.as_deref(), prefix)?;
            }
            _ => {
                if field.nullable_versions.contains(self.version) && !field.kind.starts_with("[]") {
                    self.out.push(if value.is_null() { 0xff } else { 1 });
                    if value.is_null() {
                        return Ok(());
                    }
                }
                self.fields(&field.fields, value)?;
            }
        }
        Ok(())
    }

    fn bytes(&mut self, bytes: Option<&[u8]>, prefix: usize) -> Result<()> {
        self.length(bytes.map(<[u8]>::len), prefix)?;
        self.out.extend(bytes.into_iter().flatten());
        Ok(())
    }

    /// Writes a length, or the marker for null. `prefix` is the size of the length in bytes in
    /// versions that are not flexible.
    fn length(&mut self, length: Option<usize>, prefix: usize) -> Result<()> {
        let length = length.map(i32::try_from).transpose()?;
        if self.is_flexible {
            self.varint(length.map_or(0, |length| length.cast_unsigned() + 1));
        } else if prefix == 2 {
            self.out.extend(i16::try_from(length.unwrap_or(-1))?.to_be_bytes());
        } else {
            self.out.extend(length.unwrap_or(-1).to_be_bytes());
        }
        Ok(())
    }

    fn varint(&mut self, mut number: u32) {
        while number > 0x7f {
            self.out.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.out.push(number.to_le_bytes()[0]);
    }
}

/// Decodes a string such as `0xff00` as hexadecimal bytes, and any other string as UTF-8.
fn from_text(text: &str) -> Result<Vec<u8>> {
    let Some(hex) = text.strip_prefix(HEX) else { return Ok(text.as_bytes().to_vec()) };
    let digits =
        (0..hex.len()).step_by(2).map(|at| hex.get(at..at + 2).context("odd number of hex digits"));
    digits.map(|byte| Ok(u8::from_str_radix(byte?, 16)?)).collect()
}

fn to_text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => bytes.iter().fold(HEX.to_owned(), |text, byte| format!("{text}{byte:02x}")),
    }
}

struct Reader<'a> {
    version: i16,
    is_flexible: bool,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn fields(&mut self, fields: &[Field]) -> Result<Value> {
        let mut found = Map::new();
        let (version, mut tagged) = (self.version, Vec::new());
        for field in fields.iter().filter(|field| field.versions.contains(version)) {
            if field.tagged_versions.contains(self.version) {
                found.insert(field.key(), default(field, self.version));
                tagged.push(field);
                continue;
            }
            let value = self.value(field, &field.kind).with_context(|| field.key())?;
            found.insert(field.key(), value);
        }
        if self.is_flexible {
            for _ in 0..self.varint()? {
                let (tag, length) = (self.varint()?, self.varint()? as usize);
                let mut inner = Reader { rest: self.take(length)?, ..*self };
                match tagged.iter().find(|field| field.tag == Some(tag)) {
                    Some(field) => {
                        found.insert(field.key(), inner.value(field, &field.kind)?);
                    }
                    None => {
                        found.insert(format!("unknownTag{tag}"), to_text(inner.rest).into());
                    }
                }
            }
        }
        Ok(found.into())
    }

    fn value(&mut self, field: &Field, kind: &str) -> Result<Value> {
        if let Some(kind) = kind.strip_prefix("[]") {
            let Some(length) = self.length(4)? else { return Ok(Value::Null) };
            return (0..length).map(|_| self.value(field, kind)).collect();
        }
        Ok(match kind {
            "bool" => (self.array::<1>()? != [0]).into(),
            "int8" => i8::from_be_bytes(self.array()?).into(),
            "int16" => i16::from_be_bytes(self.array()?).into(),
            "uint16" => u16::from_be_bytes(self.array()?).into(),
            "int32" => i32::from_be_bytes(self.array()?).into(),
            "int64" => i64::from_be_bytes(self.array()?).into(),
            "float64" => f64::from_be_bytes(self.array()?).into(),
            "uuid" => format!("{UUID}{:032x}", u128::from_be_bytes(self.array()?)).into(),
            "records" => match self.length(4)? {
                Some(length) => records::decode(self.take(length)?)?,
                None => Value::Null,
            },
            "string" | "bytes" => {
                let length = self.length(if kind == "string" { 2 } else { 4 })?;
                match length {
                    Some(length) => to_text(self.take(length)?).into(),
                    None => Value::Null,
                }
            }
            _ => {
                let is_nullable =
                    field.nullable_versions.contains(self.version) && !field.kind.starts_with("[]");
                if is_nullable && i8::from_be_bytes(self.array()?) < 0 {
                    return Ok(Value::Null);
                }
                self.fields(&field.fields)?
            }
        })
    }

    fn length(&mut self, prefix: usize) -> Result<Option<usize>> {
        let length = if self.is_flexible {
            i64::from(self.varint()?) - 1
        } else if prefix == 2 {
            i16::from_be_bytes(self.array()?).into()
        } else {
            i32::from_be_bytes(self.array()?).into()
        };
        let Ok(length) = usize::try_from(length) else { return Ok(None) };
        ensure!(length <= self.rest.len(), "a length of {length}, with {} left", self.rest.len());
        Ok(Some(length))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        let (taken, rest) =
            self.rest.split_at_checked(length).context("the response is truncated")?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.try_into()?)
    }

    fn varint(&mut self) -> Result<u32> {
        let mut number = 0;
        for shift in (0..32).step_by(7) {
            let [byte] = self.array()?;
            number |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        bail!("a varint is longer than five bytes")
    }
}
