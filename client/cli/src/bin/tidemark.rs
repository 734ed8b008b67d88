//! Entry point of the `tidemark` command-line tool.

use std::process::ExitCode;

/// A build outside a Git checkout sets `TIDEMARK_COMMIT`.
const COMMIT: &str = match option_env!("TIDEMARK_COMMIT") {
    Some(commit) => commit,
    None => {
        git_version::git_version!(args = ["--always", "--abbrev=8", "--exclude=*"], fallback = "")
    }
};

fn main() -> ExitCode {
    tidemark_cli::main(COMMIT)
}
