//! Items in `compat` modules exist for other programs. The product only re-exports them.

use tidemark_tidy::repository::{read, tracked};

/// Text that names an item of a `compat` module. Aliases with common names, such as `repeat`,
/// cannot be told from other items by their text, and are missing here.
const RELEASED: &[&str] = &[
    "compat::",
    "AddedApi",
    "AddedRequest",
    "AddedValues",
    "config.added",
    "Invocation",
    "message::Api",
    "message::Request",
    "message::{Api",
    "message::{Request",
    "settings::Values",
    "run_with_gate",
    "requests().api(",
    "encode_diverging_fetch",
    "encode_fetch(",
    "encode_throttled_fetch",
    "advertised_min",
    "upkeep(",
    "ClockHands",
    "AnswerTo",
    "FetchId::position",
    "DeleteTopic::named",
    ".live_brokers(",
    ".open_brokers(",
    ".takes_records(",
    "TopicConfig::from_settings",
    "Committer::Outside",
    "Committer::Unnamed",
    "Mishaps",
    ".mishaps(",
    "CompactionDone",
    "FlushDone",
    "is_nobodys_log_dir",
];
/// The one file that takes the released `Config`, in a public struct, and converts it.
const TAKES_CONFIG: &str = "broker/src/simulation/lifecycle.rs";

#[test]
fn the_product_does_not_use_what_remains_for_compatibility() {
    let mut uses = Vec::new();
    for path in tracked(".rs").iter().filter(|path| is_product(path)) {
        let code = code_of(&read(path));
        let names = RELEASED.iter().filter(|name| code.contains(**name));
        uses.extend(names.map(|name| format!("{path}: {name}")));
        if path.starts_with("broker/src/") && path != TAKES_CONFIG && imports_config(&code) {
            uses.push(format!("{path}: Config, instead of NodeConfig"));
        }
    }
    assert!(uses.is_empty(), "use what these items of `compat` delegate to: {uses:#?}");
}

fn is_product(path: &str) -> bool {
    let others = ["compat", "tests", "testing", "benches"];
    !path.trim_end_matches(".rs").split('/').any(|part| others.contains(&part))
}

/// The text of a file without its comments, its unit tests and its re-exports from `compat`.
fn code_of(text: &str) -> String {
    let (text, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((text, ""));
    let lines: Vec<_> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = lines.join("\n");
    code.split_inclusive(';').filter(|it| !it.contains("pub use crate::compat::")).collect()
}

fn imports_config(code: &str) -> bool {
    code.split("config::").skip(1).any(|rest| {
        let end = if rest.starts_with('{') { rest.find('}') } else { rest.find([',', ';', '(']) };
        let mut words = rest[..end.unwrap_or(0)].split(|c: char| !c.is_alphanumeric());
        words.any(|word| word == "Config")
    })
}
