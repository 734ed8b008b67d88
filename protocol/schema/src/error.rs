//! The error of every operation: a kind, a place and a sentence.

use std::fmt;

/// Messages quote their input, so they are cut to this length.
const MESSAGE_BYTES_MAX: usize = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    InvalidSchema,
    /// One of the [`limits`](crate::limits), or a budget of work, is exceeded.
    TooLarge,
    InvalidData,
    /// The schema may be valid, but uses a feature that is not implemented.
    Unsupported,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaError(Box<Details>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Details {
    kind: ErrorKind,
    path: String,
    message: String,
}

impl SchemaError {
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    #[cold]
    pub(crate) fn new(kind: ErrorKind, message: fmt::Arguments<'_>) -> Self {
        Self(Box::new(Details { kind, path: String::new(), message: abbreviate(message) }))
    }

    /// Prepends a segment to the path, as the error travels outwards.
    #[cold]
    pub(crate) fn inside(mut self, segment: impl fmt::Display) -> Self {
        if self.0.path.len() < MESSAGE_BYTES_MAX {
            self.0.path.insert_str(0, &abbreviate(format_args!("/{segment}")));
        } else if !self.0.path.starts_with('…') {
            self.0.path.insert(0, '…');
        }
        self
    }

    pub(crate) fn in_dependency(mut self, name: &str) -> Self {
        self.0.message = abbreviate(format_args!("in the reference `{name}`: {}", self.0.message));
        self
    }

    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Self {
        if self.0.kind != ErrorKind::TooLarge {
            self.0.kind = kind;
        }
        self
    }
}

impl fmt::Display for SchemaError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.path.is_empty() {
            write!(formatter, "at {}: ", self.0.path)?;
        }
        formatter.write_str(&self.0.message)
    }
}

impl std::error::Error for SchemaError {}

/// Formats up to the limit, and does no work beyond it.
pub(crate) fn abbreviate(message: fmt::Arguments<'_>) -> String {
    struct Bounded(String);
    impl fmt::Write for Bounded {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let end = text.floor_char_boundary(MESSAGE_BYTES_MAX - self.0.len());
            self.0.push_str(&text[..end]);
            if end < text.len() { Err(fmt::Error) } else { Ok(()) }
        }
    }
    let mut bounded = Bounded(String::new());
    if fmt::write(&mut bounded, message).is_err() {
        bounded.0.push('…');
    }
    bounded.0
}

macro_rules! invalid_schema {
    ($($message:tt)*) => {
        $crate::SchemaError::new($crate::ErrorKind::InvalidSchema, format_args!($($message)*))
    };
}

macro_rules! invalid_data {
    ($($message:tt)*) => {
        $crate::SchemaError::new($crate::ErrorKind::InvalidData, format_args!($($message)*))
    };
}

macro_rules! too_large {
    ($($message:tt)*) => {
        $crate::SchemaError::new($crate::ErrorKind::TooLarge, format_args!($($message)*))
    };
}

macro_rules! unsupported {
    ($($message:tt)*) => {
        $crate::SchemaError::new($crate::ErrorKind::Unsupported, format_args!($($message)*))
    };
}

pub(crate) use {invalid_data, invalid_schema, too_large, unsupported};
