//! Defers responses so that they share a packet with those of the next read.
//!
//! Sending a packet of responses costs the broker a tenth as much as a full read, and wakes the
//! peer. A peer that has sent more than one read's worth is not waiting for them yet.

use crate::read_buffer::READ_BYTES_MAX;

/// Maximum number of further reads for which a response is deferred. Each takes about 200 µs.
const DEFERRALS_MAX: u8 = 3;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Whether the last read reached the maximum read size.
    is_read_full: bool,
    deferrals: u8,
}

impl Backlog {
    /// `received_bytes` includes the remainder of the previous read.
    pub(super) fn has_read(&mut self, received_bytes: usize) {
        self.is_read_full = received_bytes >= READ_BYTES_MAX;
    }

    /// Whether to read again before sending responses. It is called once per event, so responses
    /// are sent after any event other than a read. They are also sent while requests are in flight:
    /// responses that wait for an fsync or for followers are already late, and arrive in batches
    /// anyway. `unread_bytes` is a system call.
    pub(super) fn defers(
        &mut self,
        is_answered: bool,
        unread_bytes: impl FnOnce() -> usize,
    ) -> bool {
        let defers = std::mem::take(&mut self.is_read_full)
            && is_answered
            && self.deferrals < DEFERRALS_MAX
            && unread_bytes() >= READ_BYTES_MAX;
        self.deferrals = if defers { self.deferrals + 1 } else { 0 };
        defers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defers_after(backlog: &mut Backlog, read_bytes: usize, unread_bytes: usize) -> bool {
        backlog.has_read(read_bytes);
        backlog.defers(true, || unread_bytes)
    }

    #[test]
    fn a_peer_that_stays_ahead_gets_its_replies_after_every_fourth_read() {
        let mut backlog = Backlog::default();
        let sent = (1..=9).filter(|_| !defers_after(&mut backlog, READ_BYTES_MAX, 1 << 20));
        assert_eq!(sent.collect::<Vec<_>>(), [4, 8]);
    }

    #[test]
    fn replies_wait_only_for_a_read_that_will_be_full() {
        let mut backlog = Backlog::default();
        assert!(!defers_after(&mut backlog, READ_BYTES_MAX, READ_BYTES_MAX - 1));
        assert!(!defers_after(&mut backlog, 100, 1 << 20));
        assert!(defers_after(&mut backlog, READ_BYTES_MAX, READ_BYTES_MAX));
        assert!(
            !backlog.defers(true, || 1 << 20),
            "the connection did not read, as during a pause"
        );
        backlog.has_read(READ_BYTES_MAX);
        assert!(!backlog.defers(false, || 1 << 20), "a request waits for its flush");
    }
}
