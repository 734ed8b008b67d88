//! Names of schema subjects. `:.staging:orders-value` is the subject `orders-value` in the context
//! `:.staging:`, a separate space of ids. The default context is the empty string.

pub mod claim;
pub mod transfer;

use crate::{ErrorCode, Failure};

/// Longest subject with its context, in bytes. It has to fit the key of a coordinator's record.
pub const SUBJECT_BYTES_MAX: usize = 900;
/// The explicit spelling of the default context.
pub const DEFAULT_CONTEXT: &str = ":.:";

/// The context and the name within it.
pub fn split(subject: &str) -> (&str, &str) {
    let end = subject.strip_prefix(":.").and_then(|rest| rest.find(':'));
    match subject.split_at(end.map_or(0, |end| end + ":.:".len())) {
        (DEFAULT_CONTEXT, name) => ("", name),
        parts => parts,
    }
}

pub fn context_of(subject: &str) -> &str {
    split(subject).0
}

/// The subject that `name` means in a reference of a schema in `context`.
pub fn qualified(context: &str, name: &str) -> String {
    let (own, bare) = split(name);
    format!("{}{bare}", if bare.len() < name.len() { own } else { context })
}

/// The topic of a subject that is named `TOPIC-key` or `TOPIC-value`.
pub fn topic_of(subject: &str) -> Option<&str> {
    let (_, name) = split(subject);
    name.strip_suffix("-value").or_else(|| name.strip_suffix("-key"))
}

/// The stored spelling of a subject, of a context, or of the whole registry.
pub fn scope(text: &str) -> Result<String, Failure> {
    let refuse = |why: String| Err(Failure::new(ErrorCode::InvalidSubject, why));
    if text.len() > SUBJECT_BYTES_MAX {
        let bytes = text.len();
        return refuse(format!("the subject has {bytes} bytes; the limit is {SUBJECT_BYTES_MAX}"));
    }
    if text.chars().any(char::is_control) {
        return refuse(format!("subject {text:?} has a control character; remove it"));
    }
    let (context, name) = split(text);
    if name.starts_with(":.") {
        return refuse(format!(
            "subject {text:?} has a malformed context; write :.CONTEXT:SUBJECT"
        ));
    }
    Ok(format!("{context}{name}"))
}

/// The stored spelling of a subject.
pub fn canonical(text: &str) -> Result<String, Failure> {
    let subject = scope(text)?;
    if split(&subject).1.is_empty() {
        let message = "the subject is empty; name it like TOPIC-value";
        return Err(Failure::new(ErrorCode::InvalidSubject, message));
    }
    Ok(subject)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_one_stored_spelling() {
        assert_eq!(canonical(":.:a/b.proto").unwrap(), "a/b.proto");
        assert_eq!(canonical(":.eu:a:b").unwrap(), ":.eu:a:b");
        assert_eq!(scope(":.:").unwrap(), "");
        let long = "x".repeat(SUBJECT_BYTES_MAX + 1);
        for wrong in ["", ":.eu:", ":.eu", ":.::.eu:a", "a\nb", &long] {
            assert_eq!(canonical(wrong).unwrap_err().code, ErrorCode::InvalidSubject, "{wrong}");
        }
    }

    #[test]
    fn a_reference_stays_in_its_context_unless_it_names_one() {
        assert_eq!(qualified(":.eu:", "a"), ":.eu:a");
        assert_eq!(qualified(":.eu:", ":.us:a"), ":.us:a");
        assert_eq!(qualified(":.eu:", ":.:a"), "a");
        assert_eq!(topic_of(":.eu:orders-key-value"), Some("orders-key"));
        assert_eq!(topic_of("com.acme.Order"), None);
    }
}
