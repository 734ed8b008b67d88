//! Removes credentials from errors. The client quotes URLs, which may carry a SAS token, and
//! response bodies, in which servers repeat key ids and session tokens.

use std::error::Error;

const MESSAGE_CHARS_MAX: usize = 500;
/// The client repeats an object's path and URL before the cause, which must not be cut off.
const WORD_BYTES_MAX: usize = 100;
/// Variables with one of these in their name are secret, unless their value is too short for that.
const SECRET_WORDS: [&str; 5] = ["KEY", "SECRET", "TOKEN", "SAS", "PASSWORD"];
const SECRET_BYTES_MIN: usize = 8;

pub(super) struct Redactor {
    secrets: Vec<String>,
}

impl Redactor {
    pub(super) fn new(variables: &[(String, String)]) -> Self {
        let is_secret = |(name, value): &&(String, String)| {
            let is_path = name.ends_with("_FILE");
            let is_named = SECRET_WORDS.iter().any(|word| name.contains(word));
            is_named && !is_path && value.len() >= SECRET_BYTES_MIN
        };
        Self { secrets: variables.iter().filter(is_secret).map(|it| it.1.clone()).collect() }
    }

    /// The error and its root cause, in one line.
    pub(super) fn describe(&self, error: &dyn Error) -> String {
        let mut text = error.to_string();
        if let Some(cause) = std::iter::successors(error.source(), |it| (*it).source()).last()
            && !text.contains(&cause.to_string())
        {
            text = format!("{text}: {cause}");
        }
        for secret in &self.secrets {
            text = text.replace(secret, "[redacted]");
        }
        let (head, body) = text.split_at(text.find(['<', '{']).unwrap_or(text.len()));
        let code = body.split_once("<Code>").and_then(|(_, rest)| rest.split_once('<'));
        let code = code.map(|(code, _)| code).filter(|it| it.chars().all(char::is_alphanumeric));
        let words = head.split_whitespace().map(|word| word.split('?').next().unwrap_or(word));
        let line = words.chain(code).map(shortened).collect::<Vec<_>>().join(" ");
        line.chars().filter(|it| !it.is_control()).take(MESSAGE_CHARS_MAX).collect()
    }
}

fn shortened(word: &str) -> String {
    let (kept, rest) = word.split_at(word.floor_char_boundary(WORD_BYTES_MAX));
    format!("{kept}{}", if rest.is_empty() { "" } else { "…" })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn the_cause_survives_a_long_name() {
        let name = "é".repeat(400);
        let error = io::Error::other(format!("path {name}: PUT https://host/{name} returned 403"));
        assert!(Redactor::new(&[]).describe(&error).ends_with("é… returned 403"));
    }

    #[test]
    fn queries_bodies_and_secret_values_are_removed() {
        let redactor = Redactor::new(&[("AZURE_STORAGE_KEY".into(), "c2VjcmV0LWtleQ".into())]);
        let error = io::Error::other(
            "key c2VjcmV0LWtleQ: PUT https://host/a?sig=abc returned 403: \
             <Error><Code>AccessDenied</Code><AWSAccessKeyId>AKIA1</AWSAccessKeyId></Error>",
        );
        let expected = "key [redacted]: PUT https://host/a returned 403: AccessDenied";
        assert_eq!(redactor.describe(&error), expected);
    }
}
