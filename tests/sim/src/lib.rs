//! The deterministic simulator and its oracles. See `tests/sim/README.md`.

use tidemark_checker::{checker, history, random};

pub mod oracle;
pub mod sim;
