//! The value of `sasl.jaas.config`, which Kafka splits with `java.io.StreamTokenizer`.

use std::{iter::Peekable, str::Chars};

use super::properties::Properties;

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

pub(super) struct Jaas {
    /// The class without its package, which shaded jars change.
    pub(super) module: String,
    pub(super) options: Properties,
}

enum Token {
    Text(String),
    Sign(char),
}

impl Jaas {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Self::of(&tokens(text)).ok_or_else(|| {
            "`sasl.jaas.config` must have the form `MODULE required NAME=\"VALUE\" ...;`, with one \
             module; check its quotes, the `;`, and that `\\` is the last character of a continued line"
                .to_owned()
        })
    }

    fn of(tokens: &[Token]) -> Option<Self> {
        use Token::{Sign, Text};
        let [Text(class), Text(flag), rest @ .., Sign(';')] = tokens else { return None };
        let mut options = Properties::default();
        for option in rest.chunks(3) {
            let [Text(key), Sign('='), Text(value)] = option else { return None };
            options.insert(key.clone(), value.clone(), 0);
        }
        let module = class.rsplit('.').next()?.to_owned();
        FLAGS.iter().any(|it| it.eq_ignore_ascii_case(flag)).then_some(Self { module, options })
    }
}

fn tokens(text: &str) -> Vec<Token> {
    let is_word =
        |it: &char| it.is_ascii_alphanumeric() || "-_$.*".contains(*it) || *it >= '\u{a0}';
    let (mut tokens, mut chars) = (Vec::new(), text.chars().peekable());
    while let Some(first) = chars.next() {
        match first {
            ..=' ' => {}
            '/' if chars.next_if_eq(&'*').is_some() => {
                while chars.next().is_some_and(|it| it != '*' || chars.next_if_eq(&'/').is_none()) {
                }
            }
            '/' => while chars.next_if(|it| !['\n', '\r'].contains(it)).is_some() {},
            '"' | '\'' => tokens.push(Token::Text(quoted(&mut chars, first))),
            _ if is_word(&first) => {
                let rest = std::iter::from_fn(|| chars.next_if(is_word));
                tokens.push(Token::Text([first].into_iter().chain(rest).collect()));
            }
            _ => tokens.push(Token::Sign(first)),
        }
    }
    tokens
}

/// Reads up to the closing quote, or the end of the line.
fn quoted(chars: &mut Peekable<Chars<'_>>, quote: char) -> String {
    let mut text = String::new();
    while let Some(next) = chars.next().filter(|it| ![quote, '\n', '\r'].contains(it)) {
        let escaped = if next == '\\' { chars.next() } else { None };
        text.push(match escaped {
            None => next,
            Some(first @ '0'..='7') => {
                let more = if first <= '3' { 2 } else { 1 };
                let rest = std::iter::from_fn(|| chars.next_if(|it| it.is_digit(8))).take(more);
                let digits = [first].into_iter().chain(rest);
                char::from(digits.fold(0, |sum, digit| sum * 8 + (digit as u8 - b'0')))
            }
            Some('a') => '\x07',
            Some('b') => '\x08',
            Some('f') => '\x0c',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('v') => '\x0b',
            Some(other) => other,
        });
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn value(options: &str) -> Option<String> {
        let jaas = Jaas::parse(&format!("a.b.Module REQUIRED {options}")).ok()?;
        assert_eq!(jaas.module, "Module");
        jaas.options.raw("k").map(str::to_owned)
    }

    #[test]
    fn options_are_read_as_kafka_reads_them() {
        for (options, expected) in [
            (r#"k="a;b // c='d' ";"#, Some("a;b // c='d' ")),
            (r#"j=1 k = 'a"b' ;"#, Some("a\"b")),
            ("k=a-b_c$1.2;", Some("a-b_c$1.2")),
            (r#"k="\"\\\101\477\t\q";"#, Some("\"\\A'7\tq")),
            ("/* k=a **/ k=b // k=c\n;", Some("b")),
            (r#"j="a"k="b";"#, Some("b")),
            ("k=\"a\"", None),
            ("k=\"a;", None),
            ("k=a+b;", None),
            ("k=a; Other required;", None),
        ] {
            assert_eq!(value(options).as_deref(), expected, "{options}");
        }
    }

    proptest! {
        #[test]
        fn a_quoted_value_is_read_back(text in "[^\r\n]*") {
            let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
            prop_assert_eq!(value(&format!("k=\"{escaped}\";")), Some(text));
        }

        #[test]
        fn a_module_needs_its_semicolon(text in "[\\\\\"'/*k=0-9 \nä]{0,40}") {
            prop_assert_eq!(value(&text), None);
        }
    }
}
