//! A broker's memory, as the kernel reports it.

use anyhow::{Context, Result};

use crate::process::Broker;

pub fn resident_bytes(broker: &Broker) -> Result<u64> {
    status_kib(broker, "VmRSS:").map(|kib| kib << 10)
}

pub fn peak_bytes(broker: &Broker) -> Result<u64> {
    status_kib(broker, "VmHWM:").map(|kib| kib << 10)
}

fn status_kib(broker: &Broker, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", broker.pid()))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context("no such field")?;
    Ok(line.trim().trim_end_matches(" kB").trim().parse()?)
}
