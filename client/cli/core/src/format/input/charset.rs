//! Byte-order marks, and UTF-16, which PowerShell's `>` and Excel's "Unicode text" write.

use std::{
    char::decode_utf16,
    io::{self, Read},
};

/// What a text begins with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mark {
    #[default]
    None,
    Utf8,
    Utf16Le,
    Utf16Be,
}

const MARKS: [(&[u8], Mark); 3] =
    [(b"\xef\xbb\xbf", Mark::Utf8), (b"\xff\xfe", Mark::Utf16Le), (b"\xfe\xff", Mark::Utf16Be)];
/// Bytes that are read and decoded at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads text: UTF-16 with a byte-order mark becomes UTF-8, and everything else stays as it is.
pub(super) struct TextReader<R> {
    inner: R,
    /// `None` until enough is read to know.
    mark: Option<Mark>,
    /// Keep the mark of a UTF-8 text.
    keep_mark: bool,
    /// Read, but not decoded yet: half a character at most.
    undecoded: Vec<u8>,
    ready: Vec<u8>,
    taken: usize,
}

impl<R: Read> TextReader<R> {
    pub(super) fn new(inner: R, keep_mark: bool) -> Self {
        let (undecoded, ready) = (Vec::new(), Vec::new());
        Self { inner, mark: None, keep_mark, undecoded, ready, taken: 0 }
    }

    /// For bytes that are not text.
    pub(super) fn verbatim(inner: R) -> Self {
        Self { mark: Some(Mark::None), ..Self::new(inner, true) }
    }

    pub(super) fn mark(&self) -> Mark {
        self.mark.unwrap_or_default()
    }

    /// Reads until the beginning is a mark or cannot become one. Waits for no more than that: a
    /// person may be typing.
    fn detect(&mut self) -> io::Result<()> {
        let mut byte = [0; 1];
        loop {
            let begun = &self.undecoded;
            if let Some((bytes, mark)) = MARKS.iter().find(|(bytes, _)| begun == bytes) {
                self.mark = Some(*mark);
                if *mark == Mark::Utf8 && self.keep_mark {
                    self.ready.extend_from_slice(bytes);
                }
                self.undecoded.clear();
                return Ok(());
            }
            let may_become_one = MARKS.iter().any(|(bytes, _)| bytes.starts_with(begun));
            if !may_become_one || self.inner.read(&mut byte)? == 0 {
                self.mark = Some(Mark::None);
                self.ready.append(&mut self.undecoded);
                return Ok(());
            }
            self.undecoded.push(byte[0]);
        }
    }

    /// Decodes the next characters of UTF-16 into `ready`, which stays empty at the end.
    fn decode(&mut self, is_little: bool) -> io::Result<()> {
        while self.ready.is_empty() {
            let old = self.undecoded.len();
            self.undecoded.resize(old + CHUNK_BYTES, 0);
            let read = self.inner.read(&mut self.undecoded[old..]);
            self.undecoded.truncate(old + read.as_ref().copied().unwrap_or(0));
            let at_end = read? == 0;
            if at_end && self.undecoded.is_empty() {
                return Ok(());
            }
            let mut units: Vec<u16> = self
                .undecoded
                .chunks_exact(2)
                .map(|pair| [pair[0], pair[1]])
                .map(if is_little { u16::from_le_bytes } else { u16::from_be_bytes })
                .collect();
            let is_split = units.last().is_some_and(|unit| (0xd800..0xdc00).contains(unit));
            if is_split && !at_end {
                units.pop();
            }
            self.undecoded.drain(..2 * units.len());
            let text: String =
                decode_utf16(units).collect::<Result<_, _>>().map_err(|_| invalid())?;
            self.ready = text.into_bytes();
            if at_end {
                // Half a unit is left if the file was cut off.
                return if self.undecoded.is_empty() { Ok(()) } else { Err(invalid()) };
            }
        }
        Ok(())
    }
}

fn invalid() -> io::Error {
    let message = "the input has the byte-order mark of UTF-16, but is truncated or not UTF-16; \
                   -D '\\n' or --whole sends bytes as they are";
    io::Error::new(io::ErrorKind::InvalidData, message)
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.mark.is_none() {
            self.detect()?;
        }
        if self.taken == self.ready.len() {
            self.ready.clear();
            self.taken = 0;
            match self.mark() {
                Mark::None | Mark::Utf8 => return self.inner.read(out),
                Mark::Utf16Le => self.decode(true)?,
                Mark::Utf16Be => self.decode(false)?,
            }
        }
        let count = out.len().min(self.ready.len() - self.taken);
        out[..count].copy_from_slice(&self.ready[self.taken..self.taken + count]);
        self.taken += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one byte a read, so that every character is split everywhere.
    struct Single<'a>(&'a [u8]);

    impl Read for Single<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            let count = out.len().min(1);
            self.0.read(&mut out[..count])
        }
    }

    fn read(bytes: &[u8], keep_mark: bool) -> Vec<u8> {
        let (mut whole, mut single) = (Vec::new(), Vec::new());
        TextReader::new(bytes, keep_mark).read_to_end(&mut whole).unwrap();
        TextReader::new(Single(bytes), keep_mark).read_to_end(&mut single).unwrap();
        assert_eq!(whole, single);
        whole
    }

    #[test]
    fn marked_utf_16_becomes_utf_8() {
        let text = "key:a €\n𝄞\n";
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let marked = format!("\u{feff}{text}");
            let bytes: Vec<u8> = marked.encode_utf16().flat_map(to_bytes).collect();
            assert_eq!(read(&bytes, true), text.as_bytes());
        }
    }

    #[test]
    fn other_bytes_stay_and_a_mark_goes_only_on_request() {
        for bytes in [&b""[..], b"a", b"\xef", b"\xef\xbbx", b"\xff\x00\xfe\n", b"\xff"] {
            assert_eq!(read(bytes, false), bytes);
        }
        assert_eq!(read(b"\xef\xbb\xbfa", false), b"a");
        assert_eq!(read(b"\xef\xbb\xbfa", true), b"\xef\xbb\xbfa");
    }
}
