//! Properties of the source itself, checked as ordinary tests.

use std::{fs, path::Path, process::Command};

use serde_json::Value;
use tidemark_tidy::{
    mutants,
    repository::{read, root, tracked},
};

/// A crate, its folder, and the crates of this workspace that it may depend on. Anything else
/// fails.
const ARROWS: &[(&str, &str, &[&str])] = &[
    ("protocol", "protocol", &[]),
    ("schema", "protocol/schema", &[]),
    ("storage", "storage", &["protocol"]),
    ("bucket", "storage/bucket", &["protocol"]),
    ("replication", "broker/replication", &["protocol"]),
    ("coordinator", "broker/coordinator", &["protocol"]),
    ("mirror", "broker/mirror", &["protocol"]),
    ("queue", "broker/queue", &["protocol"]),
    ("source", "broker/source", &["protocol", "tls"]),
    ("controller", "broker/controller", &["protocol", "storage"]),
    ("tls", "client/tls", &[]),
    ("client", "client", &["protocol", "tls"]),
    ("formats", "client/formats", &["client", "protocol", "schema"]),
    ("api", "broker/gateway", &["client", "formats", "protocol"]),
    ("cli", "client/cli", &["bucket", "client", "formats", "protocol", "storage", "tls"]),
    ("console", "broker/console", &["client", "formats", "protocol"]),
    (
        "broker",
        "broker",
        &[
            "api",
            "bucket",
            "console",
            "controller",
            "coordinator",
            "formats",
            "mirror",
            "protocol",
            "queue",
            "replication",
            "schema",
            "source",
            "storage",
            "tls",
        ],
    ),
];
/// The crates without I/O, clocks and threads.
const PURE: &[&str] = &[
    "protocol",
    "protocol/schema",
    "broker/replication",
    "broker/coordinator",
    "broker/mirror",
    "broker/queue",
];
const FILE_LINES_MAX: usize = 600;
const LICENSES: &[&str] = &[
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "MIT",
    "MIT-0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
    "BSL-1.0",
    "CC0-1.0",
    "0BSD",
];
const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "README.md",
    "CHANGELOG.md",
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

/// A file that its parent module does not declare would silently run no tests.
#[test]
fn every_suite_is_part_of_the_program() {
    for path in tracked(".rs").iter().filter(|path| path.starts_with("tests/tests/")) {
        let (folder, name) = path.trim_end_matches(".rs").rsplit_once('/').expect("in a folder");
        let parent = if folder == "tests/tests" { "tests/tests/main" } else { folder };
        let is_declared = read(&format!("{parent}.rs")).contains(&format!(
            "mod {name};
"
        ));
        assert!(is_declared || name == "main", "{parent}.rs lacks `mod {name};`");
    }
}

#[test]
fn crates_depend_only_along_the_arrows() {
    for (name, folder, allowed) in
        ARROWS.iter().filter(|(_, folder, _)| root().join(folder).exists())
    {
        let manifest = read(&format!("{folder}/Cargo.toml"));
        for section in ["\n[dependencies]", "\n[build-dependencies]"] {
            let rest = manifest.split_once(section).map_or("", |(_, rest)| rest);
            let lines = rest.split_once("\n[").map_or(rest, |(lines, _)| lines).lines();
            for ours in lines.filter_map(|line| line.strip_prefix("tidemark-")) {
                let ours = ours.split(['.', ' ', '=']).next().unwrap_or("");
                assert!(allowed.contains(&ours), "{name} must not depend on {ours}");
            }
        }
    }
}

/// The modules of `broker/src`, from the ground up: each may import only those before it.
const BROKER_LAYERS: &[&str] = &[
    "config",
    "inventory",
    "process",
    "metrics",
    "memory",
    "disk",
    "access",
    "audit",
    "login",
    "quotas",
    "tls",
    "cluster",
    "partitions",
    "bucket",
    "node",
    "elections",
    "background",
    "replicas",
    "coordinators",
    "lag",
    "registry",
    "mirror",
    "queues",
    "connection",
    "broker",
    "service",
    "backup",
    "kafka",
    "native",
    "api",
    "server",
    "program",
    "simulation",
    "fuzz",
    "first_release",
];

#[test]
fn modules_of_the_broker_import_only_those_below() {
    let layer = |name: &str| BROKER_LAYERS.iter().position(|layer| *layer == name);
    for path in tracked(".rs").iter().filter(|path| path.starts_with("broker/src/")) {
        let inside = path.trim_start_matches("broker/src/").trim_end_matches(".rs");
        let own = inside.split('/').next().unwrap_or("");
        // Tests may look at anything.
        if ["lib", "bin"].contains(&own) || inside.contains("test") {
            continue;
        }
        let own_layer = layer(own).unwrap_or_else(|| panic!("{path}: give {own} its layer"));
        let text = read(path);
        let (text, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
        for name in imported_modules(text) {
            let imported = layer(&name).unwrap_or(usize::MAX);
            assert!(imported <= own_layer, "{path} imports crate::{name}, which is above {own}");
        }
    }
}

/// The first segment of every path that begins with `crate::`, those in braces included.
fn imported_modules(text: &str) -> Vec<String> {
    let code: Vec<_> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n");
    let first = |path: &str| {
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        path.trim_start().chars().take_while(|c| is_name(*c)).collect::<String>()
    };
    let mut names = Vec::new();
    for path in code.split("crate::").skip(1) {
        let Some(list) = path.strip_prefix('{') else {
            names.push(first(path));
            continue;
        };
        let (mut depth, mut from) = (0, 0);
        for (at, c) in list.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth > 0 => depth -= 1,
                ',' | '}' if depth == 0 => {
                    names.push(first(&list[from..at]));
                    from = at + 1;
                    if c == '}' {
                        break;
                    }
                }
                _ => {}
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

#[test]
fn pure_crates_have_no_runtime() {
    for folder in PURE.iter().filter(|folder| root().join(folder).exists()) {
        let manifest = read(&format!("{folder}/Cargo.toml"));
        let (manifest, _) = manifest.split_once("[dev-dependencies]").unwrap_or((&manifest, ""));
        for banned in ["tokio", "rand", "mio", "memmap2", "rustix"] {
            let named =
                manifest.lines().any(|line| line.split(['.', ' ', '=']).next() == Some(banned));
            assert!(!named, "{folder} must not depend on {banned}");
        }
        assert!(root().join(folder).join("clippy.toml").exists(), "{folder} bans clocks and files");
    }
}

/// Without `biased`, tokio chooses among the branches at random, and a seed is no longer one run.
#[test]
fn code_that_the_simulator_runs_selects_in_a_fixed_order() {
    let simulated = [
        "background",
        "backup",
        "cluster",
        "connection",
        "coordinators",
        "elections",
        "kafka",
        "mirror",
        "native",
        "partitions",
        "registry",
        "queues",
        "replicas",
        "service",
        "simulation",
    ];
    for path in tracked(".rs") {
        if !simulated.iter().any(|part| path.starts_with(&format!("broker/src/{part}"))) {
            continue;
        }
        let text = read(&path);
        let (text, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
        for branches in text.split("select! {").skip(1) {
            let is_biased = branches.trim_start().starts_with("biased;");
            assert!(is_biased || path.contains("test"), "{path} has a `select!` without `biased`");
        }
    }
}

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
fn unsafe_stays_in_the_mapped_memory_files() {
    let allowed = ["storage/src/disk/"];
    for path in tracked(".rs").iter().filter(|path| !path.starts_with("tests/")) {
        let has = read(path).contains(concat!("unsafe", " {"));
        assert!(!has || allowed.iter().any(|folder| path.starts_with(folder)), "unsafe in {path}");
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

#[test]
fn documents_name_files_that_exist() {
    for document in tracked(".md") {
        for token in read(&document).split('`').filter(|token| names_a_file(token)) {
            assert!(root().join(token).exists(), "{document}: no such file {token}");
        }
    }
}

/// An alias ends in `--`. After a second one, its program takes no option.
#[test]
fn commands_pass_options_straight_to_an_alias() {
    let config = read(".cargo/config.toml");
    let aliases = config.lines().filter(|line| line.ends_with(" --\""));
    let wrong: Vec<_> =
        aliases.filter_map(|line| Some(format!("cargo {} --", line.split_once(' ')?.0))).collect();
    assert_ne!(wrong, [""; 0], "no alias was found");
    for path in [tracked(".md"), tracked(".rs")].concat() {
        let text = read(&path);
        for command in &wrong {
            let mut rests = text.split(command.as_str()).skip(1);
            let are_options = rests.all(|rest| rest.starts_with(char::is_alphabetic));
            assert!(are_options, "{path}: leave out the `--` of `{command}`");
        }
    }
}

#[test]
fn links_between_documents_lead_somewhere() {
    for document in tracked(".md") {
        let folder = root().join(&document).parent().map(Path::to_path_buf).expect("in a folder");
        for target in read(&document).split("](").skip(1).filter_map(|rest| rest.split(')').next())
        {
            if target.contains("://") {
                continue;
            }
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let path = if path.is_empty() { root().join(&document) } else { folder.join(path) };
            assert!(path.exists(), "{document}: dead link {target}");
            if !anchor.is_empty() {
                let text = fs::read_to_string(&path).expect("a page");
                let is_there = text.lines().any(|line| heading_anchor(line) == Some(anchor.into()));
                assert!(is_there, "{document}: no such heading {target}");
            }
        }
    }
}

/// What a heading of a page is linked by: its text in lower case without punctuation, with dashes for blanks.
fn heading_anchor(line: &str) -> Option<String> {
    let text = line.starts_with('#').then(|| line.trim_start_matches('#').trim())?;
    let kept = text.chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    Some(kept.collect::<String>().to_lowercase().replace(' ', "-"))
}

/// Comments in the code and in `deploy/` name pages that exist, too.
#[test]
fn sources_name_documents_that_exist() {
    let is_text = |path: &String| {
        [".rs", ".toml", ".py", ".yml", ".yaml", ".sh", "Dockerfile"]
            .iter()
            .any(|end| path.ends_with(end))
    };
    for path in tracked("").into_iter().filter(is_text) {
        let text = read(&path);
        let parts = text.split(|c: char| c.is_whitespace() || "`\"'(),:;".contains(c));
        let pages = parts.filter(|part| part.starts_with("docs/") && part.contains(".md"));
        for page in pages.map(|part| part.trim_end_matches('.')) {
            assert!(root().join(page).exists(), "{path}: no such page {page}");
        }
    }
}

#[test]
fn every_shared_dependency_is_pinned_used_and_has_a_reason() {
    let manifest = read("Cargo.toml");
    let section = manifest.split_once("[workspace.dependencies]").expect("present").1;
    let section = section.split_once("\n[").expect("more sections follow").0;
    let manifests: Vec<String> = tracked("Cargo.toml").iter().map(|path| read(path)).collect();
    for line in section.lines().filter(|line| !line.starts_with('#') && line.contains('=')) {
        let name = line.split([' ', '=']).next().expect("split yields at least one");
        let used = format!("\n{name}.workspace");
        let inline = format!("\n{name} = {{ workspace = true");
        let is_used = manifests.iter().any(|text| text.contains(&used) || text.contains(&inline));
        assert!(is_used, "{name} is in the table and used nowhere");
        if !line.contains("path =") {
            assert!(line.contains(" # "), "{name}: say why it is here");
            assert!(!line.contains('*'), "{name}: pin a version");
        }
    }
}

#[test]
fn cargo_install_builds_as_the_workspace_does() {
    let installer = read("deploy/cargo/Cargo.toml");
    let profile = &installer[installer.find("[profile.release]").expect("present")..];
    assert!(read("Cargo.toml").contains(&format!("{profile}\n#")), "the release profiles differ");
}

/// `raft` brings `protobuf` 2.28 along, which can be made to recurse without end by what it parses (RUSTSEC-2024-0437).
/// So nothing is parsed with it: messages and entries have our own encodings.
#[test]
fn nothing_of_ours_parses_protobuf() {
    for path in tracked("Cargo.toml") {
        assert!(!read(&path).contains("protobuf ="), "{path} must not depend on protobuf");
    }
    let parsing = [concat!("parse_from", "_bytes"), concat!("merge_from", "_bytes")];
    for path in tracked(".rs").iter().filter(|path| !path.starts_with("tests/")) {
        let text = read(path);
        assert!(!parsing.iter().any(|name| text.contains(name)), "{path} parses protobuf");
    }
}

/// A scan should report only new advisories. An exception goes when its crate leaves the tree.
#[test]
fn known_advisories_are_recorded_with_a_reason() {
    let (locked, exceptions) = (read("Cargo.lock"), read(".cargo/deny.toml"));
    for (id, name, version) in
        [("RUSTSEC-2024-0437", "protobuf", "2."), ("RUSTSEC-2025-0057", "fxhash", "")]
    {
        let is_locked = locked.contains(&format!("name = \"{name}\"\nversion = \"{version}"));
        let is_recorded = exceptions.contains(&format!("id = \"{id}\", reason = \"{name} "));
        assert_eq!(is_recorded, is_locked, ".cargo/deny.toml and Cargo.lock disagree about {id}");
    }
}

/// What `cargo deny` checks of licences, sources and bans, without installing it.
#[test]
fn the_dependency_tree_is_one_we_may_ship() {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked"])
        .args(["--filter-platform=x86_64-unknown-linux-gnu"])
        .args(["--filter-platform=aarch64-unknown-linux-gnu"])
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo prints JSON");
    for package in metadata["packages"].as_array().expect("a list of packages") {
        let name = package["name"].as_str().expect("packages have names");
        let Some(source) = package["source"].as_str() else { continue };
        assert!(
            source.starts_with("registry+https://github.com/rust-lang/crates.io-index"),
            "{name}: {source}"
        );
        assert!(!["openssl-sys", "native-tls"].contains(&name), "{name} is banned");
        let license = package["license"].as_str().unwrap_or("");
        let alternatives = license.split(" OR ").flat_map(|part| part.split('/'));
        let is_allowed = |term: &str| {
            term.split(" AND ").all(|one| LICENSES.contains(&one.trim_matches(['(', ')', ' '])))
        };
        assert!({ alternatives }.any(is_allowed), "{name}: licence {license:?}");
    }
}

/// The known bugs are patches: each still applies, with all others, and says what it breaks.
#[test]
fn every_known_bug_can_be_put_back() {
    let copy = tempfile::tempdir().expect("a folder that goes away");
    let patches = mutants::patches();
    for patch in &patches {
        let text = read(patch);
        let (description, _) = text.split_once("\ndiff ").expect("a patch has differences");
        for name in text.split("is_put_back(\"").skip(1).filter_map(|rest| rest.split('"').next()) {
            let is_described =
                description.lines().any(|line| line.starts_with(&format!("{name}: ")));
            assert!(is_described, "{patch}: say what {name} breaks, above the differences");
        }
        for path in text.lines().filter_map(|line| line.strip_prefix("--- a/")) {
            let to = copy.path().join(path);
            fs::create_dir_all(to.parent().expect("in a folder")).expect("it can be made");
            fs::copy(root().join(path), to)
                .unwrap_or_else(|error| panic!("{patch}: {path}: {error}"));
        }
    }
    mutants::apply_patches(copy.path()).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(mutants::names().len(), 118, "known bugs are added, and none is forgotten");
}

fn names_a_file(token: &str) -> bool {
    let is_file = [".rs", ".md", ".toml", ".py", ".yml"].iter().any(|end| token.ends_with(end));
    is_file
        && token.contains('/')
        && !token.contains(['*', '<', ' ', '\n', '$', '~'])
        && !token.starts_with(['/', '.'])
}
