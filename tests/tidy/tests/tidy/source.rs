//! Rules for single source files, and for the top-level directory.

use tidemark_tidy::repository::{read, tracked, tracked_in};

const FILE_LINES_MAX: usize = 600;

const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "LICENSE",
    "broker",
    "client",
    "protocol",
    "storage",
    "tests",
    "benches",
    "docs",
    "deploy",
    "docker-compose.yml",
    "rust-toolchain.toml",
];

#[test]
fn files_are_short_and_say_what_they_are() {
    for path in tracked(".rs") {
        let text = read(&path);
        let line_count = text.lines().count();
        assert!(line_count <= FILE_LINES_MAX, "{path}: {line_count} lines, split it by role");
        let opens = text.starts_with("//!") || text.starts_with("#![no_main]\n//!");
        assert!(opens, "{path}: start with a `//!` line saying what it is for");
        for leftover in [concat!("FIX", "ME"), concat!("X", "XX"), concat!("Place", "holder.")] {
            assert!(!text.contains(leftover), "{path}: resolve {leftover} before merging");
        }
    }
}

#[test]
fn unsafe_stays_in_the_files_that_need_it() {
    let allowed = [
        "storage/src/disk/",
        "broker/runtime/src/platform/linux.rs",
        "client/cli/core/src/commands/consume/reader/linux.rs",
    ];
    for path in tracked(".rs").iter().filter(|path| !path.starts_with("tests/")) {
        let has = read(path).contains(concat!("unsafe", " {"));
        assert!(!has || allowed.iter().any(|folder| path.starts_with(folder)), "unsafe in {path}");
    }
}

/// Without `biased`, tokio chooses among the branches at random, and a seed is no longer one run.
#[test]
fn code_that_the_simulator_runs_selects_in_a_fixed_order() {
    let simulated = [
        "backup/src",
        "cluster/src",
        "connection/src",
        "kafka/src",
        "mirror/src",
        "native/src",
        "node/src",
        "partitions/src",
        "service/src",
        "src/simulation",
    ];
    for path in simulated.iter().flat_map(|part| tracked_in(&format!("broker/{part}"), ".rs")) {
        let text = read(&path);
        let (text, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
        for branches in text.split("select! {").skip(1) {
            let is_biased = branches.trim_start().starts_with("biased;");
            assert!(is_biased || path.contains("test"), "{path} has a `select!` without `biased`");
        }
    }
}

#[test]
fn the_top_level_holds_what_it_should_and_nothing_else() {
    for path in tracked("") {
        let first = path.split('/').next().unwrap_or("");
        assert!(
            first.starts_with('.') || TOP_LEVEL.contains(&first),
            "{first} does not belong here"
        );
    }
}
