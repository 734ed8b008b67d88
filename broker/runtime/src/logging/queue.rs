//! The lines that wait for the log's thread.
//!
//! Invariants:
//! - Adding a line never waits for the output. A line that does not fit is dropped whole, and counted.
//! - Lines are written in the order in which they were added, each with one call.

use std::{
    io::{self, Write},
    mem,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Most bytes that wait. As many again may be in the hands of the log's thread.
const BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    text: Vec<u8>,
    dropped: u64,
    is_writing: bool,
}

impl Queue {
    /// Waits for lines, and writes all that are queued. `report` gets the number of dropped lines,
    /// if there are any, and may add a line.
    pub(super) fn write_next(&self, output: &mut impl Write, report: impl FnOnce(u64)) {
        let State { text, dropped, .. } = {
            let waited = self.changed.wait_while(self.lock(), |state| state.is_empty());
            let mut state = waited.unwrap_or_else(PoisonError::into_inner);
            mem::replace(&mut *state, State { is_writing: true, ..State::default() })
        };
        // The nodes of a test cluster share one pipe, which keeps only short writes whole.
        for line in text.split_inclusive(|&byte| byte == b'\n') {
            // There is nowhere to report that the log cannot be written.
            output.write_all(line).ok();
        }
        if dropped > 0 {
            report(dropped);
        }
        self.lock().is_writing = false;
        self.changed.notify_all();
    }

    /// Waits until all lines are written, or for `timeout`.
    pub(super) fn drain(&self, timeout: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), timeout, is_busy));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_empty(&self) -> bool {
        self.text.is_empty() && self.dropped == 0
    }
}

/// The subscriber writes each event with one call.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.text.len() + line.len() > BYTES_MAX {
            state.dropped += 1;
        } else {
            state.text.extend_from_slice(line);
        }
        self.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_beyond_the_limit_are_dropped_whole_and_counted() {
        let queue = Queue::default();
        let line = format!("{}\n", "x".repeat(BYTES_MAX / 3));
        for _ in 0..5 {
            (&queue).write_all(line.as_bytes()).unwrap();
        }
        (&queue).write_all(b"short\n").unwrap();
        let mut output = Vec::new();
        queue.write_next(&mut output, |dropped| {
            (&queue).write_all(format!("dropped {dropped}\n").as_bytes()).unwrap();
        });
        queue.write_next(&mut output, |dropped| panic!("{dropped} more were dropped"));
        assert!(output == format!("{line}{line}short\ndropped 3\n").into_bytes());
    }
}
