//! The checks of the repository that need Git or crates of other platforms. The others are in `tests/tidy/`.

use std::fs;

use anyhow::{Context as _, Result};
use serde_json::Value;
use tidemark_protocol::release::VERSION;
use tidemark_tests::{isolation::isolated, process::program};
use tidemark_tidy::{
    mutants,
    repository::{cargo, read, root},
};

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

/// The mutants are patches: each still applies, with all others, and says what it breaks.
#[test]
fn every_mutant_patch_applies() {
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
    assert!(!mutants::names().is_empty(), "no patch names a mutant");
}

/// What `cargo deny` checks of licences, sources and bans, without installing it.
#[test]
fn the_dependency_tree_is_one_we_may_ship() {
    let metadata = cargo(&[
        "metadata",
        "--format-version=1",
        "--filter-platform=x86_64-unknown-linux-gnu",
        "--filter-platform=aarch64-unknown-linux-gnu",
    ]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo prints JSON");
    let packages = metadata["packages"].as_array().expect("a list of packages");
    assert!(packages.iter().any(|it| it["name"] == "tokio"), "the dependencies are not listed");
    for package in packages {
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

#[test]
fn programs_that_are_built_in_a_clone_print_their_commit() -> Result<()> {
    for name in ["tidemarkd", "tidemark"] {
        let printed = String::from_utf8(isolated(program(name)).arg("--version").output()?.stdout)?;
        let rest = printed.strip_prefix(&format!("{name} {VERSION}")).context("the version")?;
        let commit = rest.trim().trim_matches(['(', ')']);
        let is_commit = commit.len() >= 8 && commit.chars().all(|it| it.is_ascii_hexdigit());
        assert_eq!(is_commit, root().join(".git").exists(), "{printed}");
    }
    Ok(())
}
