//! The deterministic simulator and its oracles. See `docs/simulator.md`.

use tidemark_checker::{checker, history, random};

pub mod oracle;
pub mod sim;
