//! Request layouts, used to validate lengths before decoding.
//!
//! The decoders of `kafka-protocol` allocate according to an array's declared count. A count of two
//! billion would abort the process, so every count is first checked against the remaining bytes. A
//! layout is a line of text:
//!
//! | Token | Field |
//! |---|---|
//! | `4` | that many bytes |
//! | `S` | a nullable string |
//! | `N` | the same, but in older versions that lack it, it defaults to null instead of empty |
//! | `T@..9` | a topic: its name in these versions, its id in others |
//! | `B` | nullable bytes |
//! | `[4]` | an array of such values |
//! | `{S 4}` | an array of structures |
//! | `(S 4)` | a nullable structure |
//! | `S@3..5` | a field present only in these versions; either bound may be omitted |
//!
//! In flexible versions (KIP-482), lengths are varints and structures end with tagged fields.

use std::ops::RangeInclusive;

use super::rewrite::ID_BYTES;

/// Most elements that a request may have in all its arrays together: a few hundred MB once decoded.
const ELEMENTS_MAX: usize = 1 << 20;

/// Why a request's lengths are wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    #[error("the request is truncated")]
    Truncated,
    #[error("invalid length or count {0} with {1} bytes remaining")]
    Length(i64, usize),
    #[error("more than {ELEMENTS_MAX} elements")]
    Elements,
    #[error("a string of {0} bytes is too long after conversion to UTF-8")]
    Text(usize),
    #[error("expected a topic id")]
    TopicId,
    #[error("the response of version {0} has no layout")]
    Response(i16),
}

/// Checks all lengths of `body`. Returns how many bytes follow the last field.
pub(super) fn check(
    layout: &'static str,
    version: i16,
    is_flexible: bool,
    body: &[u8],
) -> Result<usize, LayoutError> {
    let mut cursor = Cursor::new(body, version, is_flexible);
    cursor.structure(layout)?;
    Ok(cursor.rest.len())
}

/// The client's id behind a request's key, version and correlation id, and how many bytes the rest
/// of the header takes.
pub(super) fn client_id(
    header: &[u8],
    is_flexible: bool,
) -> Result<(Option<&[u8]>, usize), LayoutError> {
    // Its length has two bytes in every version.
    let mut cursor = Cursor::new(header, 0, false);
    let id = cursor.string()?;
    if is_flexible {
        cursor.is_flexible = true;
        cursor.tagged_fields()?;
    }
    Ok((id, header.len() - cursor.rest.len()))
}

pub(super) struct Cursor<'a> {
    rest: &'a [u8],
    version: i16,
    is_flexible: bool,
    elements: usize,
}

/// One field of a layout.
#[derive(Clone, Copy)]
pub(super) enum Field {
    Fixed(usize),
    String,
    Nullable,
    Topic,
    Bytes,
    /// Of one field, without tagged fields.
    Values(&'static str),
    Structures(&'static str),
    Structure(&'static str),
}

/// In front of a structure that may be missing.
const IS_THERE: u8 = 1;

impl<'a> Cursor<'a> {
    pub(super) fn new(rest: &'a [u8], version: i16, is_flexible: bool) -> Self {
        Self { rest, version, is_flexible, elements: 0 }
    }

    /// What has not been read yet.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(super) fn version(&self) -> i16 {
        self.version
    }

    pub(super) fn is_flexible(&self) -> bool {
        self.is_flexible
    }

    fn structure(&mut self, layout: &'static str) -> Result<(), LayoutError> {
        let mut rest = layout;
        while let Some((field, versions, behind)) = next_field(rest) {
            rest = behind;
            if versions.contains(&self.version) {
                self.field(field)?;
            } else if matches!(field, Field::Topic) {
                self.skip(ID_BYTES)?;
            }
        }
        self.end_structure()
    }

    pub(super) fn end_structure(&mut self) -> Result<(), LayoutError> {
        if self.is_flexible { self.tagged_fields() } else { Ok(()) }
    }

    pub(super) fn field(&mut self, field: Field) -> Result<(), LayoutError> {
        match field {
            Field::Fixed(bytes) => self.skip(bytes),
            Field::String | Field::Nullable | Field::Topic => self.string().map(drop),
            Field::Bytes => self.bytes().map(drop),
            Field::Values(inner) => {
                let (field, _, _) = next_field(inner).expect("an array has elements");
                self.array(|cursor| cursor.field(field))
            }
            Field::Structures(inner) => self.array(|cursor| cursor.structure(inner)),
            Field::Structure(inner) => {
                let [mark] = self.take()?;
                if mark == IS_THERE { self.structure(inner) } else { Ok(()) }
            }
        }
    }

    fn array(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<(), LayoutError>,
    ) -> Result<(), LayoutError> {
        let count = self.count()?;
        (0..count).try_for_each(|_| element(self))
    }

    /// How many elements the array has that begins here.
    pub(super) fn count(&mut self) -> Result<usize, LayoutError> {
        let count = self.length()?;
        self.counted(count)
    }

    /// The same for an array that must not be null.
    pub(super) fn required_count(&mut self) -> Result<usize, LayoutError> {
        match self.length()? {
            -1 => Err(self.null()),
            count => self.counted(count),
        }
    }

    fn counted(&mut self, count: i64) -> Result<usize, LayoutError> {
        // No element takes less than a byte.
        let count = self.bounded(count)?;
        self.elements += count;
        if self.elements > ELEMENTS_MAX {
            return Err(LayoutError::Elements);
        }
        Ok(count)
    }

    /// The bytes of a string; `None` when there is none.
    pub(super) fn string(&mut self) -> Result<Option<&'a [u8]>, LayoutError> {
        let length = if self.is_flexible { self.compact_length()? } else { self.i16()? };
        let (text, rest) = self.rest.split_at(self.bounded(length)?);
        self.rest = rest;
        Ok((length >= 0).then_some(text))
    }

    pub(super) fn required_string(&mut self) -> Result<&'a [u8], LayoutError> {
        self.string()?.ok_or_else(|| self.null())
    }

    /// Null counts as no bytes.
    pub(super) fn bytes(&mut self) -> Result<&'a [u8], LayoutError> {
        let length = self.length()?;
        let bytes;
        (bytes, self.rest) = self.rest.split_at(self.bounded(length)?);
        Ok(bytes)
    }

    fn null(&self) -> LayoutError {
        LayoutError::Length(-1, self.rest.len())
    }

    pub(super) fn tagged_fields(&mut self) -> Result<(), LayoutError> {
        for _ in 0..self.varint()? {
            let _tag = self.varint()?;
            let size = self.varint()?;
            self.skip_length(size.into())?;
        }
        Ok(())
    }

    /// Of an array or bytes; -1: there are none.
    fn length(&mut self) -> Result<i64, LayoutError> {
        if self.is_flexible {
            self.compact_length()
        } else {
            Ok(i32::from_be_bytes(self.take()?).into())
        }
    }

    fn compact_length(&mut self) -> Result<i64, LayoutError> {
        Ok(i64::from(self.varint()?) - 1)
    }

    fn i16(&mut self) -> Result<i64, LayoutError> {
        Ok(i16::from_be_bytes(self.take()?).into())
    }

    /// Like the decoder: at most five bytes, and excess bits are dropped.
    fn varint(&mut self) -> Result<u32, LayoutError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.take()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Ok(value)
    }

    fn skip_length(&mut self, length: i64) -> Result<(), LayoutError> {
        let length = self.bounded(length)?;
        self.skip(length)
    }

    /// The length of a value; `None` when the value is null.
    fn bounded(&self, length: i64) -> Result<usize, LayoutError> {
        if length == -1 {
            return Ok(0);
        }
        let there = self.rest.len();
        let bounded = usize::try_from(length).ok().filter(|length| *length <= there);
        bounded.ok_or(LayoutError::Length(length, there))
    }

    fn skip(&mut self, bytes: usize) -> Result<(), LayoutError> {
        self.rest = self.rest.get(bytes..).ok_or(LayoutError::Truncated)?;
        Ok(())
    }

    pub(super) fn take<const N: usize>(&mut self) -> Result<[u8; N], LayoutError> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(LayoutError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }
}

/// The first field of a layout, the versions that have it, and what is behind it. It runs for each
/// field of each request, so it looks at bytes: `str`'s searches take longer to set up than these do.
///
/// # Panics
/// When the layout is malformed. Layouts are constants, and a test parses all of them.
pub(super) fn next_field(
    layout: &'static str,
) -> Option<(Field, RangeInclusive<i16>, &'static str)> {
    let layout = layout.trim_ascii_start();
    let inside = |field: fn(&'static str) -> Field| {
        let end = closing(layout);
        (field(&layout[1..end]), &layout[end + 1..])
    };
    let (field, behind) = match layout.as_bytes().first()? {
        b'[' => inside(Field::Values),
        b'{' => inside(Field::Structures),
        b'(' => inside(Field::Structure),
        b'S' => (Field::String, &layout[1..]),
        b'N' => (Field::Nullable, &layout[1..]),
        b'T' => (Field::Topic, &layout[1..]),
        b'B' => (Field::Bytes, &layout[1..]),
        _ => {
            let (bytes, behind) = number(layout);
            let bytes = bytes.expect("a layout has numbers where there is nothing else");
            (Field::Fixed(bytes.into()), behind)
        }
    };
    let Some(versions) = behind.strip_prefix('@') else {
        return Some((field, i16::MIN..=i16::MAX, behind));
    };
    let (first, behind) = number(versions);
    let (last, behind) = number(behind.strip_prefix("..").expect("versions are a range"));
    Some((field, first.map_or(i16::MIN, i16::from)..=last.map_or(i16::MAX, i16::from), behind))
}

/// The number that `text` begins with, if any, and what is behind it.
fn number(text: &str) -> (Option<u8>, &str) {
    let (digits, behind) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    (digits.bytes().map(|digit| digit - b'0').reduce(|tens, ones| tens * 10 + ones), behind)
}

/// The place of the bracket that closes the one that `layout` begins with.
fn closing(layout: &str) -> usize {
    let mut depth = 0;
    let is_last = |byte| {
        match byte {
            b'[' | b'{' | b'(' => depth += 1,
            b']' | b'}' | b')' => depth -= 1,
            _ => {}
        }
        depth == 0
    };
    layout.bytes().position(is_last).expect("a layout closes its brackets")
}

/// Encodes a request by its layout, with two elements in every array.
#[cfg(any(test, feature = "kafka-examples"))]
pub(super) fn example(layout: &'static str, version: i16, is_flexible: bool, byte: u8) -> Vec<u8> {
    let mut example = Example { out: Vec::new(), version, is_flexible, byte };
    example.structure(layout);
    example.out
}

#[cfg(any(test, feature = "kafka-examples"))]
struct Example {
    out: Vec<u8>,
    version: i16,
    is_flexible: bool,
    byte: u8,
}

#[cfg(any(test, feature = "kafka-examples"))]
impl Example {
    fn structure(&mut self, layout: &'static str) {
        let mut rest = layout;
        while let Some((field, versions, behind)) = next_field(rest) {
            rest = behind;
            if versions.contains(&self.version) {
                self.field(field);
            } else if matches!(field, Field::Topic) {
                self.field(Field::Fixed(ID_BYTES));
            }
        }
        if self.is_flexible {
            self.out.push(0);
        }
    }

    fn field(&mut self, field: Field) {
        match field {
            Field::Fixed(bytes) => self.out.extend(vec![self.byte; bytes]),
            Field::String | Field::Nullable | Field::Topic => {
                self.length(3, 2);
                self.out.extend(b"abc");
            }
            Field::Bytes => {
                self.length(5, 4);
                self.out.extend(b"12345");
            }
            Field::Values(inner) => {
                let (field, _, _) = next_field(inner).expect("an array has elements");
                self.length(2, 4);
                (0..2).for_each(|_| self.field(field));
            }
            Field::Structures(inner) => {
                self.length(2, 4);
                (0..2).for_each(|_| self.structure(inner));
            }
            Field::Structure(inner) => {
                self.out.push(IS_THERE);
                self.structure(inner);
            }
        }
    }

    /// In `width` bytes, or in one where lengths are compact.
    fn length(&mut self, length: u8, width: usize) {
        if self.is_flexible {
            self.out.push(length + 1);
        } else {
            self.out.extend(vec![0; width - 1]);
            self.out.push(length);
        }
    }
}
