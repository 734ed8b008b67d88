//! Test intensity: fault counts, kill counts and seeds from environment variables, with modest
//! defaults for regular runs.

use anyhow::{Context, Result};

/// The number of faults to inject: `TIDEMARK_TEST_FAULTS`, or else `default`.
pub fn faults(default: u64) -> Result<u64> {
    number("TIDEMARK_TEST_FAULTS", default)
}

/// The number of kills: `TIDEMARK_TEST_KILLS`, or else `default`.
pub fn kills(default: u64) -> Result<u64> {
    number("TIDEMARK_TEST_KILLS", default)
}

/// The seed of random choices: `TIDEMARK_TEST_SEED`, or else `default`.
pub fn seed(default: u64) -> Result<u64> {
    number("TIDEMARK_TEST_SEED", default)
}

fn number(variable: &str, default: u64) -> Result<u64> {
    match std::env::var(variable) {
        Ok(text) => text.parse().with_context(|| format!("{variable}={text}")),
        Err(_absent) => Ok(default),
    }
}
