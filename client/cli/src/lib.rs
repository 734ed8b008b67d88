//! The `tidemark` command-line tool.
//!
//! Reading order: [`args`], [`target`], [`session`], then [`commands`], which has one module per subcommand.
//! The subcommands share replica [`placement`] and [`moves`], the [`position`] grammar, and the
//! output formats in [`mod@format`]. `produce`, `consume` and `bench` are in `tidemark-cli-core`.

mod args;
mod commands;
mod complete;
mod confirm;
mod foreign;
mod moves;
mod names;
mod placement;
mod plugin;
mod profiles;
mod target;
mod watch;

use std::process::ExitCode;

use clap::CommandFactory as _;
use tidemark_cli_core::{exit, format, pattern, session, stop};
use tidemark_formats::position;

/// Runs `tidemark` with the process's arguments and environment. `commit` is the one that the program
/// was built from, or empty.
pub fn main(commit: &'static str) -> ExitCode {
    complete::answer_shell();
    start_logging();
    match args::parse(commit).and_then(|cli| args::run(cli, commit)) {
        Ok(exit) => exit.into(),
        Err(error) => {
            error.report();
            error.exit.into()
        }
    }
}

/// Every verb with its flags and help, from which manual pages are made.
pub fn command() -> clap::Command {
    args::Cli::command()
}

/// The script that lets a shell complete command lines of `tidemark`, names of topics and groups included.
pub fn completion_script(shell: clap_complete::Shell) -> std::io::Result<Vec<u8>> {
    complete::script(shell).map_err(|error| std::io::Error::other(error.to_string()))
}

/// Logs of the client library go to standard error if `TIDEMARK_LOG` is set, for example to
/// `debug`.
fn start_logging() {
    if let Ok(filter) = std::env::var("TIDEMARK_LOG")
        && !filter.is_empty()
    {
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    }
}
