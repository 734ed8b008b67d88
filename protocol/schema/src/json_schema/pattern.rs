//! Regular expressions of bounded size.

use regex::{Regex, RegexBuilder};

use crate::{SchemaError, error::unsupported};

const PATTERN_BYTES_MAX: usize = 1024;
const COMPILED_BYTES: [usize; 3] = [8 << 10, 64 << 10, 1 << 20];

/// The expression, and a bound on its compiled size.
pub(super) fn compile(pattern: &str) -> Result<(Regex, usize), SchemaError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(unsupported!("a pattern exceeds {PATTERN_BYTES_MAX} bytes; shorten it"));
    }
    let translated = translate(pattern);
    let compile =
        |bytes| Some((RegexBuilder::new(&translated).size_limit(bytes).build().ok()?, bytes));
    COMPILED_BYTES.into_iter().find_map(compile).ok_or_else(|| {
        unsupported!(
            "the pattern `{pattern}` is invalid, too large, or has lookaround or backreferences; \
             simplify it"
        )
    })
}

/// In ECMA 262, digits and word characters are ASCII. `boon` would translate classes too, but in
/// quadratic time.
pub(super) fn translate(pattern: &str) -> String {
    let (mut text, mut characters) = (String::new(), pattern.chars());
    while let Some(character) = characters.next() {
        if character != '\\' {
            text.push(character);
            continue;
        }
        match characters.next() {
            Some('d') => text.push_str("[0-9]"),
            Some('D') => text.push_str("[^0-9]"),
            Some('w') => text.push_str("[0-9A-Za-z_]"),
            Some('W') => text.push_str("[^0-9A-Za-z_]"),
            Some('s') => text.push_str(r"[\p{White_Space}\x{feff}]"),
            Some('S') => text.push_str(r"[^\p{White_Space}\x{feff}]"),
            Some('c') if characters.as_str().starts_with(|it: char| it.is_ascii_alphabetic()) => {
                let letter = characters.next().and_then(|letter| u8::try_from(letter).ok());
                text.extend(letter.map(|letter| char::from(letter % 32)));
            }
            escaped => text.extend([character].into_iter().chain(escaped)),
        }
    }
    text
}
