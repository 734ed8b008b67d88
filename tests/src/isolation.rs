//! Isolates the programs under test from the calling shell's environment.

use std::{env, ffi::OsStr, process::Command};

/// A command that sees neither the caller's `TIDEMARK_*` variables nor the caller's profiles. Use it
/// for `tidemark`, `tidemarkd`, and shells that start them.
pub fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        // A build with the patches of `tests/mutants` needs this one.
        if name.as_encoded_bytes().starts_with(b"TIDEMARK_") && name != "TIDEMARK_BUG" {
            command.env_remove(name);
        }
    }
    command.env("XDG_CONFIG_HOME", concat!(env!("CARGO_MANIFEST_DIR"), "/../target/no-profiles"));
    command
}
