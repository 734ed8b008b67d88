//! Sends signals to the processes under test.

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

/// Sends a signal by the name that `kill` has for it.
pub fn send(name: &str, pid: u32) -> Result<()> {
    let signal = match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => bail!("the harness does not know the signal {name}"),
    };
    let process = Pid::from_raw(pid.try_into()?).context("0 is no process")?;
    kill_process(process, signal).with_context(|| format!("send SIG{name} to {pid}"))
}
