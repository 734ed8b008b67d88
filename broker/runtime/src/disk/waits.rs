//! Tracks the operations that wait for the disk. A hung disk returns no error, so only their age
//! shows it. A busy disk has old ones too, but keeps writing.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Large flushes write this much at a time. A disk that writes less in `stall_timeout` makes no progress.
const STEP_BYTES: u64 = 2 << 20;

/// The waits of one node, in monotonic milliseconds. Clones share them.
#[derive(Clone, Debug)]
pub struct DiskWaits {
    state: Arc<Mutex<State>>,
    step_bytes: u64,
}

#[derive(Debug, Default)]
struct State {
    /// When each pending operation began. There is at most one for each thread.
    pending_ms: Vec<u64>,
    synced_ms: Option<u64>,
    /// When the disk last had written another `step_bytes`, and what it has written since.
    progress_ms: u64,
    written_bytes: u64,
}

/// An operation, which is pending until this is dropped.
#[derive(Debug)]
pub struct DiskWait {
    waits: DiskWaits,
    began_ms: u64,
    has_synced: bool,
}

impl Default for DiskWaits {
    fn default() -> Self {
        Self::with_step_bytes(STEP_BYTES)
    }
}

impl DiskWaits {
    pub fn with_step_bytes(step_bytes: u64) -> Self {
        Self { state: Arc::default(), step_bytes }
    }

    pub fn step_bytes(&self) -> u64 {
        self.step_bytes
    }

    /// Notes bytes that the device has written.
    pub fn wrote(&self, bytes: u64, now_ms: u64) {
        let mut state = self.lock();
        state.written_bytes += bytes;
        if state.written_bytes >= self.step_bytes {
            (state.progress_ms, state.written_bytes) = (now_ms, 0);
        }
    }

    pub fn begin(&self, now_ms: u64) -> DiskWait {
        self.lock().pending_ms.push(now_ms);
        DiskWait { waits: self.clone(), began_ms: now_ms, has_synced: false }
    }

    /// Since when an operation has been pending without any progress of the disk.
    pub fn stalled_since_ms(&self) -> Option<u64> {
        let state = self.lock();
        state.pending_ms.iter().min().map(|began_ms| state.progress_ms.max(*began_ms))
    }

    /// When the newest successful fsync began.
    pub fn synced_ms(&self) -> Option<u64> {
        self.lock().synced_ms
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_step_counts_as_progress() {
        let waits = DiskWaits::with_step_bytes(100);
        let wait = waits.begin(10);
        waits.wrote(99, 20);
        assert_eq!(waits.stalled_since_ms(), Some(10));
        waits.wrote(1, 30);
        assert_eq!(waits.stalled_since_ms(), Some(30));
        wait.end(true);
        assert_eq!(waits.stalled_since_ms(), None);
    }
}
