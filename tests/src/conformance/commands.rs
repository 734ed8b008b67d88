//! Runs Kafka's command-line tools and captures the output of each command.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::Result;

use super::data;
use crate::tools::{check_script, java};

/// The file with the commands for a cluster of this size, each followed by its output against
/// Apache Kafka.
pub fn file(nodes: usize) -> PathBuf {
    data(&format!("tools-{nodes}.txt"))
}

/// Runs the commands against a cluster that has no topics yet, and returns them with their output
/// in the format of [`file()`]. `pids` are the processes of the nodes, because a command may kill
/// one.
pub fn run(address: SocketAddr, pids: &[String]) -> Result<String> {
    let mut tools = java("tools")?;
    let output = tools.arg(address.to_string()).arg(file(pids.len())).args(pids).output()?;
    check_script(&output)?;
    let said = String::from_utf8(output.stdout)?;
    Ok(said.strip_suffix("ok\n").unwrap_or(&said).to_owned())
}
