//! Reads the text that users write: configuration, keys, passwords, schemas and tables.
//!
//! Text is UTF-8, or UTF-16 if its byte-order mark says so. The mark is not part of the text. No
//! encoding is guessed and no character is replaced: malformed text is an error that names its line.

mod reader;

use std::{
    fs::File,
    io::{self, ErrorKind, Read},
    path::Path,
};

use encoding_rs::{Encoding, UTF_8};
pub use reader::Reader;

/// The size limit of configuration and key files.
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// The encoding that a byte-order mark names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    Utf8,
    Utf16,
}

impl Mark {
    /// The length of the longest mark.
    pub const BYTES_MAX: usize = 3;

    /// The mark that `bytes` begin with.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        let (encoding, _length) = Encoding::for_bom(bytes)?;
        Some(if encoding == UTF_8 { Self::Utf8 } else { Self::Utf16 })
    }
}

/// Reads a configuration or key file of at most [`FILE_BYTES_MAX`]. Errors do not name the path.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?, FILE_BYTES_MAX)
}

/// Reads all of `source`, which may have at most `bytes_max` bytes.
pub fn read_from(source: impl Read, bytes_max: usize) -> io::Result<String> {
    decode(&read_bytes(source, bytes_max)?)
}

/// Reads all of `source` without decoding it. More than `bytes_max` bytes are an error of the kind
/// [`ErrorKind::FileTooLarge`].
pub fn read_bytes(source: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let message = format!("it is larger than the limit of {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Decodes a whole file. Malformed text is an error of the kind [`ErrorKind::InvalidData`].
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = io::read_to_string(Reader::new(bytes))?;
    refuse_nul(text.as_bytes())?;
    Ok(text)
}

/// Refuses NUL characters, which are what UTF-32, and UTF-16 without a mark, decode to.
pub fn refuse_nul(decoded: &[u8]) -> io::Result<()> {
    if decoded.contains(&0) {
        let message = "it is binary, UTF-32, or UTF-16 without a byte-order mark; save it as UTF-8";
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        assert_eq!(read("/dev/zero").unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_from(&b"abc"[..], 3).unwrap(), "abc");
        assert_eq!(read_from(&b"abcd"[..], 3).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn utf_32_and_unmarked_utf_16_are_refused() {
        for bytes in [&b"a\0b\0"[..], b"\0a\0b", b"\xff\xfe\0\0a\0\0\0"] {
            assert_eq!(decode(bytes).unwrap_err().kind(), ErrorKind::InvalidData, "{bytes:?}");
        }
    }
}
