//! Runs Kafka's command-line tools and captures the output of each command.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::Result;

use super::data;
use crate::tools::{check_script, java};

/// The commands for a cluster of so many nodes, each with what it says for a real Kafka.
pub fn file(nodes: usize) -> PathBuf {
    data(&format!("tools-{nodes}.txt"))
}

/// Runs the commands against a cluster that has no topics yet. The answer is the file as it would be
/// with what they say here. `pids`: the processes of its nodes, of which a command may kill one.
pub fn run(address: SocketAddr, pids: &[String]) -> Result<String> {
    let mut tools = java("tools")?;
    let output = tools.arg(address.to_string()).arg(file(pids.len())).args(pids).output()?;
    check_script(&output)?;
    let said = String::from_utf8(output.stdout)?;
    Ok(said.strip_suffix("ok\n").unwrap_or(&said).to_owned())
}
