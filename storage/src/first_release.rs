//! Functions under the names that the first release gave them. Programs of that time call them.

use crate::{
    Disk, FlushOutcome, Log,
    disk::{FaultCounts, SimDisk},
};

impl<D: Disk> Log<D> {
    /// [`Self::finish_flush`].
    #[doc(hidden)]
    pub fn flushed(&mut self, done: FlushOutcome) {
        self.finish_flush(done);
    }
}

impl SimDisk {
    /// [`Self::fault_counts`].
    #[doc(hidden)]
    pub fn mishaps(&self) -> FaultCounts {
        self.fault_counts()
    }
}
