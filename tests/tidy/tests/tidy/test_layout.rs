//! How the tests are arranged in executables. A test that is in none would silently never run.

use std::path::Path;

use serde_json::Value;
use tidemark_tidy::repository::{cargo, read, root, tracked};

/// Each executable is compiled and linked on its own, and Cargo runs them one after another.
#[test]
fn cargo_test_runs_one_integration_test_executable_of_a_crate() {
    for (folder, targets) in packages() {
        let count = integration_tests(&targets).filter(|it| it["test"] == true).count();
        assert!(count <= 1, "{folder}: make its tests modules of one executable");
    }
}

#[test]
fn an_executable_that_cargo_test_leaves_out_is_run_by_a_script() {
    let scripts = read(".ci/interop") + &read(".ci/long");
    for (_, targets) in packages() {
        for target in integration_tests(&targets).filter(|it| it["test"] == false) {
            let name = target["name"].as_str().expect("targets have names");
            assert!(scripts.contains(&format!("--test {name}")), "no script runs the tests {name}");
        }
    }
}

#[test]
fn every_test_file_is_in_an_executable() {
    let files = tracked(".rs");
    for (folder, targets) in packages() {
        let mains = integration_tests(&targets).map(|target| relative(&target["src_path"]));
        let mains: Vec<_> = mains.collect();
        let mut prefixes: Vec<_> = mains.iter().map(|it| it.replace("main.rs", "")).collect();
        prefixes.push(format!("{folder}/tests/"));
        let is_test = |path: &&String| prefixes.iter().any(|prefix| path.starts_with(prefix));
        for path in files.iter().filter(is_test).filter(|path| !mains.contains(path)) {
            let (directory, name) = path.trim_end_matches(".rs").rsplit_once('/').expect("nested");
            let main = format!("{directory}/main.rs");
            let parent = if mains.contains(&main) { main } else { format!("{directory}.rs") };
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

fn integration_tests(targets: &[Value]) -> impl Iterator<Item = &Value> {
    targets.iter().filter(|target| target["kind"][0] == "test")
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
