//! The patches in `tests/mutants/`, which inject bugs into a copy of the source for mutation
//! testing, and the table of what the simulator must report for each.

use std::{collections::BTreeSet, io, path::Path, process::Command};

use crate::repository::{read, root, tracked_in};

/// The directory of the patches.
const PATCHES: &str = "tests/mutants/";

/// The table with one row for each mutant.
pub const TABLE: &str = "tests/mutants/expected.txt";

/// A row of the table: where the simulator looks for a mutant, and what it must find.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutant {
    pub name: String,
    /// `mirror`, `queues`, or the features by which `cargo sim --with` selects seeds.
    pub scenario: String,
    /// How many simulated seconds of faults each run has.
    pub seconds: u64,
    /// How many seeds of the scenario the simulator may need.
    pub budget: usize,
    /// The kinds of failure that count as a detection.
    pub expected: Vec<String>,
}

impl Mutant {
    fn parse(row: &str) -> Option<Self> {
        let mut columns = row.split_whitespace();
        let name = columns.next()?.to_owned();
        let seconds = columns.next()?.parse().ok()?;
        let budget = columns.next()?.parse().ok().filter(|seeds| *seeds > 0)?;
        let expected = columns.next()?.split(',').map(str::to_owned).collect();
        let scenario = columns.next()?.to_owned();
        columns.next().is_none().then_some(Self { name, scenario, seconds, budget, expected })
    }
}

/// The rows of [`TABLE`].
///
/// # Panics
/// If a row is malformed.
pub fn table() -> Vec<Mutant> {
    let text = read(TABLE);
    let rows = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parse = |row| {
        Mutant::parse(row).unwrap_or_else(|| {
            panic!("{TABLE}: `{row}` does not have the five columns that its header names")
        })
    };
    rows.map(parse).collect()
}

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
