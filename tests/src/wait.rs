//! Waits for conditions that have no event, such as the background work of a broker or a line in its log.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

use crate::{cluster::TIMEOUT, process::Broker};

/// Polls until the condition holds.
pub fn eventually(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !holds()? {
        ensure!(Instant::now() < deadline, "{what}: timed out after {TIMEOUT:?}");
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

pub fn await_log(broker: &Broker, words: &str) -> Result<()> {
    eventually(words, || Ok(broker.log().contains(words))).with_context(|| broker.log())
}
