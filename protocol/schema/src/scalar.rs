//! The scalars that Avro and Protobuf share, in binary and in JSON.

use std::{fmt, str::FromStr};

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use jiff::{SignedDuration, civil::DateTime, fmt::temporal::Pieces};

use crate::{
    SchemaError,
    error::invalid_data,
    json::{Json, Quoted, put},
    limits,
};

pub(crate) const NANOS_PER_SECOND: i128 = 1_000_000_000;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Writes padding, and reads with or without it.
pub(crate) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

#[inline]
pub(crate) fn take<'a>(input: &mut &'a [u8], length: u64) -> Result<&'a [u8], SchemaError> {
    let taken = usize::try_from(length).ok().and_then(|length| input.split_off(..length));
    taken.ok_or_else(truncated)
}

#[inline]
pub(crate) fn take_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], SchemaError> {
    let (array, rest) = input.split_first_chunk().ok_or_else(truncated)?;
    *input = rest;
    Ok(*array)
}

fn truncated() -> SchemaError {
    invalid_data!("the payload ends inside a value; check that it was written with this schema")
}

#[inline]
pub(crate) fn take_varint(input: &mut &[u8]) -> Result<u64, SchemaError> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let [byte] = take_array(input)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 && (shift < 63 || byte < 2) {
            return Ok(value);
        }
    }
    Err(invalid_data!("a number exceeds 64 bits; check that it was written with this schema"))
}

#[inline]
pub(crate) fn take_zigzag(input: &mut &[u8]) -> Result<i64, SchemaError> {
    take_varint(input).map(unzigzag)
}

pub(crate) fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

pub(crate) fn put_varint(output: &mut Vec<u8>, value: u64) {
    prost::encoding::encode_varint(value, output);
}

pub(crate) fn put_zigzag(output: &mut Vec<u8>, value: i64) {
    put_varint(output, ((value << 1) ^ (value >> 63)).cast_unsigned());
}

/// A length, count or index as a zigzag varint.
pub(crate) fn put_count(output: &mut Vec<u8>, count: usize) {
    put_varint(output, (count as u64) << 1);
}

#[inline]
pub(crate) fn utf8(bytes: &[u8]) -> Result<&str, SchemaError> {
    str::from_utf8(bytes).map_err(|_| invalid_data!("the text is not UTF-8; use bytes for binary"))
}

/// A number, or its digits in a string, as programs without 64-bit numbers write them.
pub(crate) fn integer<T: FromStr>(value: &Json, expected: &str) -> Result<T, SchemaError> {
    let (Json::Number(text) | Json::String(text)) = value else {
        return Err(value.mismatch(expected));
    };
    let whole = text.split_once('.').filter(|(_, zeros)| zeros.bytes().all(|byte| byte == b'0'));
    whole.map_or(text.as_str(), |(whole, _)| whole).parse().map_err(|_| value.mismatch(expected))
}

pub(crate) fn float<T: FromStr + Copy + Into<f64>>(value: &Json) -> Result<T, SchemaError> {
    let parsed = match value {
        Json::Number(text) => text.parse().ok().filter(|number: &T| (*number).into().is_finite()),
        Json::String(text) if ["NaN", "Infinity", "-Infinity"].contains(&text.as_str()) => {
            text.parse().ok()
        }
        _ => None,
    };
    parsed.ok_or_else(|| value.mismatch("a floating-point number in range"))
}

pub(crate) fn bytes(value: &Json) -> Result<Vec<u8>, SchemaError> {
    let decoded = value.as_str().and_then(|text| BASE64.decode(text).ok());
    decoded.ok_or_else(|| value.mismatch("bytes in base64"))
}

/// The time in UTC; `None` outside the years 1 to 9999. A `jiff::Timestamp` would end a day earlier.
pub(crate) fn datetime(nanos: i128) -> Option<DateTime> {
    let seconds = i64::try_from(nanos.div_euclid(NANOS_PER_SECOND)).ok()?;
    let fraction = i32::try_from(nanos.rem_euclid(NANOS_PER_SECOND)).ok()?;
    EPOCH.checked_add(SignedDuration::new(seconds, fraction)).ok().filter(|it| it.year() >= 1)
}

/// RFC 3339 to nanoseconds since 1970.
pub(crate) fn parse_instant(text: &str) -> Option<i128> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(EPOCH);
    Some(local.as_nanos() - i128::from(pieces.to_numeric_offset()?.seconds()) * NANOS_PER_SECOND)
}

/// JSON text of bounded size.
pub(crate) struct Output {
    pub(crate) text: String,
    bytes_max: usize,
}

impl Output {
    pub(crate) fn for_payload(bytes: usize) -> Self {
        Self { text: String::new(), bytes_max: limits::output_bytes(bytes) }
    }

    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), SchemaError> {
        limits::check_output(self.text.len() + bytes, self.bytes_max)
    }

    /// Writes a comma, unless this is the first element of an array or object.
    pub(crate) fn separate(&mut self) -> Result<(), SchemaError> {
        if !self.text.ends_with(['[', '{']) {
            self.text.push(',');
        }
        self.check_room(0)
    }

    pub(crate) fn key(&mut self, key: &str) -> Result<(), SchemaError> {
        self.separate()?;
        self.string(key)?;
        self.text.push(':');
        Ok(())
    }

    pub(crate) fn plain(&mut self, value: impl fmt::Display) {
        put!(self.text, "{value}");
    }

    pub(crate) fn string(&mut self, text: &str) -> Result<(), SchemaError> {
        self.check_room(text.len() + 5 * text.bytes().filter(|byte| *byte < 0x20).count())?;
        self.plain(Quoted(text));
        Ok(())
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), SchemaError> {
        self.check_room(bytes.len() / 3 * 4)?;
        self.text.push('"');
        BASE64.encode_string(bytes, &mut self.text);
        self.text.push('"');
        Ok(())
    }

    pub(crate) fn float<T: Copy + Into<f64> + fmt::Debug>(&mut self, value: T) {
        match value.into() {
            wide if wide.is_nan() => self.plain("\"NaN\""),
            f64::INFINITY => self.plain("\"Infinity\""),
            f64::NEG_INFINITY => self.plain("\"-Infinity\""),
            _ => put!(self.text, "{value:?}"),
        }
    }
}
