//! JSON input other than one object per line: an array of objects, or multi-line objects.

use serde::de::IgnoredAny;

/// Whether a text whose first line is `line` has more than one line per object, or is an array.
pub(super) fn is_document(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    let unfinished = || match serde_json::from_slice::<IgnoredAny>(line) {
        Ok(_) => false,
        Err(error) => error.is_eof(),
    };
    line.starts_with(b"[") || !line.is_empty() && unfinished()
}

/// The next part of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// This many bytes between objects.
    Between(usize),
    /// An object of this many bytes.
    Object(usize),
    /// The document goes on after the bytes read so far.
    Unfinished,
}

/// Finds the objects of a document, each byte looked at once.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    in_array: bool,
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// Bytes of an unfinished object that were looked at.
    scanned: usize,
}

impl Scanner {
    /// Finds the next part at the beginning of `bytes`, which goes on where the last part ended.
    pub(super) fn next(&mut self, bytes: &[u8]) -> Result<Part, String> {
        if self.depth > 0 {
            return Ok(self.object(bytes));
        }
        for (at, byte) in bytes.iter().enumerate() {
            match byte {
                b'{' if at > 0 => return Ok(Part::Between(at)),
                b'{' => return Ok(self.object(bytes)),
                b'[' if !self.in_array => self.in_array = true,
                b']' if self.in_array => self.in_array = false,
                b',' if self.in_array => {}
                byte if byte.is_ascii_whitespace() => {}
                byte => {
                    let found = char::from(*byte).escape_default();
                    return Err(format!("expected an object in braces, found `{found}`"));
                }
            }
        }
        Ok(if bytes.is_empty() { Part::Unfinished } else { Part::Between(bytes.len()) })
    }

    /// Whether a text may end here.
    pub(super) fn is_complete(&self) -> bool {
        self.depth == 0 && !self.in_array
    }

    fn object(&mut self, bytes: &[u8]) -> Part {
        for (at, byte) in bytes.iter().enumerate().skip(self.scanned) {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' => self.in_string = !self.in_string,
                b'{' | b'[' if !self.in_string => self.depth += 1,
                b'}' | b']' if !self.in_string => self.depth -= 1,
                _ => {}
            }
            if self.depth == 0 {
                self.scanned = 0;
                return Part::Object(at + 1);
            }
        }
        self.scanned = bytes.len();
        Part::Unfinished
    }
}

#[cfg(test)]
mod tests {
    use tidemark_formats::json::compact;

    use super::*;

    fn objects(text: &str) -> Result<Vec<String>, String> {
        let (mut scanner, mut rest, mut found) = (Scanner::default(), text.as_bytes(), Vec::new());
        loop {
            match scanner.next(rest)? {
                Part::Between(count) => rest = &rest[count..],
                Part::Object(count) => {
                    found.push(String::from_utf8(compact(&rest[..count])).unwrap());
                    rest = &rest[count..];
                }
                Part::Unfinished if scanner.is_complete() => return Ok(found),
                Part::Unfinished => return Err("unfinished".to_owned()),
            }
        }
    }

    #[test]
    fn arrays_and_indented_objects_are_taken_apart() {
        let text = "[ {\"a\": \"}\\\"{ \"},\n\n {\n \"b\": [1, {\"c\": 2}]\n}\n]\n";
        let expected = ["{\"a\":\"}\\\"{ \"}", "{\"b\":[1,{\"c\":2}]}"];
        assert_eq!(objects(text).unwrap(), expected);
        assert_eq!(objects("{\n\"a\":1}\n{\"b\":2}").unwrap(), ["{\"a\":1}", "{\"b\":2}"]);
        assert!(objects("[]").unwrap().is_empty());
    }

    #[test]
    fn what_is_no_object_or_is_cut_off_is_refused() {
        assert!(objects("[1]").unwrap_err().contains("found `1`"));
        for cut in ["[{\"a\":1}", "{\"a\":", "[{\"a\":1},"] {
            assert_eq!(objects(cut).unwrap_err(), "unfinished", "{cut}");
        }
    }

    #[test]
    fn lines_of_objects_are_no_document() {
        assert!(is_document(b"[{\"a\":1},") && is_document(b"{") && is_document(b" ["));
        assert!(!is_document(b"{\"a\":1}") && !is_document(b"nope") && !is_document(b""));
    }
}
