//! Regular expressions in requests: in the syntax of RE2/J, bounded, and matched against whole names.

mod re2;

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
        let invalid = |why: String| {
            refuse(format!("the pattern {pattern:?} is not a valid regular expression: {why}"))
        };
        let build = |pattern: &str| {
            let built = RegexBuilder::new(pattern).size_limit(REGEX_PROGRAM_BYTES_MAX).build();
            built.map_err(|error| invalid(error.to_string()))
        };
        let translated = re2::translate(pattern).map_err(invalid)?;
        // The pattern alone first: between the parentheses below, `a)(b` would compile.
        build(&translated)?;
        build(&format!("^(?:{translated})$")).map(Self)
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.is_match(name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn patterns_mean_what_they_do_in_re2j() {
        for (pattern, matching, other) in [
            (r"\Qa.b\E-.*", "a.b-1", "axb-1"),
            (r"\Qa.b", "a.b", "axb"),
            (r"[\w-.]+", "a-b.c", "a/b"),
            (r"\p{L}+\pN", "añb1", "a_b1"),
            (r"[\P{Lu}]+\p{^L}", "ab1", "aB1"),
            ("a[--_]b", "a.b", "azb"),
            ("[]a&&b~~[-]+", "]&~[-", "c"),
            ("[^[:digit:]x]", "a", "1"),
            (r"\101\x42\x{43}\-\<", "ABC-<", "abc-<"),
            ("a{2}b{,3}c{", "aab{,3}c{", "aabc"),
            (r"(?i)\bORDERS\z", "orders", "orders2"),
        ] {
            let compiled = Pattern::new(pattern).unwrap();
            assert!(compiled.matches(matching) && !compiled.matches(other), "{pattern}");
        }
        for pattern in [r"a\", "[a", r"\p{Nothing}", r"[a-\d]", "[b-a]", r"(a)\1", "a)(b", r"\xZZ"]
        {
            assert_eq!(
                Pattern::new(pattern).unwrap_err().code,
                ErrorCode::InvalidRegex,
                "{pattern}"
            );
        }
    }

    proptest! {
        #[test]
        fn any_text_is_safe_as_a_pattern_and_matches_its_quotation(text in r"[-\\\[\]{}():^pxQ01Lé,]{1,12}") {
            drop(Pattern::new(&text));
            let quoted = format!(r"\Q{text}\E");
            prop_assert!(Pattern::new(&quoted).unwrap().matches(&text));
        }
    }
}
