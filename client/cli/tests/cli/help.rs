//! The terms that a Kafka operator searches `--help` for lead to the right command.

use clap::{Command, error::ErrorKind};

/// A term, and a command that the top-level help must show on the same line.
const TERMS: &[(&str, &str)] = &[
    ("ACL", "user grant"),
    ("ACL", "cluster enforce-access"),
    ("SASL", "user create"),
    ("mTLS", "cluster secure"),
    ("ISR", "partition list"),
    ("ISR", "partition describe"),
    ("fsync", "topic alter"),
    ("reassign", "partition move"),
    ("decommission", "broker drain"),
    ("preferred leader", "partition elect"),
    ("rebalance", "partition balance"),
    ("rebalance", "group describe"),
    ("backpressure", "quota set"),
    ("rolling upgrade", "cluster health"),
];

/// What `tidemark COMMAND --help` prints.
fn help(command: &str) -> String {
    let line = format!("tidemark {command} --help");
    let shown = tidemark_cli::command().try_get_matches_from(line.split_whitespace());
    let shown = shown.expect_err("--help ends the parsing");
    assert_eq!(shown.kind(), ErrorKind::DisplayHelp, "{line}: {shown}");
    shown.to_string()
}

#[test]
fn standard_terms_lead_to_commands_that_use_them() {
    let top = help("");
    for (term, command) in TERMS {
        let line = format!("tidemark {command}");
        let leads_there = top.lines().any(|it| it.contains(term) && it.contains(&line));
        assert!(leads_there, "{term:?} does not lead to `{line}` in\n{top}");
        let own = help(command).split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        assert!(own.contains(&term.to_lowercase()), "`{line} --help` does not say {term:?}");
    }
}

#[test]
fn kafkas_names_are_visible_aliases() {
    let root = tidemark_cli::command();
    for (parent, alias, name) in [
        ("partition", "reassign", "move"),
        ("partition", "rebalance", "balance"),
        ("broker", "decommission", "drain"),
        ("group", "reset-offsets", "seek"),
        ("cluster", "enforce-acls", "enforce-access"),
    ] {
        let found = root.find_subcommand(parent).and_then(|it| it.find_subcommand(alias));
        assert_eq!(found.map(Command::get_name), Some(name), "{parent} {alias}");
        assert!(help(parent).contains(alias), "`{parent} --help` does not show {alias}");
    }
}
