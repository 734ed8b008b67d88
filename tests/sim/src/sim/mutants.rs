//! Mutation testing: checks that the simulator still detects every mutant.
//!
//! Each mutant is a patch in `tests/mutants/`, so the production source contains only the correct
//! logic. The run applies all patches to a copy of the source and builds it once; `TIDEMARK_BUG`
//! then selects which mutant a process enables. `search` decides what counts as a detection.

pub mod search;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

pub use tidemark_tidy::mutants::table;
use tidemark_tidy::{
    mutants::apply_patches,
    repository::{root, tracked},
};

use self::search::{Failure, Trial};
use super::run::Failed;

/// The environment variable that selects a process's mutant.
const MUTANT_VARIABLE: &str = "TIDEMARK_BUG";
/// What `--verdict` prints for a seed that did not fail.
const CLEAN: &str = "clean";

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

    /// A build that exists already.
    pub fn at(program: PathBuf) -> Self {
        Self { program }
    }

    /// The seed that has last detected each mutant. It is only a hint, so a missing file is empty.
    pub fn detections(&self) -> BTreeMap<String, u64> {
        let text = fs::read(self.detections_path()).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub fn save_detections(&self, detections: &BTreeMap<String, u64>) -> io::Result<()> {
        fs::write(self.detections_path(), serde_json::to_vec(detections)?)
    }

    fn detections_path(&self) -> PathBuf {
        self.program.with_file_name("detections.json")
    }

    /// Runs one seed in a process of its own.
    pub fn run(&self, trial: Trial<'_>, timeout_seconds: u32) -> Option<Failure> {
        let mut command = Command::new(&self.program);
        command.args(["--verdict", &format!("--seed={}", trial.seed)]);
        command.arg(format!("--sim-seconds={}", trial.seconds));
        command.arg(format!("--timeout-seconds={timeout_seconds}"));
        command.args(trial.flag).stdin(Stdio::null()).stderr(Stdio::null());
        match trial.mutant {
            Some(name) => command.env(MUTANT_VARIABLE, name),
            None => command.env_remove(MUTANT_VARIABLE),
        };
        let crash = |text| Some(Failure { kind: "crash".to_owned(), text });
        let output = match command.output() {
            Ok(output) => output,
            Err(error) => return crash(format!("the simulator did not start: {error}")),
        };
        let printed = String::from_utf8_lossy(&output.stdout);
        let line = printed.lines().next().unwrap_or_default();
        match line.split_once(' ') {
            Some((kind, text)) => Some(Failure { kind: kind.to_owned(), text: text.to_owned() }),
            None if line == CLEAN && output.status.success() => None,
            None => crash(format!("the simulator ended without a verdict ({})", output.status)),
        }
    }
}

/// The line by which a process tells [`MutantBuild::run`] how its seed has ended.
pub fn verdict(failed: Option<&Failed>) -> String {
    failed.map_or(CLEAN.to_owned(), |failed| format!("{} {failed}", failed.kind()))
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
