//! Third-party crates: their reasons, versions and advisories.

use std::{fs, path::Path};

use tidemark_tidy::repository::{read, root, tracked};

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

/// `cargo install --locked` takes the newest version of whatever its lock file lacks, without a warning. So that file is the
/// workspace's, which the other tests keep fresh, and the package needs no crate that the workspace does not.
#[test]
fn cargo_install_locks_the_versions_of_the_workspace() {
    let link = fs::read_link(root().join("deploy/cargo/Cargo.lock")).expect("a symbolic link");
    assert_eq!(link, Path::new("../../Cargo.lock"));
    let (workspace, installer) = (read("Cargo.toml"), read("deploy/cargo/Cargo.toml"));
    let dependencies = installer.split_once("[dependencies]\n").expect("present").1;
    let dependencies = dependencies.lines().take_while(|line| !line.starts_with('['));
    for line in dependencies.filter(|line| line.contains('=') && !line.contains("path =")) {
        assert!(workspace.contains(&format!("\n{line}")), "the workspace lacks `{line}`");
    }
}

/// `raft` brings `protobuf` 2.28 along, which can be made to recurse without end by what it parses (RUSTSEC-2024-0437).
/// So nothing is parsed with it: messages and entries have our own encodings.
#[test]
fn nothing_is_parsed_with_the_protobuf_crate() {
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
