//! Mutation testing: checks that the simulator still finds every known bug.
//!
//! Each bug is a patch in `tests/mutants/`, so the production source contains only the correct
//! logic. The run applies all patches to a copy of the source and builds it once; `TIDEMARK_BUG`
//! then selects which bug a process enables.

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

/// The variable that names the bug of a process.
const CHOICE: &str = "TIDEMARK_BUG";

/// What a hunt found.
#[derive(Clone, Debug)]
pub struct Hunted {
    /// Where the bug was found, or that it was not.
    pub outcome: String,
    pub took: Duration,
}

/// A build of the simulator that has all known bugs to choose from.
#[derive(Debug)]
pub struct BuggyBuild {
    program: PathBuf,
}

impl BuggyBuild {
    /// Builds it under `target/mutants`, where the next hunt finds what has not changed.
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
        // Only what differs is written, so that Cargo builds no more than it must.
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
            return Err(io::Error::other("the source with the known bugs in it does not compile"));
        }
        Ok(Self { program: folder.join("build/sim/sim") })
    }

    /// Runs the simulator with one bug and these arguments, until it finds the bug or has used up its time.
    pub fn hunt(&self, bug: &str, arguments: &[String]) -> io::Result<Hunted> {
        let began = Instant::now();
        let output = Command::new(&self.program)
            .args(arguments)
            .arg("--hunt")
            .env(CHOICE, bug)
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .output()?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let outcome = printed.lines().next().unwrap_or("the simulator printed nothing").to_owned();
        Ok(Hunted { outcome, took: began.elapsed() })
    }
}

/// The start of a command that replays a run of this process: which bug it has, if it has one.
pub(super) fn replay_prefix() -> String {
    std::env::var(CHOICE).map_or(String::new(), |bug| format!("{CHOICE}={bug} "))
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
