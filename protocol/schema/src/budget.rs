//! A countdown of work or memory, which ends an operation that would take too much.

use crate::{SchemaError, error::too_large, limits::ELEMENTS_MAX};

#[derive(Clone)]
pub(crate) struct Budget {
    left: usize,
    refusal: &'static str,
}

impl Budget {
    pub(crate) fn new(left: usize, refusal: &'static str) -> Self {
        Self { left, refusal }
    }

    pub(crate) fn for_elements() -> Self {
        Self::new(ELEMENTS_MAX, "the schema and its references define too much; split them")
    }

    /// Proportional to the payload, so that a batch of tiny records cannot multiply the work.
    pub(crate) fn for_payload(bytes: usize) -> Self {
        Self::new(
            bytes.saturating_mul(16).saturating_add(4096),
            "the payload takes too much work for its size; simplify the data or the schema",
        )
    }

    /// More generous than for a payload: defaults expand, and union branches are tried in turn.
    pub(crate) fn for_encoding(bytes: usize) -> Self {
        Self::new(
            bytes.saturating_mul(8).saturating_add(200_000),
            "the value takes too much work to encode; simplify nested defaults, or wrap unions",
        )
    }

    #[inline]
    pub(crate) fn spend(&mut self, amount: usize) -> Result<(), SchemaError> {
        self.left = self.left.checked_sub(amount).ok_or_else(|| too_large!("{}", self.refusal))?;
        Ok(())
    }

    pub(crate) fn left(&self) -> usize {
        self.left
    }
}
