//! Entry point of the `tidemark` command-line tool.

use std::process::ExitCode;

fn main() -> ExitCode {
    tidemark_cli::main()
}
