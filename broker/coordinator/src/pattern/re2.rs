//! Translates the syntax of RE2/J, which Kafka uses, to that of `regex-lite`. They differ in quoted text,
//! Unicode classes, octal escapes, literal braces, and what is special within brackets.

use std::fmt::Write as _;

use regex_syntax::hir::{Class, HirKind};

/// What an escape sequence, or a character within brackets, stands for.
enum Atom {
    Literal(char),
    /// Any of these, in the syntax within brackets.
    Class(String),
    /// An assertion, or a mistake that `regex-lite` reports.
    Other(char),
}

/// The error says what is wrong. Other mistakes remain for `regex-lite` to find.
pub(super) fn translate(pattern: &str) -> Result<String, String> {
    let mut translator = Translator { rest: pattern, out: String::new() };
    while let Some(next) = translator.next() {
        match next {
            '\\' if translator.eat("Q") => translator.quotation(),
            '\\' => match translator.escape()? {
                Atom::Literal(literal) => translator.literal(literal),
                Atom::Class(class) => translator.out.extend(["[", &class, "]"]),
                Atom::Other(letter) => translator.out.extend(['\\', letter]),
            },
            '[' => translator.class()?,
            '{' if !is_repetition(translator.rest) => translator.literal('{'),
            other => translator.out.push(other),
        }
    }
    Ok(translator.out)
}

/// Whether the text after a `{` begins with `n}`, `n,}` or `n,m}`.
fn is_repetition(rest: &str) -> bool {
    let Some((bounds, _)) = rest.split_once('}') else { return false };
    let (min, max) = bounds.split_once(',').unwrap_or((bounds, ""));
    !min.is_empty() && min.bytes().chain(max.bytes()).all(|byte| byte.is_ascii_digit())
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    /// The text before `end`, which is consumed too.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    fn literal(&mut self, literal: char) {
        push_literal(&mut self.out, literal);
    }

    fn quotation(&mut self) {
        let text = self.until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
        text.chars().for_each(|literal| self.literal(literal));
    }

    /// Reads what follows a backslash.
    fn escape(&mut self) -> Result<Atom, String> {
        let digits = self.rest.bytes().take(3).take_while(|it| matches!(it, b'0'..=b'7')).count();
        // A single other digit would be a backreference.
        if digits > 1 || self.rest.starts_with('0') {
            let (digits, rest) = self.rest.split_at(digits);
            self.rest = rest;
            return code_point(digits, 8);
        }
        Ok(match self.next().ok_or("it ends with a backslash")? {
            letter @ ('p' | 'P') => Atom::Class(self.unicode_class(letter == 'P')?),
            letter @ ('d' | 'D' | 's' | 'S' | 'w' | 'W') => Atom::Class(format!("\\{letter}")),
            'x' if self.eat("{") => code_point(self.until("}").ok_or("`\\x{` is not closed")?, 16)?,
            'x' => {
                code_point(&[self.next(), self.next()].iter().flatten().collect::<String>(), 16)?
            }
            'a' => Atom::Literal('\x07'),
            'f' => Atom::Literal('\x0c'),
            'n' => Atom::Literal('\n'),
            'r' => Atom::Literal('\r'),
            't' => Atom::Literal('\t'),
            'v' => Atom::Literal('\x0b'),
            letter if letter.is_ascii_alphanumeric() => Atom::Other(letter),
            punctuation => Atom::Literal(punctuation),
        })
    }

    /// Reads the name after `\p` or `\P`, and lists the ranges of that class.
    fn unicode_class(&mut self, is_negated: bool) -> Result<String, String> {
        let name = if self.eat("{") {
            self.until("}").map(str::to_owned)
        } else {
            self.next().map(String::from)
        };
        let name = name.ok_or("`\\p` needs the name of a class")?;
        let letter = if is_negated == name.starts_with('^') { 'p' } else { 'P' };
        let parsed =
            regex_syntax::parse(&format!("\\{letter}{{{}}}", name.trim_start_matches('^')));
        let mut ranges = String::new();
        match parsed.as_ref().map(regex_syntax::hir::Hir::kind) {
            Ok(HirKind::Class(Class::Unicode(class))) => {
                for range in class.ranges() {
                    push_literal(&mut ranges, range.start());
                    ranges.push('-');
                    push_literal(&mut ranges, range.end());
                }
            }
            // A class of one character, such as `Zl`.
            Ok(HirKind::Literal(one)) => ranges.push_str(&String::from_utf8_lossy(&one.0)),
            _ => return Err(format!("there is no Unicode class {name:?}")),
        }
        Ok(ranges)
    }

    /// Reads what follows a `[`. Only a `-` between two single characters makes a range.
    fn class(&mut self) -> Result<(), String> {
        let opening = if self.eat("^") { "[^" } else { "[" };
        self.out.push_str(opening);
        let mut is_first = true;
        while std::mem::take(&mut is_first) || !self.eat("]") {
            match self.class_atom()? {
                Atom::Literal(literal) => self.literal(literal),
                Atom::Class(class) => {
                    self.out.push_str(&class);
                    continue;
                }
                Atom::Other(letter) => {
                    return Err(format!("`\\{letter}` is not valid within brackets"));
                }
            }
            if !self.rest.starts_with("-]") && self.eat("-") {
                let Atom::Literal(end) = self.class_atom()? else {
                    return Err("a range must end with a single character".to_owned());
                };
                self.out.push('-');
                self.literal(end);
            }
        }
        self.out.push(']');
        Ok(())
    }

    fn class_atom(&mut self) -> Result<Atom, String> {
        if self.rest.starts_with("[:")
            && let Some(start) = self.until(":]")
        {
            return Ok(Atom::Class(format!("{start}:]")));
        }
        match self.next().ok_or("a `[` is not closed")? {
            '\\' => self.escape(),
            literal => Ok(Atom::Literal(literal)),
        }
    }
}

fn code_point(digits: &str, radix: u32) -> Result<Atom, String> {
    let literal = u32::from_str_radix(digits, radix).ok().and_then(char::from_u32);
    literal.map(Atom::Literal).ok_or_else(|| format!("{digits:?} is not the number of a character"))
}

fn push_literal(out: &mut String, literal: char) {
    write!(out, "\\x{{{:x}}}", u32::from(literal)).expect("a string has room");
}
