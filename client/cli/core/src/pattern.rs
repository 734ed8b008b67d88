//! Wildcard patterns for topic names: `*` matches any sequence of characters.

use std::collections::BTreeSet;

use tidemark_client::Admin;
use tidemark_protocol::is_internal_topic;
pub use tidemark_protocol::wildcard::matches;

use crate::exit::{CliError, Exit};

/// Whether the name is a pattern. No topic has a `*` in its name.
pub fn is_pattern(name: &str) -> bool {
    name.contains('*')
}

/// The names, with each pattern replaced by the topics that match it, apart from internal ones.
/// Each name appears once. A pattern that matches no topic is an error.
pub async fn expand(admin: &Admin, wanted: &[String]) -> Result<Vec<String>, CliError> {
    expand_among(&candidates(admin, wanted).await?, wanted)
}

/// As [`expand`], but leaves out a pattern that matches no topic.
pub async fn expand_existing(admin: &Admin, wanted: &[String]) -> Result<Vec<String>, CliError> {
    Ok(distinct(&candidates(admin, wanted).await?, wanted))
}

/// As [`expand`], for the topics that are known.
pub fn expand_among(known: &[String], wanted: &[String]) -> Result<Vec<String>, CliError> {
    if let Some(name) = wanted.iter().find(|name| meant(known, name).is_empty()) {
        let error = CliError::new(Exit::NotFound, format!("no topic matches `{name}`"));
        return Err(error.with_hint("`tidemark topic list` shows all topics"));
    }
    Ok(distinct(known, wanted))
}

/// All topics, if there is a pattern to match them.
async fn candidates(admin: &Admin, wanted: &[String]) -> Result<Vec<String>, CliError> {
    if !wanted.iter().any(|name| is_pattern(name)) {
        return Ok(Vec::new());
    }
    Ok(admin.list_topics().await?.into_iter().map(|topic| topic.name).collect())
}

fn distinct(known: &[String], wanted: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let all = wanted.iter().flat_map(|name| meant(known, name));
    all.filter(|topic| seen.insert(*topic)).map(str::to_owned).collect()
}

/// The topics that one name or pattern stands for.
fn meant<'a>(known: &'a [String], name: &'a str) -> Vec<&'a str> {
    if !is_pattern(name) {
        return vec![name];
    }
    let topics = known.iter().map(String::as_str);
    topics.filter(|topic| matches(name, topic) && !is_internal_topic(topic)).collect()
}

/// A regular expression for whole names that match one of the patterns; `None` without patterns.
pub fn regex(wanted: &[String]) -> Option<String> {
    let patterns = wanted.iter().filter(|name| is_pattern(name));
    let one =
        |pattern: &String| pattern.split('*').map(regex::escape).collect::<Vec<_>>().join(".*");
    let all: Vec<String> = patterns.map(one).collect();
    (!all.is_empty()).then(|| all.join("|"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_anything() {
        for (pattern, name) in [
            ("orders", "orders"),
            ("*", "orders"),
            ("ord*", "orders"),
            ("*ers", "orders"),
            ("o*d*s", "orders"),
            ("orders*", "orders"),
        ] {
            assert!(matches(pattern, name), "{pattern} does not match {name}");
        }
        for (pattern, name) in
            [("order", "orders"), ("rders", "orders"), ("a*a", "a"), ("o*x*s", "orders"), ("", "a")]
        {
            assert!(!matches(pattern, name), "{pattern} matches {name}");
        }
    }

    #[test]
    fn patterns_become_the_topics_that_match() {
        let owned =
            |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let known = owned(&["__groups", "orders", "orders.eu", "payments"]);
        let expand = |wanted: &[&str]| expand_among(&known, &owned(wanted));
        assert_eq!(
            expand(&["orders*", "orders", "new"]),
            Ok(owned(&["orders", "orders.eu", "new"]))
        );
        assert_eq!(expand(&["*"]).unwrap().len(), 3, "internal topics are not meant");
        assert_eq!(expand(&["x*"]).unwrap_err().exit, Exit::NotFound);
        assert_eq!(regex(&owned(&["a.b*", "c", "*d"])).as_deref(), Some(r"a\.b.*|.*d"));
        assert_eq!(regex(&owned(&["c"])), None);
    }
}
