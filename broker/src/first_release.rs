//! Methods that remain only for programs written against the first release.

use crate::metrics::Metrics;

impl Metrics {
    /// Does nothing: histograms need no periodic maintenance.
    #[doc(hidden)]
    #[expect(clippy::unused_self, reason = "the signature stays")]
    pub fn upkeep(&self) {}
}
