//! Lets the caller of a compaction reserve memory for each compressed batch, whose expanded size is unknown.

use std::{any::Any, fmt};

use tidemark_protocol::{Compression, batch::Batch};

/// Blocks until there is memory for one batch, and returns what holds it.
#[derive(Clone, Copy)]
pub(crate) struct Gate<'a>(pub &'a dyn Fn() -> Box<dyn Any>);

impl Gate<'_> {
    pub(crate) const OPEN: Gate<'static> = Gate(&|| Box::new(()));

    /// Keep the result until the batch's records are dropped.
    pub(super) fn enter(self, batch: &Batch) -> Option<Box<dyn Any>> {
        (batch.header.compression() != Compression::None).then(self.0)
    }
}

impl fmt::Debug for Gate<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Gate")
    }
}
