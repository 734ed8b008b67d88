//! Mutation testing: checks that the simulator still detects every mutant.
//!
//! Each mutant is a patch in `tests/mutants/`, so the production source contains only the correct
//! logic. The run applies all patches to a copy of the source and builds it once; `TIDEMARK_BUG`
//! then selects which mutant a process enables.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

pub use tidemark_tidy::mutants::names;
use tidemark_tidy::{
    mutants::apply_patches,
    repository::{root, tracked},
};

/// The environment variable that selects a process's mutant.
const MUTANT_VARIABLE: &str = "TIDEMARK_BUG";

/// The result of testing one mutant.
#[derive(Clone, Debug)]
pub struct MutantResult {
    /// The simulator's report: the seed that detected the mutant, or that none did.
    pub outcome: String,
    pub took: Duration,
}

/// A build of the simulator that contains all mutants.
#[derive(Debug)]
pub struct MutantBuild {
    program: PathBuf,
}

impl MutantBuild {
    /// Builds it under `target/mutants`, where later builds reuse whatever has not changed.
    pub fn make() -> io::Result<Self> {
        let folder = root().canonicalize()?.join("target/mutants");
        let (fresh, source) = (folder.join("fresh"), folder.join("source"));
        if fresh.exists() {
            fs::remove_dir_all(&fresh)?;
        }
        for path in tracked("") {
            copy(&root().join(&path), &fresh.join(&path))?;
        }
        apply_patches(&fresh)?;
        // Only changed files are written, so that Cargo does not rebuild the rest.
        for path in files_below(&fresh)? {
            let to = source.join(path.strip_prefix(&fresh).map_err(io::Error::other)?);
            if fs::read(&to).ok() != Some(fs::read(&path)?) {
                copy(&path, &to)?;
            }
        }
        let status = Command::new(env!("CARGO"))
            .args(["build", "--profile", "sim", "-p", "tidemark-sim", "--bin", "sim"])
            .current_dir(&source)
            .env("CARGO_TARGET_DIR", folder.join("build"))
            .status()?;
        if !status.success() {
            return Err(io::Error::other("the source with the mutants does not compile"));
        }
        Ok(Self { program: folder.join("build/sim/sim") })
    }

    /// Runs the simulator with one mutant and these arguments, until it detects the mutant or runs
    /// out of time or seeds.
    pub fn test(&self, bug: &str, arguments: &[String]) -> io::Result<MutantResult> {
        let began = Instant::now();
        let output = Command::new(&self.program)
            .args(arguments)
            .arg("--hunt")
            .env(MUTANT_VARIABLE, bug)
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .output()?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let outcome = printed.lines().next().unwrap_or("the simulator printed nothing").to_owned();
        Ok(MutantResult { outcome, took: began.elapsed() })
    }
}

/// The prefix of a replay command that selects this process's mutant. It is empty if there is none.
pub(super) fn replay_prefix() -> String {
    std::env::var(MUTANT_VARIABLE).map_or(String::new(), |bug| format!("{MUTANT_VARIABLE}={bug} "))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if let Some(folder) = to.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::copy(from, to).map(drop)
}

fn files_below(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            files.append(&mut files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}
