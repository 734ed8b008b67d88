//! Released items that only other programs use. Each is re-exported at its released path.

#[cfg(feature = "simulation")]
use crate::disk::{FaultCounts, SimDisk};
use crate::{Disk, FlushOutcome, Log};

#[cfg(feature = "simulation")]
pub use crate::disk::FaultCounts as Mishaps;
pub use crate::{
    config::AppendOutcome as Appended,
    log::{
        CompactionOutcome as CompactionDone, CompactionStats as Compacted,
        FlushOutcome as FlushDone, RetentionStats as Deleted,
    },
    meta::is_unowned_log_dir as is_nobodys_log_dir,
};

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
