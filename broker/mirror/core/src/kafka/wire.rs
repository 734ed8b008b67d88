//! Kafka's primitive types. The reader allocates only for what it has read.

use std::ops::{Deref, DerefMut};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tidemark_protocol::{TopicId, kafka::writer};

/// Most elements in all arrays of a response: below 100 MB once decoded.
const ELEMENTS_MAX: usize = 1 << 20;
/// How much of the source's error message is kept, in characters.
const MESSAGE_CHARS_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    #[error("the response is malformed: {0}")]
    Malformed(&'static str),
    /// The source's error code, and its message if it sent one.
    #[error("error {0} {1}")]
    Refused(i16, String),
}

const TRUNCATED: ResponseError = ResponseError::Malformed("it is truncated");

#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
    pub(super) version: i16,
    pub(super) is_flexible: bool,
    elements: usize,
    pub(super) throttle_ms: u32,
}

impl Reader {
    pub(super) fn new(rest: Bytes, version: i16, is_flexible: bool) -> Self {
        Self { rest, version, is_flexible, elements: 0, throttle_ms: 0 }
    }

    /// Reads for how long the source's quota holds back the next request (KIP-219).
    pub(super) fn throttle(&mut self) -> Result<(), ResponseError> {
        self.throttle_ms = self.i32()?.try_into().unwrap_or(0);
        Ok(())
    }

    /// A field that was added in this version.
    pub(super) fn since<T>(
        &mut self,
        version: i16,
        field: impl FnOnce(&mut Self) -> Result<T, ResponseError>,
    ) -> Result<Option<T>, ResponseError> {
        (self.version >= version).then(|| field(self)).transpose()
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], ResponseError> {
        let taken = *self.rest.first_chunk().ok_or(TRUNCATED)?;
        self.rest.advance(N);
        Ok(taken)
    }

    pub(super) fn skip(&mut self, bytes: usize) -> Result<(), ResponseError> {
        self.slice(bytes).map(drop)
    }

    fn slice(&mut self, bytes: usize) -> Result<Bytes, ResponseError> {
        if bytes > self.rest.len() { Err(TRUNCATED) } else { Ok(self.rest.split_to(bytes)) }
    }

    pub(super) fn u8(&mut self) -> Result<u8, ResponseError> {
        self.take().map(u8::from_be_bytes)
    }

    pub(super) fn i16(&mut self) -> Result<i16, ResponseError> {
        self.take().map(i16::from_be_bytes)
    }

    pub(super) fn i32(&mut self) -> Result<i32, ResponseError> {
        self.take().map(i32::from_be_bytes)
    }

    pub(super) fn i64(&mut self) -> Result<i64, ResponseError> {
        self.take().map(i64::from_be_bytes)
    }

    pub(super) fn f64(&mut self) -> Result<f64, ResponseError> {
        self.take().map(f64::from_be_bytes)
    }

    pub(super) fn id(&mut self) -> Result<TopicId, ResponseError> {
        self.take().map(TopicId)
    }

    pub(super) fn index(&mut self) -> Result<u32, ResponseError> {
        self.i32()?.try_into().map_err(|_| ResponseError::Malformed("a partition is negative"))
    }

    /// An offset or a size. `None` if it is negative.
    pub(super) fn unsigned(&mut self) -> Result<Option<u64>, ResponseError> {
        Ok(self.i64()?.try_into().ok())
    }

    fn varint(&mut self) -> Result<usize, ResponseError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.u8()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(ResponseError::Malformed("a length is too long"))
    }

    /// Of an array or bytes; null counts as empty.
    fn length(&mut self) -> Result<usize, ResponseError> {
        if self.is_flexible {
            return Ok(self.varint()?.saturating_sub(1));
        }
        Ok(self.i32()?.try_into().unwrap_or(0))
    }

    pub(super) fn nullable_string(&mut self) -> Result<Option<String>, ResponseError> {
        let length = if self.is_flexible {
            self.varint()?.checked_sub(1)
        } else {
            self.i16()?.try_into().ok()
        };
        let Some(length) = length else { return Ok(None) };
        if length > i16::MAX as usize {
            return Err(ResponseError::Malformed("a string is too long"));
        }
        Ok(Some(String::from_utf8_lossy(&self.slice(length)?).into_owned()))
    }

    pub(super) fn string(&mut self) -> Result<String, ResponseError> {
        Ok(self.nullable_string()?.unwrap_or_default())
    }

    pub(super) fn bytes(&mut self) -> Result<Bytes, ResponseError> {
        let length = self.length()?;
        self.slice(length)
    }

    /// Bytes, or as many of them as there are. Also returns whether they are complete.
    pub(super) fn bytes_or_rest(&mut self) -> Result<(Bytes, bool), ResponseError> {
        let (length, there) = (self.length()?, self.rest.len());
        Ok((self.rest.split_to(length.min(there)), length <= there))
    }

    /// Fails for an error code, with the message that follows it if the response has one.
    pub(super) fn error(&mut self, has_message: bool) -> Result<(), ResponseError> {
        let code = self.i16()?;
        let message = if has_message { self.string()? } else { String::new() };
        if code == 0 {
            return Ok(());
        }
        let shown = message.chars().filter(|c| !c.is_control()).take(MESSAGE_CHARS_MAX);
        Err(ResponseError::Refused(code, shown.collect()))
    }

    pub(super) fn count(&mut self) -> Result<usize, ResponseError> {
        let count = self.length()?;
        self.elements = self.elements.saturating_add(count);
        if self.elements > ELEMENTS_MAX {
            return Err(ResponseError::Malformed("it has more than 1,048,576 elements"));
        }
        Ok(count)
    }

    /// An array of structures.
    pub(super) fn array<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, ResponseError>,
    ) -> Result<Vec<T>, ResponseError> {
        let mut elements = Vec::new();
        for _ in 0..self.count()? {
            elements.push(element(self)?);
            self.end()?;
        }
        Ok(elements)
    }

    /// Skips an array of broker ids.
    pub(super) fn skip_ids(&mut self) -> Result<(), ResponseError> {
        let count = self.length()?;
        self.skip(count.saturating_mul(4))
    }

    /// Skips the tagged fields at the end of a structure.
    pub(super) fn end(&mut self) -> Result<(), ResponseError> {
        for _ in 0..if self.is_flexible { self.varint()? } else { 0 } {
            let (_tag, bytes) = (self.varint()?, self.varint()?);
            self.skip(bytes)?;
        }
        Ok(())
    }
}

/// Numbers are written through [`bytes::BufMut`].
#[derive(Debug)]
pub struct Writer {
    pub(super) fields: writer::Writer,
    pub(super) version: i16,
}

impl Deref for Writer {
    type Target = BytesMut;

    fn deref(&self) -> &BytesMut {
        &self.fields.out
    }
}

impl DerefMut for Writer {
    fn deref_mut(&mut self) -> &mut BytesMut {
        &mut self.fields.out
    }
}

impl Writer {
    pub(super) fn new(version: i16, is_flexible: bool) -> Self {
        Self { fields: writer::Writer::onto(BytesMut::with_capacity(256), is_flexible), version }
    }

    pub(super) fn finish(self) -> Bytes {
        self.fields.out.freeze()
    }

    /// Of an array or bytes. `None`: null.
    pub(super) fn length(&mut self, length: Option<usize>) {
        match length {
            Some(length) => self.fields.count(length),
            None if self.fields.is_flexible => self.put_u8(0),
            None => self.put_i32(-1),
        }
    }

    pub(super) fn string(&mut self, text: &str) {
        self.fields.string(text);
    }

    pub(super) fn null_string(&mut self) {
        self.fields.nullable_string(None);
    }

    /// An array of structures.
    pub(super) fn array<T>(&mut self, elements: &[T], mut element: impl FnMut(&mut Self, &T)) {
        self.length(Some(elements.len()));
        for one in elements {
            element(self, one);
            self.end();
        }
    }

    /// Ends a structure, without tagged fields.
    pub(super) fn end(&mut self) {
        self.fields.no_tagged_fields();
    }
}
