//! Aliases for function names of the first release, kept for source compatibility.

#[cfg(feature = "simulation")]
use crate::disk::{FaultCounts, SimDisk};
use crate::{Disk, FlushOutcome, Log};

impl<D: Disk> Log<D> {
    /// [`Self::finish_flush`].
    #[doc(hidden)]
    pub fn flushed(&mut self, done: FlushOutcome) {
        self.finish_flush(done);
    }
}

#[cfg(feature = "simulation")]
impl SimDisk {
    /// [`Self::fault_counts`].
    #[doc(hidden)]
    pub fn mishaps(&self) -> FaultCounts {
        self.fault_counts()
    }
}
