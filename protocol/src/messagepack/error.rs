//! Header decoding errors, in the terms of `docs/protocol.md`.
//!
//! An error never quotes a peer's input at length, so it fits in a log line and an error response.

use std::fmt::Display;

use serde::de::{self, Expected, Unexpected};

use crate::error::shortened;

/// Longest text of an error, in bytes.
const TEXT_BYTES_MAX: usize = 200;

/// Why a value cannot be decoded. The decoder knows in which field.
#[derive(Debug)]
pub(super) struct Error(Box<str>);

impl Error {
    #[cold]
    pub(super) fn new(text: &str) -> Self {
        Self(text.into())
    }

    /// The input is shorter than its lengths and markers claim.
    #[cold]
    pub(super) fn end() -> Self {
        Self::new("the header is truncated")
    }

    pub(super) fn text(&self) -> &str {
        &self.0
    }

    #[cold]
    fn mismatch(expected: &dyn Expected, found: &str) -> Self {
        let expected = expected.to_string();
        let expected = expected.strip_prefix("struct ").unwrap_or(&expected);
        Self(format!("{} is expected, {found}", shortened(expected, TEXT_BYTES_MAX / 2)).into())
    }
}

impl Display for Error {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    #[cold]
    fn custom<T: Display>(text: T) -> Self {
        Self(shortened(&text.to_string(), TEXT_BYTES_MAX).into())
    }

    #[cold]
    fn invalid_type(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        let found = match found {
            Unexpected::Unit => "nil".to_owned(),
            Unexpected::Seq => "an array".to_owned(),
            Unexpected::Map => "a map".to_owned(),
            Unexpected::Bytes(_) => "a bin".to_owned(),
            Unexpected::UnitVariant => "a value that is not a map".to_owned(),
            Unexpected::Str(text) => {
                // Shortened twice: escapes can make it longer.
                let quoted = format!("{:?}", shortened(text, TEXT_BYTES_MAX / 2));
                format!("the str {}", shortened(&quoted, TEXT_BYTES_MAX / 2))
            }
            other => other.to_string(),
        };
        Self::mismatch(expected, &format!("not {found}"))
    }

    #[cold]
    fn invalid_value(found: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(found, expected)
    }

    #[cold]
    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        Self::mismatch(expected, &format!("there are {length}"))
    }
}
