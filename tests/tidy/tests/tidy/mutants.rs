//! The patches in `tests/mutants/` still apply.

use std::fs;

use tidemark_tidy::{
    mutants,
    repository::{read, root},
};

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
    assert_eq!(mutants::names().len(), 137, "update this count when you add a mutant");
}
