//! Read-only access to this repository, for tests that check its files.

use std::{fs, path::PathBuf, process::Command};

use ignore::WalkBuilder;

/// The repository's root directory.
pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Reads a text file of the repository.
///
/// # Panics
/// When it is not there or no text: then the test that wants it fails.
pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The sorted paths of the repository's files with this suffix: all that no `.gitignore` excludes, whether
/// they are committed or not. It needs no Git, so a source archive has the same files as a clone.
///
/// # Panics
/// If there is no such file, because a check of all of them would then pass on nothing.
pub fn tracked(suffix: &str) -> Vec<String> {
    let root = root().canonicalize().expect("the repository exists");
    let mut walk = WalkBuilder::new(&root);
    walk.hidden(false).parents(false).require_git(false);
    let mut paths = Vec::new();
    for entry in walk.filter_entry(|it| it.file_name() != ".git").build() {
        let entry = entry.expect("the repository can be listed");
        let path = entry.path().strip_prefix(&root).expect("the walk began there");
        let path = path.to_str().expect("paths are UTF-8");
        if path.ends_with(suffix) && entry.path().is_file() {
            paths.push(path.to_owned());
        }
    }
    assert!(!paths.is_empty(), "{} has no file that ends with `{suffix}`", root.display());
    paths.sort_unstable();
    paths
}

/// The files of [`tracked`] whose paths begin with `prefix`.
///
/// # Panics
/// If there is none, for example because the folder was renamed.
pub fn tracked_in(prefix: &str, suffix: &str) -> Vec<String> {
    let mut paths = tracked(suffix);
    paths.retain(|path| path.starts_with(prefix));
    assert!(!paths.is_empty(), "there is no file {prefix}*{suffix}");
    paths
}

/// Runs a command of Cargo that only reads the workspace, and returns its output.
///
/// # Panics
/// If it fails.
pub fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    let output = command.args(arguments).arg("--locked").current_dir(root()).output();
    let output = output.expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints UTF-8")
}
