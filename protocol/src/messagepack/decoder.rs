//! The serde deserializer for headers: a single concrete type that generates little code per
//! message.
//!
//! Each generic method here is monomorphized for every structure and field type. These methods
//! therefore pass on only the type-specific parts, and delegate the work to non-generic functions.

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, MapAccess, SeqAccess,
    Unexpected, VariantAccess, Visitor,
};

use super::{
    DEPTH_MAX,
    error::Error,
    token::{self, Token},
};

/// Elements a list is given room for before any was read.
const LIST_CAPACITY_MAX: usize = 256;

/// Every octet as a MessagePack number: a bin can stand for a list of numbers.
static OCTETS: [[u8; 2]; 256] = {
    let mut octets = [[0xcc, 0]; 256];
    let mut octet = u8::MAX;
    while octet > 0 {
        octets[octet as usize][1] = octet;
        octet -= 1;
    }
    octets
};

/// Reads values from the front of a header.
pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    /// Bounds every list and map.
    list_elements_max: usize,
    /// How many more arrays and maps may be inside one another here.
    levels_left: usize,
    /// Structure and name of the field that was begun last: after an error, the one that is wrong.
    field: Option<(&'static str, &'static str)>,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8], list_elements_max: usize) -> Self {
        Self { rest: bytes, list_elements_max, levels_left: DEPTH_MAX, field: None }
    }

    /// Whether every byte has been decoded.
    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// Where and why decoding has stopped.
    pub(super) fn explain(&self, error: &Error) -> String {
        match self.field {
            Some((structure, field)) => format!("`{field}` of {structure}: {}", error.text()),
            None => error.text().to_owned(),
        }
    }

    fn token(&mut self) -> Result<Token<'de>, Error> {
        token::next(&mut self.rest)
    }

    /// Goes one level down, into an array or a map.
    fn enter(&mut self) -> Result<(), Error> {
        let left = self.levels_left.checked_sub(1);
        self.levels_left =
            left.ok_or_else(|| Error::new(&format!("it is nested more than {DEPTH_MAX} deep")))?;
        Ok(())
    }

    fn check_elements(&self, elements: usize) -> Result<(), Error> {
        let elements_max = self.list_elements_max;
        if elements > elements_max {
            return Err(Error::custom(format_args!(
                "a list has more than {elements_max} elements"
            )));
        }
        Ok(())
    }

    /// Begins an array whose elements are no fields.
    fn list(&mut self, expected: &dyn Expected) -> Result<Elements<'_, 'de>, Error> {
        let (left, octets) = match self.token()? {
            Token::Array(length) => (length as usize, None),
            Token::Bin(octets) => (octets.len(), Some((octets, self.rest))),
            other => return Err(other.mismatch(expected)),
        };
        self.check_elements(left)?;
        self.enter()?;
        Ok(Elements { decoder: self, left, octets, structure: None })
    }

    /// Begins the array that a structure is.
    fn structure(
        &mut self,
        name: &'static str,
        fields: &'static [&'static str],
        expected: &dyn Expected,
    ) -> Result<Elements<'_, 'de>, Error> {
        let left = match self.token()? {
            Token::Array(length) => length as usize,
            Token::Map(_) => {
                return Err(Error::custom(format_args!("{name} is an array, not a map")));
            }
            other => return Err(other.mismatch(expected)),
        };
        self.enter()?;
        Ok(Elements { decoder: self, left, octets: None, structure: Some((name, fields)) })
    }

    fn map(&mut self, expected: &dyn Expected) -> Result<Entries<'_, 'de>, Error> {
        let left = match self.token()? {
            Token::Map(length) => length as usize,
            other => return Err(other.mismatch(expected)),
        };
        self.check_elements(left)?;
        self.enter()?;
        Ok(Entries { decoder: self, left })
    }

    /// Begins an enumeration: a variant alone, or a map from the variant to its value.
    fn variant(&mut self) -> Result<Variant<'_, 'de>, Error> {
        let begin = self.rest;
        let has_value = match self.token()? {
            Token::Map(1) => true,
            Token::Map(_) => return Err(wrong_length()),
            _ => {
                self.rest = begin;
                false
            }
        };
        Ok(Variant { decoder: self, has_value })
    }

    /// Passes over one value and all that is inside it.
    fn skip(&mut self) -> Result<(), Error> {
        let values = match self.token()? {
            Token::Array(length) => u64::from(length),
            Token::Map(length) => u64::from(length) * 2,
            // No value is inside, but it counts as a level.
            Token::Extension => 0,
            _ => return Ok(()),
        };
        self.enter()?;
        for _ in 0..values {
            self.skip()?;
        }
        self.levels_left += 1;
        Ok(())
    }
}

#[cold]
fn wrong_length() -> Error {
    Error::new("an array or a map has a wrong number of elements")
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    /// For types that take what comes, like the values of `serde_json`.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let begin = self.rest;
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::F32(value) => visitor.visit_f32(value),
            Token::F64(value) => visitor.visit_f64(value),
            Token::Str(bytes) => visitor.visit_borrowed_str(text(bytes)?),
            Token::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(_) => {
                self.rest = begin;
                self.deserialize_seq(visitor)
            }
            Token::Map(_) => {
                self.rest = begin;
                self.deserialize_map(visitor)
            }
            Token::Extension => Err(Token::Extension.mismatch(&visitor)),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Bool(value) => visitor.visit_bool(value),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Most numbers are small, and a byte of their own.
        if let Some((value @ 0..=0x7f, rest)) = self.rest.split_first() {
            self.rest = rest;
            return visitor.visit_u64((*value).into());
        }
        match self.token()? {
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::F32(value) => visitor.visit_f32(value),
            Token::F64(value) => visitor.visit_f64(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Str(bytes) => visitor.visit_borrowed_str(text(bytes)?),
            Token::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let begin = self.rest;
        match self.token()? {
            Token::Str(bytes) | Token::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(_) => {
                self.rest = begin;
                self.deserialize_seq(visitor)
            }
            other => Err(other.mismatch(&visitor)),
        }
    }

    /// The name of a variant, or its number.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Str(bytes) | Token::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Unsigned(value) => visitor.visit_u64(value),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let begin = self.rest;
        if let Token::Nil = self.token()? {
            return visitor.visit_none();
        }
        self.rest = begin;
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut elements = self.list(&visitor)?;
        let value = visitor.visit_seq(&mut elements)?;
        elements.end()?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut elements = self.structure(name, fields, &visitor)?;
        let value = visitor.visit_seq(&mut elements)?;
        elements.end()?;
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut entries = self.map(&visitor)?;
        let value = visitor.visit_map(&mut entries)?;
        entries.end()?;
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.variant()?)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.skip()?;
        visitor.visit_unit()
    }

    fn deserialize_i8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }
    fn deserialize_i16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }
    fn deserialize_i32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }
    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }
    fn deserialize_u16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }
    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_u64(visitor)
    }
    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_f64(visitor)
    }
    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

fn text(bytes: &[u8]) -> Result<&str, Error> {
    str::from_utf8(bytes).map_err(|_| Error::new("a str is not UTF-8"))
}

/// The elements of a list, or the fields of a structure.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
    /// Of a bin: its octets that are left, and what follows it.
    octets: Option<(&'de [u8], &'de [u8])>,
    /// Of a structure: its name, and the fields that are left.
    structure: Option<(&'static str, &'static [&'static str])>,
}

impl Elements<'_, '_> {
    /// Goes on to the next element, if there is one.
    fn begin_next(&mut self) -> bool {
        if let Some((name, fields)) = &mut self.structure {
            // Also of a field that is missing: that is where the error is.
            self.decoder.field = fields.split_off_first().map(|field| (*name, *field));
        }
        if self.left == 0 {
            return false;
        }
        self.left -= 1;
        if let Some((octets, _)) = &mut self.octets
            && let Some(octet) = octets.split_off_first()
        {
            self.decoder.rest = &OCTETS[usize::from(*octet)];
        }
        true
    }

    /// Passes over the fields that a newer peer has added; a list has no elements left.
    fn end(self) -> Result<(), Error> {
        if self.structure.is_some() {
            self.decoder.field = None;
            for _ in 0..self.left {
                self.decoder.skip()?;
            }
        } else if self.left > 0 {
            return Err(wrong_length());
        }
        if let Some((_, after)) = self.octets {
            self.decoder.rest = after;
        }
        self.decoder.levels_left += 1;
        Ok(())
    }
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.begin_next() { seed.deserialize(&mut *self.decoder).map(Some) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(LIST_CAPACITY_MAX))
    }
}

struct Entries<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl Entries<'_, '_> {
    fn end(self) -> Result<(), Error> {
        if self.left > 0 {
            return Err(wrong_length());
        }
        self.decoder.levels_left += 1;
        Ok(())
    }
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.decoder)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_value: bool,
}

impl Variant<'_, '_> {
    fn check_value(&self, expected: &str) -> Result<(), Error> {
        if self.has_value {
            return Ok(());
        }
        Err(Error::invalid_type(Unexpected::UnitVariant, &expected))
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if !self.has_value {
            return Ok(());
        }
        match self.decoder.token()? {
            Token::Nil => Ok(()),
            other => Err(other.mismatch(&"nil")),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.check_value("newtype variant")?;
        seed.deserialize(self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _length: usize, visitor: V) -> Result<V::Value, Error> {
        self.check_value("tuple variant")?;
        self.decoder.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.check_value("struct variant")?;
        self.decoder.deserialize_struct("a variant", fields, visitor)
    }
}
