//! `cargo test -p CRATE` gives every dependency the same features as `cargo test --workspace`, so
//! that neither compiles a dependency again after the other. See `.cargo/test-features/`.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_tidy::repository::cargo;

/// Benchmarks measure with the features of a release, and tidy must compile quickly in a fresh
/// clone. `tidemark-contents` and `tidemark-test-features` have no tests.
const EXEMPT: &[&str] =
    &["tidemark-benches", "tidemark-tidy", "tidemark-contents", "tidemark-test-features"];

/// Cargo resolves the features of a package twice: for build scripts and procedural macros, and for
/// all other code.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Dependency {
    is_for_build: bool,
    name: String,
    version: String,
}

#[test]
fn testing_one_crate_uses_the_features_of_the_workspace() {
    let workspace = features("--workspace");
    let members: BTreeSet<_> = workspace.keys().map(|it| it.name.as_str()).collect();
    let members = members.iter().filter(|it| it.starts_with("tidemark-") && !EXEMPT.contains(it));
    assert!(members.clone().any(|it| *it == "tidemark-broker"), "the tree is not understood");
    let mut missing = BTreeSet::new();
    for member in members {
        let resolved = features(&format!("--package={member}"));
        let is_unified = resolved.keys().any(|it| it.name == "tidemark-test-features");
        assert!(is_unified, "{member} needs the dev-dependency tidemark-test-features");
        for (dependency, enabled) in resolved {
            if let Some(wanted) = workspace.get(&dependency).filter(|it| !it.is_subset(&enabled)) {
                missing.insert(advice(member, &dependency, wanted));
            }
        }
    }
    assert!(
        missing.is_empty(),
        "add or replace these lines:\n{}",
        Vec::from_iter(missing).concat()
    );
}

fn advice(member: &str, dependency: &Dependency, features: &BTreeSet<String>) -> String {
    let Dependency { is_for_build, name, version } = dependency;
    let features = Vec::from_iter(features);
    if name.starts_with("tidemark-") {
        let line = format!("{name} = {{ workspace = true, features = {features:?} }}");
        return format!("{member} [dev-dependencies] {line}\n");
    }
    let section = if *is_for_build { "build-dependencies" } else { "dependencies" };
    // The compatible part of the version is part of the key, since some crates occur in two versions.
    let parts = if version.starts_with("0.") { 2 } else { 1 };
    let version = version.split('.').take(parts).collect::<Vec<_>>().join(".");
    let key = format!("{name}-{}", version.replace('.', "_"));
    let source = format!("package = {name:?}, version = {version:?}, default-features = false");
    format!("tidemark-test-features [{section}] {key} = {{ {source}, features = {features:?} }}\n")
}

/// The features of every package that the tests of this selection of packages need.
fn features(selection: &str) -> BTreeMap<Dependency, BTreeSet<String>> {
    let tree = cargo(&["tree", selection, "--charset=ascii", "--format={p};{f};"]);
    let mut features = BTreeMap::<_, BTreeSet<_>>::new();
    // For each level of the tree, whether the packages that follow there are used at build time.
    let mut levels = vec![false];
    for line in tree.lines().filter(|line| !line.is_empty()) {
        let text = line.trim_start_matches(['|', '`', '-', ' ']);
        let level = (line.len() - text.len()) / "|-- ".len();
        // A heading is on the level of the package whose dependencies follow it.
        if text.starts_with('[') {
            levels[level + 1] |= text == "[build-dependencies]";
            continue;
        }
        let is_for_build = levels[level] || text.contains("(proc-macro)");
        levels.truncate(level + 1);
        levels.push(is_for_build);
        let (name, rest) = text.split_once(" v").expect("a name and a version");
        let version = rest.split([' ', '+', ';']).next().expect("split yields at least one");
        let enabled = rest.split(';').nth(1).expect("the format has features");
        let dependency = Dependency { is_for_build, name: name.into(), version: version.into() };
        features
            .entry(dependency)
            .or_default()
            .extend(enabled.split_terminator(',').map(From::from));
    }
    features
}
