//! The version of the product.
//!
//! It is not the version of the Cargo packages, which stay at 0.1.x so that a manifest with
//! `version = "0.1"` and a Git URL keeps resolving.

/// What the programs, the metrics and the packages report. The release scripts read this line.
pub const VERSION: &str = "0.6.0";

/// The text of `--version` after the program's name.
pub fn with_commit(commit: &str) -> String {
    if commit.is_empty() { VERSION.to_owned() } else { format!("{VERSION} ({commit})") }
}
