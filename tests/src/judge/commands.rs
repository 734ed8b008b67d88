//! Kafka's own command-line tools: what they say, command by command.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::Result;

use super::data;
use crate::tools::{check_script, java};

/// The commands for a cluster of so many nodes, each with what it says for a real Kafka.
pub fn file(nodes: usize) -> PathBuf {
    data(&format!("tools-{nodes}.txt"))
}

/// Runs the commands against a cluster that has no topics yet. The answer is the file as it would be
/// with what they say here.
pub fn run(address: SocketAddr, nodes: usize) -> Result<String> {
    let output = java("tools")?.arg(address.to_string()).arg(file(nodes)).output()?;
    check_script(&output)?;
    let said = String::from_utf8(output.stdout)?;
    Ok(said.strip_suffix("ok\n").unwrap_or(&said).to_owned())
}
