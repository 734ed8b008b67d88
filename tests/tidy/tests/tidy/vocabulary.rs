//! Coined names that were replaced by the terms of the domain must not come back.

use tidemark_tidy::repository::{read, tracked};

/// The folder in which a name is retired, the name, and what to use instead.
const RETIRED: &[(&str, &str, &str)] = &[
    ("", "janitor", "maintenance"),
    ("", "Janitor", "Maintenance"),
    ("", "stranger", "unauthenticated"),
    ("", "workplace", "shard"),
    ("", "Workplace", "Shard"),
    ("broker/", "Allowance", "AnonymousAccess"),
    ("broker/", "Begun", "Started"),
    ("broker/", "Entrance", "Listener"),
    ("broker/", "Lever", "FaultSwitch"),
    ("broker/", "Look", "Probe"),
    ("broker/", "makes_room", "evict_unauthenticated"),
    ("broker/", "Manned", "Attached"),
    ("broker/", "mend", "heal"),
    ("broker/", "Newcomer", "JoiningNode"),
    ("broker/http/console/", "News", "NewRecords"),
    ("broker/", "Noted", "CheckpointBatch"),
    ("broker/", "PATIENCE", "TIMEOUT"),
    ("broker/", "Places", "ConnectionSlots"),
    ("broker/", "seat", "mark_authenticated"),
    ("broker/", "Spoken", "Protocol"),
    ("broker/", "Surroundings", "BrokerView"),
    ("broker/", "Told", "Response"),
    ("broker/", "Visit", "Connection"),
    ("broker/", "was_believed", "introduced_without_certificate"),
    ("client/", "Hurry", "SkipLinger"),
    ("client/", "Manner", "Rendering"),
    ("client/", "PATIENCE", "TIMEOUT"),
    ("storage/", "put_chapter", "put_page"),
    ("tests/", "Ambush", "JoinFault"),
    ("tests/", "Ghost", "Model"),
    ("tests/", "ghost", "model"),
    ("tests/", "insist", "retry"),
    ("tests/", "is_beyond_promise", "may_have_lost_data"),
    ("tests/", "life", "incarnation"),
    ("tests/", "Mend", "FaultStep"),
    ("tests/", "mend", "heal"),
    ("tests/", "Parcel", "Packet"),
    ("tests/", "PATIENCE", "TIMEOUT"),
    ("tests/", "patience", "timeout"),
    ("tests/", "PATIENCE_US", "TIMEOUT_US"),
    ("tests/", "Place", "NodeAddresses"),
    ("tests/", "Shadow", "ReplicaState"),
    ("tests/", "Told", "ReportedOutcome"),
    ("tests/", "Truth", "CommittedLog"),
    ("tests/", "Weather", "StoreCondition"),
    ("tests/", "wish", "submit"),
];
const DECLARING_KEYWORDS: &[&str] =
    &["const", "enum", "fn", "let", "mod", "mut", "static", "struct", "trait", "type"];

/// The names that a line declares after a keyword, or as a field or parameter before a colon.
fn declared_names(line: &str) -> Vec<&str> {
    let code = line.split(['"', '/']).next().unwrap_or("");
    let words: Vec<_> = code.split([' ', '(']).collect();
    let mut names = Vec::new();
    for (previous, word) in words.iter().zip(&words[1..]) {
        let end = word.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(word.len());
        if DECLARING_KEYWORDS.contains(previous) || &word[end..] == ":" {
            names.push(&word[..end]);
        }
    }
    names
}

#[test]
fn declarations_are_found_outside_comments_and_strings() {
    assert_eq!(declared_names("pub(crate) struct Guard<'a>(&'a Shared);"), ["Guard"]);
    assert_eq!(declared_names("    fn open(path: &Path) {} // let it be"), ["open", "path"]);
    assert_eq!(declared_names("    is_open: std::cell::Cell<bool>,"), ["is_open"]);
    assert_eq!(declared_names(r#"    warn!("let it be");"#), [""; 0]);
}

#[test]
fn retired_names_are_not_declared() {
    let mut found = Vec::new();
    for path in tracked(".rs") {
        let retired: Vec<_> = RETIRED.iter().filter(|row| path.starts_with(row.0)).collect();
        for (number, line) in (1..).zip(read(&path).lines()) {
            for name in declared_names(line) {
                if let Some((_, _, better)) = retired.iter().find(|row| row.1 == name) {
                    found.push(format!(
                        "{path}:{number}: rename `{name}`, for example to `{better}`"
                    ));
                }
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}
