//! A zero-copy tokenizer for MessagePack values.

use serde::de::{Error as _, Expected, Unexpected};

use super::error::Error;

/// A value without elements, or the beginning of an array or a map.
#[derive(Clone, Copy, Debug)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    F32(f32),
    F64(f64),
    /// Not yet known to be UTF-8.
    Str(&'de [u8]),
    Bin(&'de [u8]),
    /// That many elements follow.
    Array(u32),
    /// That many keys follow, each with its value behind it.
    Map(u32),
    Extension,
}

impl Token<'_> {
    /// The error of a caller that can use only other tokens.
    #[cold]
    pub(super) fn mismatch(self, expected: &dyn Expected) -> Error {
        let found = match self {
            Self::Nil => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::F32(value) => Unexpected::Float(value.into()),
            Self::F64(value) => Unexpected::Float(value),
            Self::Str(bytes) => match str::from_utf8(bytes) {
                Ok(text) => Unexpected::Str(text),
                Err(_) => Unexpected::Other("a str"),
            },
            Self::Bin(bytes) => Unexpected::Bytes(bytes),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
            Self::Extension => Unexpected::Other("an extension value"),
        };
        Error::invalid_type(found, expected)
    }
}

/// Cuts the next token off the front of `rest`.
pub(super) fn next<'de>(rest: &mut &'de [u8]) -> Result<Token<'de>, Error> {
    let [marker] = array(rest)?;
    Ok(match marker {
        0x00..=0x7f => Token::Unsigned(marker.into()),
        0x80..=0x8f => Token::Map((marker & 0x0f).into()),
        0x90..=0x9f => Token::Array((marker & 0x0f).into()),
        0xa0..=0xbf => Token::Str(bytes(rest, (marker & 0x1f).into())?),
        0xc0 => Token::Nil,
        0xc1 => return Err(Error::new("0xc1 does not begin a MessagePack value")),
        0xc2 => Token::Bool(false),
        0xc3 => Token::Bool(true),
        0xc4..=0xc6 => {
            let length = length(rest, marker - 0xc4)?;
            Token::Bin(bytes(rest, length)?)
        }
        0xc7..=0xc9 => {
            let length = length(rest, marker - 0xc7)?;
            extension(rest, length)?
        }
        0xca => Token::F32(f32::from_be_bytes(array(rest)?)),
        0xcb => Token::F64(f64::from_be_bytes(array(rest)?)),
        0xcc => Token::Unsigned(u8::from_be_bytes(array(rest)?).into()),
        0xcd => Token::Unsigned(u16::from_be_bytes(array(rest)?).into()),
        0xce => Token::Unsigned(u32::from_be_bytes(array(rest)?).into()),
        0xcf => Token::Unsigned(u64::from_be_bytes(array(rest)?)),
        0xd0 => Token::Signed(i8::from_be_bytes(array(rest)?).into()),
        0xd1 => Token::Signed(i16::from_be_bytes(array(rest)?).into()),
        0xd2 => Token::Signed(i32::from_be_bytes(array(rest)?).into()),
        0xd3 => Token::Signed(i64::from_be_bytes(array(rest)?)),
        0xd4..=0xd8 => extension(rest, 1 << (marker - 0xd4))?,
        0xd9..=0xdb => {
            let length = length(rest, marker - 0xd9)?;
            Token::Str(bytes(rest, length)?)
        }
        0xdc..=0xdd => Token::Array(length(rest, marker - 0xdc + 1)?),
        0xde..=0xdf => Token::Map(length(rest, marker - 0xde + 1)?),
        0xe0..=0xff => Token::Signed(marker.cast_signed().into()),
    })
}

/// A length of 1, 2 or 4 bytes, for a `width` of 0, 1 or 2.
fn length(rest: &mut &[u8], width: u8) -> Result<u32, Error> {
    Ok(match width {
        0 => u8::from_be_bytes(array(rest)?).into(),
        1 => u16::from_be_bytes(array(rest)?).into(),
        _ => u32::from_be_bytes(array(rest)?),
    })
}

fn extension<'de>(rest: &mut &'de [u8], length: u32) -> Result<Token<'de>, Error> {
    let [_kind] = array(rest)?;
    bytes(rest, length)?;
    Ok(Token::Extension)
}

#[inline]
fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Error> {
    let (taken, left) = rest.split_first_chunk().ok_or_else(Error::end)?;
    *rest = left;
    Ok(*taken)
}

#[inline]
fn bytes<'de>(rest: &mut &'de [u8], length: u32) -> Result<&'de [u8], Error> {
    let (taken, left) = rest.split_at_checked(length as usize).ok_or_else(Error::end)?;
    *rest = left;
    Ok(taken)
}
