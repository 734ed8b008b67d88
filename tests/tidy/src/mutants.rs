//! The patches in `tests/mutants/`, which inject bugs into a copy of the source for mutation
//! testing.

use std::{collections::BTreeSet, io, path::Path, process::Command};

use crate::repository::{read, root, tracked_in};

/// The directory of the patches.
const PATCHES: &str = "tests/mutants/";

/// The names of all mutants, which the patches pass to `is_put_back`.
pub fn names() -> BTreeSet<String> {
    let patches = patches().into_iter().map(|path| read(&path));
    let asked = patches.flat_map(|patch| {
        let names = patch.split("is_put_back(\"").skip(1);
        let names = names.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()));
        names.collect::<Vec<_>>()
    });
    asked.collect()
}

/// The patches, in the order in which they are applied.
pub fn patches() -> Vec<String> {
    tracked_in(PATCHES, ".patch")
}

/// Applies all patches to the copy of the source in `copy`.
///
/// # Errors
/// When a patch does not apply any more: the message says which, and how to renew it.
pub fn apply_patches(copy: &Path) -> io::Result<()> {
    for patch in patches() {
        let output = Command::new("git")
            .args(["apply", "--whitespace=nowarn"])
            .arg(root().canonicalize()?.join(&patch))
            .current_dir(copy)
            // The copy may be inside a repository, and git must not patch that instead.
            .env("GIT_CEILING_DIRECTORIES", copy.parent().unwrap_or(copy))
            .output()?;
        if !output.status.success() {
            let why = String::from_utf8_lossy(&output.stderr);
            let cure = "tests/mutants/README.md says how to renew it";
            return Err(io::Error::other(format!("{patch} does not apply; {cure}\n{why}")));
        }
    }
    Ok(())
}
