//! Backslash escapes in delimiters and formats: `\n`, `\t`, `\r`, `\0`, `\\` and `\xNN`.

use std::{borrow::Cow, iter::Peekable, str::Chars};

/// Replaces the escapes in `text`.
pub fn unescape(text: &str) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\\' {
            bytes.push(escape(&mut chars)?);
        } else {
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
    Ok(bytes)
}

/// The byte of an escape, after its backslash.
pub fn escape(chars: &mut Peekable<Chars<'_>>) -> Result<u8, String> {
    Ok(match chars.next() {
        Some('n') => b'\n',
        Some('t') => b'\t',
        Some('r') => b'\r',
        Some('0') => 0,
        Some('\\') => b'\\',
        Some('x') => {
            let mut digit = || chars.next_if(char::is_ascii_hexdigit).and_then(|c| c.to_digit(16));
            match (digit(), digit()) {
                (Some(high), Some(low)) => u8::try_from(high * 16 + low).expect("two hex digits"),
                _ => return Err("`\\x` takes two hexadecimal digits, like \\x1f".to_owned()),
            }
        }
        Some(other) => {
            return Err(format!(
                "`\\{other}` is not an escape; use one of \\n \\t \\r \\0 \\\\ \\xNN"
            ));
        }
        None => {
            return Err("trailing backslash; write \\\\ for a literal backslash".to_owned());
        }
    })
}

/// The text with its control characters escaped, apart from line ends and tabs: a terminal would
/// obey them.
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_obeyed) {
        return text.into();
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if is_obeyed(c) {
            shown.extend(["\\x", &format!("{:02x}", u32::from(c))]);
        } else {
            shown.push(c);
        }
    }
    shown.into()
}

/// Appends bytes for a terminal: as [`visible`], and with bytes that are not UTF-8 escaped.
pub fn visible_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    for chunk in bytes.utf8_chunks() {
        out.extend_from_slice(visible(chunk.valid()).as_bytes());
        for byte in chunk.invalid() {
            out.extend_from_slice(format!("\\x{byte:02x}").as_bytes());
        }
    }
}

/// As [`visible`], for the bytes of a whole text.
pub fn visible_text(text: &[u8]) -> Vec<u8> {
    let mut shown = Vec::with_capacity(text.len());
    visible_bytes(text, &mut shown);
    shown
}

/// JSON escapes most control characters already, but not those from U+007F on.
pub fn visible_json(json: Vec<u8>) -> Vec<u8> {
    match std::str::from_utf8(&json) {
        Ok(text) if text.chars().any(is_obeyed) => text
            .chars()
            .map(|c| if is_obeyed(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() })
            .collect::<String>()
            .into(),
        _ => json,
    }
}

fn is_obeyed(c: char) -> bool {
    c.is_control() && c != '\n' && c != '\t'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_become_bytes_and_the_rest_stays() {
        assert_eq!(unescape(r"a\tb\n\\\x00\xff\0é").unwrap(), b"a\tb\n\\\x00\xff\x00\xc3\xa9");
    }

    #[test]
    fn a_terminal_gets_control_characters_as_text() {
        assert_eq!(visible("a\tb\né"), "a\tb\né");
        assert_eq!(visible("\x1b[2J\u{9b}1m\r"), r"\x1b[2J\x9b1m\x0d");
        let mut out = Vec::new();
        visible_bytes(b"\xff\x07ok\xe2\x82", &mut out);
        assert_eq!(out, br"\xff\x07ok\xe2\x82");
        let json = "{\"a\":\"\u{9b}2J\"}\n".to_owned().into_bytes();
        assert_eq!(visible_json(json), b"{\"a\":\"\\u009b2J\"}\n");
    }

    #[test]
    fn wrong_escapes_are_named() {
        for (wrong, says) in [
            (r"\q", r"\q"),
            (r"\x1", "two hex"),
            (r"\xgg", "two hex"),
            ("\\", "trailing backslash"),
        ] {
            let error = unescape(wrong).expect_err(wrong);
            assert!(error.contains(says), "{error}");
        }
    }
}
