//! Read-only access to this repository, for tests that check its files.

use std::{fs, path::PathBuf, process::Command};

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

/// The paths of the repository's files with this suffix, including files that are not committed
/// yet.
///
/// # Panics
/// Without git.
pub fn tracked(suffix: &str) -> Vec<String> {
    let output = Command::new("git")
        .args(["ls-files", "-co", "--exclude-standard", "--deduplicate"])
        .current_dir(root())
        .output()
        .expect("git is installed");
    let paths = String::from_utf8(output.stdout).expect("paths are UTF-8");
    let exists = |path: &&str| root().join(path).exists();
    paths.lines().filter(|path| path.ends_with(suffix)).filter(exists).map(String::from).collect()
}
