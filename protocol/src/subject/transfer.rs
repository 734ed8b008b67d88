//! Which versions go to another registry with a topic, and in which order. Restores, copies and imports
//! share these rules.

use std::collections::BTreeSet;

use super::{context_of, split, topic_of};

/// A subject and the number of one of its versions.
pub type VersionKey = (String, u32);

/// A version of the source, and its subject at the destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    pub source: VersionKey,
    pub subject: String,
}

/// A topic's name at the source and at the destination.
#[derive(Clone, Copy, Debug)]
pub struct Renaming<'a> {
    pub from: &'a str,
    pub to: &'a str,
}

impl Renaming<'_> {
    /// Only the topic's own subjects, `TOPIC-key` and `TOPIC-value`, change their name.
    fn apply(self, subject: &str) -> String {
        if topic_of(subject) != Some(self.from) {
            return subject.to_owned();
        }
        let suffix = &split(subject).1[self.from.len()..];
        format!("{}{}{suffix}", context_of(subject), self.to)
    }
}

/// Divides versions into stages, so that a stage has references only to earlier ones. Versions with circular
/// references come last, and a registry refuses them.
pub fn stages(
    mut left: BTreeSet<&VersionKey>,
    references: impl Fn(&VersionKey) -> Vec<VersionKey>,
) -> Vec<Vec<&VersionKey>> {
    let mut stages = Vec::new();
    while !left.is_empty() {
        let is_ready = |key: &&VersionKey| references(key).iter().all(|it| !left.contains(it));
        let mut stage: Vec<_> = left.iter().copied().filter(is_ready).collect();
        if stage.is_empty() {
            stage.extend(&left);
        }
        for key in &stage {
            left.remove(key);
        }
        stages.push(stage);
    }
    stages
}

/// The imports that bring the `used` versions of a topic to another registry, in order. The versions that they
/// refer to come first, and keep their subjects, because a reference is part of its schema.
pub fn imports(
    used: &[VersionKey],
    renaming: Renaming<'_>,
    references: impl Fn(&VersionKey) -> Vec<VersionKey>,
) -> Vec<Import> {
    let mut referenced = BTreeSet::new();
    let mut unvisited = used.to_vec();
    while let Some(key) = unvisited.pop() {
        unvisited.extend(references(&key).into_iter().filter(|it| referenced.insert(it.clone())));
    }
    let first = stages(referenced.iter().collect(), references).concat().into_iter();
    let first = first.map(|key| Import { source: key.clone(), subject: key.0.clone() });
    let last =
        used.iter().map(|key| Import { source: key.clone(), subject: renaming.apply(&key.0) });
    let last = last.filter(|it| it.subject != it.source.0 || !referenced.contains(&it.source));
    first.chain(last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(subject: &str) -> VersionKey {
        (subject.to_owned(), 1)
    }

    #[test]
    fn references_come_first_and_only_the_topics_own_subjects_are_renamed() {
        let references = |(subject, _): &VersionKey| match subject.as_str() {
            "orders-value" => vec![key("amount"), key("orders-key")],
            "amount" => vec![key("currency")],
            _ => Vec::new(),
        };
        let used = ["orders-value", "orders-key", ":.eu:orders-value", "orders-eu-value", "amount"];
        let imports = imports(&used.map(key), Renaming { from: "orders", to: "new" }, references);
        let subjects: Vec<_> = imports.iter().map(|it| it.subject.as_str()).collect();
        assert_eq!(subjects[..3], ["currency", "orders-key", "amount"]);
        assert_eq!(subjects[3..], ["new-value", "new-key", ":.eu:new-value", "orders-eu-value"]);
    }
}
