//! Encodes and decodes MessagePack, for headers and state files. Decoding is forward compatible and
//! safe on malicious input.
//!
//! Encoding uses `rmp-serde`. Decoding uses a custom deserializer, for two reasons. First, its
//! rules differ: extra trailing elements of a known structure are skipped, list lengths and nesting
//! are bounded, trailing bytes are an error, errors name their field, and a structure is never a
//! map. Second, it is small: with the `rmp-serde` deserializer and an adapter for these rules,
//! decoding accounted for a quarter of the broker's code size and compile time.

use serde::{Serialize, de::DeserializeOwned};

use self::decoder::Decoder;

mod decoder;
mod error;
mod token;

/// Most arrays, maps and extension values inside one another, the outermost among them. The deepest
/// message of version 1 needs seven.
pub const DEPTH_MAX: usize = 24;

/// Why a header could not be decoded, or encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// For a person, and short whatever was sent: where it is wrong, and how.
    #[error("{0}")]
    Malformed(String),
    #[error("bytes follow the end of the value")]
    TrailingBytes,
}

/// Appends `value` to `out`: structures as arrays in field order.
pub fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), MessageError> {
    value
        .serialize(&mut rmp_serde::Serializer::new(out))
        .map_err(|error| MessageError::Malformed(error.to_string()))
}

/// The value that fills `bytes` exactly, in which no list or map has more than `list_elements_max`
/// elements. Allocates at most a small multiple of `bytes`.
pub fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    list_elements_max: usize,
) -> Result<T, MessageError> {
    let mut decoder = Decoder::new(bytes, list_elements_max);
    match T::deserialize(&mut decoder) {
        Ok(_) if !decoder.is_at_end() => Err(MessageError::TrailingBytes),
        Ok(value) => Ok(value),
        Err(error) => Err(MessageError::Malformed(decoder.explain(&error))),
    }
}

#[cfg(test)]
mod tests;
