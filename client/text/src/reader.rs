//! Decodes a stream of text to UTF-8, in constant memory.

use std::{
    fmt,
    io::{self, BufRead, BufReader, Cursor, ErrorKind, Read},
};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Bytes that are read and decoded at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Yields the text of a stream as UTF-8, without its byte-order mark. All text before a malformed
/// sequence is yielded before the error, whose kind is [`ErrorKind::InvalidData`].
pub struct Reader<R> {
    source: BufReader<R>,
    decoder: Decoder,
    decoded: Cursor<Vec<u8>>,
    /// The line that is being decoded, from 1.
    line: usize,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Reading,
    Ended,
    Malformed,
}

impl<R: Read> Reader<R> {
    pub fn new(source: R) -> Self {
        Self {
            source: BufReader::with_capacity(CHUNK_BYTES, source),
            // This decoder switches to UTF-16 if it finds that byte-order mark.
            decoder: UTF_8.new_decoder(),
            decoded: Cursor::default(),
            line: 1,
            state: State::Reading,
        }
    }

    /// Reads the source at most once, since a person may be typing.
    fn decode_chunk(&mut self) -> io::Result<()> {
        let input = self.source.fill_buf()?;
        let is_last = input.is_empty();
        self.decoded.set_position(0);
        let output = self.decoded.get_mut();
        output.resize(CHUNK_BYTES, 0);
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(input, output, is_last);
        output.truncate(written);
        self.source.consume(read);
        self.line += output.split(|byte| *byte == b'\n').count() - 1;
        self.state = match result {
            DecoderResult::Malformed(..) => State::Malformed,
            DecoderResult::InputEmpty if is_last => State::Ended,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => State::Reading,
        };
        Ok(())
    }

    fn malformed(&self) -> io::Error {
        let encoding = self.decoder.encoding().name();
        let message = format!("line {} is not valid {encoding}; save the text as UTF-8", self.line);
        io::Error::new(ErrorKind::InvalidData, message)
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty() {
            match self.state {
                State::Reading => self.decode_chunk()?,
                State::Ended => return Ok(0),
                State::Malformed => return Err(self.malformed()),
            }
        }
        self.decoded.read(out)
    }
}

impl<R> fmt::Debug for Reader<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Reader").field("line", &self.line).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `bytes` in two parts, split at every position, and requires the same outcome.
    fn decoded(bytes: &[u8]) -> Result<String, String> {
        let split_at = |at| {
            let (first, second) = bytes.split_at(at);
            io::read_to_string(Reader::new(first.chain(second))).map_err(|error| error.to_string())
        };
        let whole = split_at(0);
        assert!((1..bytes.len()).all(|at| split_at(at) == whole));
        whole
    }

    #[test]
    fn the_mark_chooses_the_encoding_and_is_dropped() {
        let text = "key:a €\n𝄞\n";
        let marked = format!("\u{feff}{text}");
        assert_eq!(decoded(text.as_bytes()).unwrap(), text);
        assert_eq!(decoded(marked.as_bytes()).unwrap(), text);
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = marked.encode_utf16().flat_map(to_bytes).collect();
            assert_eq!(decoded(&bytes).unwrap(), text);
        }
    }

    #[test]
    fn malformed_text_is_an_error_that_names_its_line() {
        for (bytes, start) in [
            (&b"a\nM\xfcller\nb"[..], "line 2 is not valid UTF-8"),
            (b"\xef\xbb", "line 1 is not valid UTF-8"),
            (b"\xff\xfea\0\n\0b", "line 2 is not valid UTF-16LE"),
            (b"\xfe\xff\xd8\0\0a", "line 1 is not valid UTF-16BE"),
        ] {
            let error = decoded(bytes).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
