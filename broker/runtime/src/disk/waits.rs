//! Tracks the operations that wait for the disk. A hung disk returns no error, so only their age
//! shows it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The waits of one node, in monotonic milliseconds. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct DiskWaits(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// When each pending operation began. There is at most one for each thread.
    pending_ms: Vec<u64>,
    synced_ms: Option<u64>,
}

/// An operation, which is pending until this is dropped.
#[derive(Debug)]
pub struct DiskWait {
    waits: DiskWaits,
    began_ms: u64,
    has_synced: bool,
}

impl DiskWaits {
    pub fn begin(&self, now_ms: u64) -> DiskWait {
        self.lock().pending_ms.push(now_ms);
        DiskWait { waits: self.clone(), began_ms: now_ms, has_synced: false }
    }

    /// When the oldest pending operation began.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.lock().pending_ms.iter().copied().min()
    }

    /// When the newest successful fsync began.
    pub fn synced_ms(&self) -> Option<u64> {
        self.lock().synced_ms
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DiskWait {
    /// Ends the wait for an fsync.
    pub fn end(mut self, has_synced: bool) {
        self.has_synced = has_synced;
    }
}

impl Drop for DiskWait {
    fn drop(&mut self) {
        let mut state = self.waits.lock();
        let index = state.pending_ms.iter().position(|it| *it == self.began_ms);
        state.pending_ms.swap_remove(index.expect("`begin` has added it"));
        state.synced_ms = state.synced_ms.max(self.has_synced.then_some(self.began_ms));
    }
}
