//! How the tests are arranged in executables. A test that is in none would silently never run.

use std::path::Path;

use serde_json::Value;
use tidemark_tidy::repository::{read, root, tracked};

use crate::cargo;

/// Each executable is compiled and linked on its own, and Cargo runs them one after another.
#[test]
fn a_crate_has_one_integration_test_executable_with_all_its_test_files() {
    let files = tracked(".rs");
    for (folder, targets) in packages() {
        let tests = targets.iter().filter(|target| target["kind"][0] == "test");
        let mains: Vec<_> = tests.map(|target| relative(&target["src_path"])).collect();
        assert!(mains.len() <= 1, "make these modules of one executable: {mains:?}");
        let prefix = format!("{folder}/tests/");
        for path in files.iter().filter(|path| path.starts_with(&prefix) && !mains.contains(path)) {
            let main = mains.first().unwrap_or_else(|| panic!("{path} is in no executable"));
            let (directory, name) = path.trim_end_matches(".rs").rsplit_once('/').expect("nested");
            let is_beside_main = *main == format!("{directory}/main.rs");
            let parent = if is_beside_main { main.clone() } else { format!("{directory}.rs") };
            let is_declared =
                files.contains(&parent) && read(&parent).contains(&format!("mod {name};\n"));
            assert!(is_declared, "{path} is in no executable: {parent} lacks `mod {name};`");
        }
    }
}

/// `test = false` and `doctest = false` save an empty run, until someone adds a test.
#[test]
fn libraries_whose_tests_are_turned_off_have_none() {
    let files = tracked(".rs");
    for (folder, targets) in packages() {
        let Some(library) = targets.iter().find(|it| it["kind"][0] == "lib") else { continue };
        for path in files.iter().filter(|path| path.starts_with(&format!("{folder}/src/"))) {
            let text = read(path);
            let has_tests = text.contains("#[cfg(test)]");
            assert!(library["test"] == true || !has_tests, "{path}: remove `test = false`");
            let has_examples = text.matches(" ```").count() > 2 * text.matches(" ```text").count();
            assert!(
                library["doctest"] == true || !has_examples,
                "{path}: remove `doctest = false`"
            );
        }
    }
}

/// The folder and the targets of each package of the workspace.
fn packages() -> Vec<(String, Vec<Value>)> {
    let metadata = cargo(&["metadata", "--format-version=1", "--no-deps"]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo prints JSON");
    let packages = metadata["packages"].as_array().expect("a list of packages").iter();
    let describe = |package: &Value| {
        let folder = relative(&package["manifest_path"]).replace("/Cargo.toml", "");
        (folder, package["targets"].as_array().expect("a list of targets").clone())
    };
    packages.map(describe).collect()
}

fn relative(path: &Value) -> String {
    let root = root().canonicalize().expect("the repository exists");
    let path = Path::new(path.as_str().expect("a path")).strip_prefix(root);
    path.expect("in the repository").display().to_string()
}
