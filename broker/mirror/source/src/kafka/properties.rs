//! The syntax of `java.util.Properties`.
//!
//! The `java-properties` crate refuses files that Java reads: those with a Windows path such as
//! `C:\users` in a comment, or with an escaped surrogate pair.

use std::{cell::Cell, collections::BTreeMap};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Settings that know whether they have been asked for.
#[derive(Default)]
pub(super) struct Properties(BTreeMap<String, Entry>);

struct Entry {
    value: String,
    line: usize,
    is_used: Cell<bool>,
}

impl Properties {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (mut properties, mut joined, mut first) = (Self::default(), String::new(), 0);
        let text = text.replace("\r\n", "\n");
        // The empty line ends a continuation at the end of the file.
        for (line, number) in text.split(['\n', '\r']).chain([""]).zip(1..) {
            let line = line.trim_start_matches(BLANKS);
            if joined.is_empty() {
                if line.is_empty() || line.starts_with(['#', '!']) {
                    continue;
                }
                first = number;
            }
            joined.push_str(line);
            if (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
                joined.pop();
                continue;
            }
            let (key, value) = split(&joined);
            let (key, value) = unescape(key).zip(unescape(value)).ok_or_else(|| {
                format!("line {first} has `\\u` without four hexadecimal digits; write a backslash as `\\\\`")
            })?;
            properties.insert(key, value, first);
            joined.clear();
        }
        Ok(properties)
    }

    /// Replaces an earlier value.
    pub(super) fn insert(&mut self, key: String, value: String, line: usize) {
        self.0.insert(key, Entry { value, line, is_used: Cell::new(false) });
    }

    /// The value as it is written, even if it is empty.
    pub(super) fn raw(&self, key: &str) -> Option<&str> {
        let entry = self.0.get(key)?;
        entry.is_used.set(true);
        Some(&entry.value)
    }

    /// The value without blanks around it, as Kafka takes it, unless it is empty.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.raw(key).and(self.peek(key))
    }

    /// Like [`Self::get`], but the setting does not count as used.
    pub(super) fn peek(&self, key: &str) -> Option<&str> {
        Some(self.0.get(key)?.value.trim_matches(|it| it <= ' ')).filter(|it| !it.is_empty())
    }

    pub(super) fn list(&self, key: &str) -> Vec<&str> {
        let items = self.get(key).unwrap_or_default().split(',');
        items.map(str::trim).filter(|it| !it.is_empty()).collect()
    }

    pub(super) fn switch(&self, key: &str) -> Result<Option<bool>, String> {
        let parsed = self.get(key).map(|it| it.to_ascii_lowercase().parse()).transpose();
        parsed.map_err(|_| format!("`{key}` must be true or false"))
    }

    /// The keys with a value that nothing has asked for, each with its line.
    pub(super) fn unused(&self) -> impl Iterator<Item = (&str, usize)> {
        let unused =
            self.0.iter().filter(|(key, it)| !it.is_used.get() && self.peek(key).is_some());
        unused.map(|(key, entry)| (key.as_str(), entry.line))
    }
}

/// The key ends at the first `=`, `:` or blank that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|it| {
        let is_end = !is_escaped && (it == '=' || it == ':' || BLANKS.contains(&it));
        is_escaped = !is_escaped && it == '\\';
        is_end
    });
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS))
}

fn unescape(text: &str) -> Option<String> {
    let (mut units, mut chars) = (Vec::new(), text.chars());
    while let Some(mut next) = chars.next() {
        if next == '\\' {
            next = match chars.next()? {
                'u' => {
                    let unit =
                        (0..4).try_fold(0, |sum, _| Some(sum * 16 + chars.next()?.to_digit(16)?));
                    units.push(u16::try_from(unit?).ok()?);
                    continue;
                }
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\x0c',
                other => other,
            };
        }
        units.extend_from_slice(next.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn lines_are_read_as_java_reads_them() {
        for (text, value) in [
            ("k=v", "v"),
            (" \tk \t: \x0c v ", "v "),
            ("k v", "v"),
            ("k = = v", "= v"),
            ("k", ""),
            ("k=a\\\r\n   b\\\r\tc", "abc"),
            ("k=a\\\\\nb=c", "a\\"),
            ("k=a\\\n\nb=c", "a"),
            ("k=a\\\n#b", "a#b"),
            ("k=a\\", "a"),
            ("#c\\\nk=v # w", "v # w"),
            ("# C:\\users\nk=v", "v"),
            ("!c\nk=1\nk=2", "2"),
            ("\\u006b=\\ \\t\\q\\uD83D\\ude00", " \tq😀"),
            ("k\\=x=1\nk=\\u00\\\n e4", "ä"),
        ] {
            assert_eq!(Properties::parse(text).unwrap().raw("k"), Some(value), "{text:?}");
        }
        let error = Properties::parse("a=b\nk=C:\\users").err().unwrap();
        assert!(error.starts_with("line 2 has"), "{error}");
    }

    proptest! {
        #[test]
        fn escaped_text_is_read_back(key in ".+", value in ".*", end in "\n|\r|\r\n") {
            let escape = |text: &str| -> String {
                let units: Vec<_> = text.encode_utf16().map(|it| format!("\\u{it:04x}")).collect();
                units.join(&format!("\\{end}  "))
            };
            let text = format!("{} = {}{end}", escape(&key), escape(&value));
            let properties = Properties::parse(&text).unwrap();
            prop_assert_eq!(properties.raw(&key), Some(&*value));
        }

        #[test]
        fn only_a_unicode_escape_can_be_invalid(text in "[\\\\u0a=: #!\r\n\tä]{0,40}") {
            prop_assert!(Properties::parse(&text).is_ok() || text.contains('u'));
        }
    }
}
