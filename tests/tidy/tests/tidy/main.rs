//! Properties of the source itself, checked as ordinary tests.

mod compat;
mod dependencies;
mod documents;
mod features;
mod layers;
mod mutants;
mod single;
mod source;
mod test_layout;
mod vocabulary;

use std::process::Command;

use tidemark_tidy::repository::root;

/// Runs a command of Cargo that only reads the workspace, and returns its output.
fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    let output = command.args(arguments).arg("--locked").current_dir(root()).output();
    let output = output.expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints UTF-8")
}
