//! How the tests are arranged in executables.

use tidemark_tidy::repository::{read, tracked};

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
