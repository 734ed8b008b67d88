//! Request layouts, used to validate lengths before decoding.
//!
//! The decoders of `kafka-protocol` reserve room for an array's declared count if that many bytes
//! remain, and a decoded element can be a hundred times as large as a byte. So every element is first
//! shown to be there, and their total is limited. An error names the field.
//!
//! A layout lists a message's fields, with the names and versions of Kafka's message definitions:
//!
//! | In `layout!` | Field |
//! |---|---|
//! | `i32`, `bool`, `Uuid` | a value of that size |
//! | `String` | a nullable string |
//! | `Nullable` | the same, but in versions that lack it, it defaults to null instead of empty |
//! | `Bytes` | nullable bytes |
//! | `[i32]` | an array of such values |
//! | `{name: String, count: i32}` | an array of structures |
//! | `(name: String, count: i32)` | a nullable structure |
//! | `String @3-5`, `String @3+` | a field present only in these versions |
//!
//! In flexible versions (KIP-482), lengths are varints and structures end with tagged fields.

use std::ops::RangeInclusive;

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
    #[error("the response of version {0} has no layout")]
    Response(i16),
}

/// The fields of a message or of a structure in it, in order.
pub(super) type Layout = &'static [Field];

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) versions: RangeInclusive<i16>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Fixed(usize),
    String,
    Nullable,
    Bytes,
    /// An array whose elements have no tagged fields.
    Values(&'static Kind),
    Structures(Layout),
    Structure(Layout),
}

/// Builds a constant [`Layout`]. [`Field`] and [`Kind`] must be in scope.
macro_rules! layout {
    ($($name:ident: $kind:tt $(@ $min:literal $(+)? $(- $max:literal)?)?),*) => {
        &[$(Field {
            name: stringify!($name),
            kind: layout!(@kind $kind),
            versions: layout!(@versions $($min $(, $max)?)?),
        }),*]
    };
    (@versions) => { i16::MIN..=i16::MAX };
    (@versions $min:literal) => { $min..=i16::MAX };
    (@versions $min:literal, $max:literal) => { $min..=$max };
    (@kind String) => { Kind::String };
    (@kind Nullable) => { Kind::Nullable };
    (@kind Bytes) => { Kind::Bytes };
    (@kind [$kind:tt]) => { Kind::Values(&layout!(@kind $kind)) };
    (@kind {$($fields:tt)*}) => { Kind::Structures(layout!($($fields)*)) };
    (@kind ($($fields:tt)*)) => { Kind::Structure(layout!($($fields)*)) };
    (@kind $value:ty) => { Kind::Fixed(size_of::<$value>()) };
}
pub(super) use layout;

/// Checks all lengths of `body`. Returns how many bytes follow the last field. An error names the
/// field.
pub(super) fn check(
    layout: Layout,
    version: i16,
    is_flexible: bool,
    body: &[u8],
) -> Result<usize, String> {
    let mut cursor = Cursor::new(body, version, is_flexible);
    match cursor.structure(layout) {
        Ok(()) => Ok(cursor.rest.len()),
        Err(error) if cursor.failed_path.is_empty() => Err(error.to_string()),
        Err(error) => Err(format!("`{}`: {error}", cursor.failed_path.join("."))),
    }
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
    /// After an error, the names of the fields that contain it, outermost first.
    failed_path: Vec<&'static str>,
}

/// In front of a structure that may be missing.
const IS_THERE: u8 = 1;

impl<'a> Cursor<'a> {
    pub(super) fn new(rest: &'a [u8], version: i16, is_flexible: bool) -> Self {
        Self { rest, version, is_flexible, elements: 0, failed_path: Vec::new() }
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

    fn structure(&mut self, layout: Layout) -> Result<(), LayoutError> {
        for Field { name, kind, versions } in layout {
            if versions.contains(&self.version) {
                self.field(*kind).inspect_err(|_| self.failed_path.insert(0, name))?;
            }
        }
        self.end_structure()
    }

    pub(super) fn end_structure(&mut self) -> Result<(), LayoutError> {
        if self.is_flexible { self.tagged_fields() } else { Ok(()) }
    }

    pub(super) fn field(&mut self, kind: Kind) -> Result<(), LayoutError> {
        match kind {
            Kind::Fixed(bytes) => self.skip(bytes),
            Kind::String | Kind::Nullable => self.string().map(drop),
            Kind::Bytes => self.bytes().map(drop),
            Kind::Values(element) => self.array(|cursor| cursor.field(*element)),
            Kind::Structures(inner) => self.array(|cursor| cursor.structure(inner)),
            Kind::Structure(inner) => {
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

/// Encodes a request by its layout, with two elements in every array.
#[cfg(any(test, feature = "kafka-examples"))]
pub(super) fn example(layout: Layout, version: i16, is_flexible: bool, byte: u8) -> Vec<u8> {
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
    fn structure(&mut self, layout: Layout) {
        for Field { kind, versions, .. } in layout {
            if versions.contains(&self.version) {
                self.field(*kind);
            }
        }
        if self.is_flexible {
            self.out.push(0);
        }
    }

    fn field(&mut self, kind: Kind) {
        match kind {
            Kind::Fixed(bytes) => self.out.extend(vec![self.byte; bytes]),
            Kind::String | Kind::Nullable => {
                self.length(3, 2);
                self.out.extend(b"abc");
            }
            Kind::Bytes => {
                self.length(5, 4);
                self.out.extend(b"12345");
            }
            Kind::Values(element) => {
                self.length(2, 4);
                (0..2).for_each(|_| self.field(*element));
            }
            Kind::Structures(inner) => {
                self.length(2, 4);
                (0..2).for_each(|_| self.structure(inner));
            }
            Kind::Structure(inner) => {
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
