//! Reads and writes the fields of messages in Kafka's flexible encoding (KIP-482).

use bytes::BufMut as _;

use crate::kafka::{
    layout::{Cursor, LayoutError},
    writer::Writer,
};

/// Longest request that is decoded.
pub const BODY_BYTES_MAX: usize = 8 << 20;
/// Most elements in all arrays of a message together.
pub const ELEMENTS_MAX: usize = 200_000;
/// In place of a structure that is null, and in front of one that is not.
pub(super) const IS_NULL: i8 = -1;
pub(super) const IS_THERE: i8 = 1;

/// Why a message was not decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    #[error("a request can have at most {BODY_BYTES_MAX} bytes, and {ELEMENTS_MAX} array elements")]
    TooLarge,
    #[error(transparent)]
    Malformed(#[from] LayoutError),
}

/// A message, or a field of one.
pub trait Wire: Sized {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
    fn write(&self, writer: &mut Writer, version: i16);
}

#[expect(missing_debug_implementations, reason = "only this module can name it")]
pub struct Reader<'a> {
    cursor: Cursor<'a>,
    elements_left: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8], version: i16) -> Self {
        Self { cursor: Cursor::new(bytes, version, true), elements_left: ELEMENTS_MAX }
    }

    pub(super) fn version(&self) -> i16 {
        self.cursor.version()
    }

    pub(super) fn end_structure(&mut self) -> Result<(), DecodeError> {
        Ok(self.cursor.end_structure()?)
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl Wire for $integer {
            fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(Self::from_be_bytes(reader.cursor.take()?))
            }

            fn write(&self, writer: &mut Writer, _: i16) {
                writer.out.put_slice(&self.to_be_bytes());
            }
        }
    )*};
}
integers!(i8, i16, u16, i32, i64);

impl Wire for bool {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(i8::read(reader)? != 0)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        i8::from(*self).write(writer, version);
    }
}

impl Wire for String {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::from_utf8_lossy(reader.cursor.required_string()?).into_owned())
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.string(self);
    }
}

impl Wire for Option<String> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(reader.cursor.string()?.map(|text| String::from_utf8_lossy(text).into_owned()))
    }

    fn write(&self, writer: &mut Writer, _: i16) {
        writer.nullable_string(self.as_deref());
    }
}

impl<T: Wire> Wire for Vec<T> {
    /// The vector grows with the elements that are there, and not by the declared count.
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.cursor.required_count().map_err(|error| match error {
            LayoutError::Elements => DecodeError::TooLarge,
            other => other.into(),
        })?;
        let left = reader.elements_left.checked_sub(count);
        reader.elements_left = left.ok_or(DecodeError::TooLarge)?;
        (0..count).map(|_| T::read(reader)).collect()
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        writer.count(self.len());
        for element in self {
            element.write(writer, version);
        }
    }
}

impl<T: Wire> Wire for Option<Vec<T>> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.cursor.rest().first() == Some(&0) {
            return i8::read(reader).map(|_null| None);
        }
        Vec::read(reader).map(Some)
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        match self {
            Some(elements) => elements.write(writer, version),
            None => writer.out.put_u8(0),
        }
    }
}

/// A nullable structure that Tidemark never sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Null;

impl Wire for Null {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match i8::read(reader)? {
            ..0 => Ok(Self),
            mark => Err(LayoutError::Length(mark.into(), reader.cursor.rest().len()).into()),
        }
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        IS_NULL.write(writer, version);
    }
}

/// Declares structures whose fields are in the order of the wire. A pattern in brackets names the
/// versions that have a field. `Option` makes a field nullable.
macro_rules! structures {
    ($($(#[$attribute:meta])* $name:ident {
        $($(#[$doc:meta])* $field:ident: $kind:ty $([$versions:pat])?,)*
    })*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $name {
            $($(#[$doc])* pub $field: $kind,)*
        }

        impl Wire for $name {
            fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                let version = reader.version();
                $(let $field = if structures!(@has version $($versions)?) {
                    Wire::read(reader)?
                } else {
                    <$kind>::default()
                };)*
                reader.end_structure()?;
                Ok(Self { $($field),* })
            }

            fn write(&self, writer: &mut Writer, version: i16) {
                $(if structures!(@has version $($versions)?) {
                    self.$field.write(writer, version);
                })*
                writer.no_tagged_fields();
            }
        }

        impl Wire for Option<$name> {
            fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                (i8::read(reader)? >= 0).then(|| $name::read(reader)).transpose()
            }

            fn write(&self, writer: &mut Writer, version: i16) {
                self.as_ref().map_or(IS_NULL, |_| IS_THERE).write(writer, version);
                if let Some(structure) = self {
                    structure.write(writer, version);
                }
            }
        }
    )*};
    (@has $version:ident) => { $version >= 0 };
    (@has $version:ident $versions:pat) => { matches!($version, $versions) };
}
pub(super) use structures;
