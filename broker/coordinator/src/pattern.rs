//! Regular expressions in requests: bounded, and matched against whole names.

use regex_lite::{Regex, RegexBuilder};
use tidemark_protocol::{ErrorCode, Failure};

use crate::limits::{REGEX_BYTES_MAX, REGEX_PROGRAM_BYTES_MAX};

/// An expression that matches whole names only.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles the expression, or says what is wrong with it.
    pub fn new(pattern: &str) -> Result<Self, Failure> {
        let refuse = |message: String| Failure::new(ErrorCode::InvalidRegex, message);
        if pattern.is_empty() || pattern.len() > REGEX_BYTES_MAX {
            let message = format!("a pattern must have 1 to {REGEX_BYTES_MAX} bytes");
            return Err(refuse(message));
        }
        let build = |pattern: &str| {
            let built = RegexBuilder::new(pattern).size_limit(REGEX_PROGRAM_BYTES_MAX).build();
            built.map_err(|error| {
                let why = "is not a valid regular expression";
                refuse(format!("the pattern {pattern:?} {why}: {error}"))
            })
        };
        // The pattern alone first: between the parentheses below, `a)(b` would compile.
        build(pattern)?;
        build(&format!("^(?:{pattern})$")).map(Self)
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}
