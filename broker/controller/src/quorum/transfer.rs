//! Chunked transfer of the leader's snapshot to another controller. Each acknowledgement requests
//! the next chunk.
//!
//! A snapshot may be tens of megabytes and shares its connection with heartbeats, so it must not be
//! sent in one message. Lost chunks are retransmitted. A stalled transfer is aborted, and the
//! library starts another. The receiver installs a snapshot only when it is complete and its
//! checksums match.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    snapshots::SNAPSHOT_BYTES_MAX,
    wire::{Ack, Part},
};

/// Bytes of a snapshot in one message.
const PART_BYTES: usize = 1 << 20;
/// Ticks without an acknowledgement after which a part is sent again.
const RESEND_TICKS: u32 = 10;
/// Ticks without an acknowledgement after which a transfer is aborted.
const GIVE_UP_TICKS: u32 = 10 * RESEND_TICKS;

/// Snapshots being sent, by the receiver's Raft id.
#[derive(Debug, Default)]
pub(super) struct Outgoing(BTreeMap<u64, Sending>);

#[derive(Debug)]
struct Sending {
    end: u64,
    bytes: Bytes,
    /// Bytes that the receiver has acknowledged.
    at: u64,
    ticks_since_ack: u32,
}

/// The next step of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Send(Part),
    Done,
    GivenUp,
}

impl Outgoing {
    /// Starts a transfer and cancels any other to the same controller.
    pub(super) fn begin(&mut self, to: u64, end: u64, bytes: Bytes) -> Part {
        let sending = Sending { end, bytes, at: 0, ticks_since_ack: 0 };
        let part = sending.part();
        self.0.insert(to, sending);
        part
    }

    pub(super) fn acknowledged(&mut self, from: u64, ack: Ack) -> Option<Progress> {
        let sending = self.0.get_mut(&from).filter(|sending| sending.end == ack.end)?;
        if ack.bytes == sending.bytes.len() as u64 {
            self.0.remove(&from);
            return Some(Progress::Done);
        }
        // A repeated or late acknowledgement requests a part that has been sent already.
        let is_new = ack.bytes > sending.at || (ack.bytes == 0 && sending.at > 0);
        if !is_new || ack.bytes > sending.bytes.len() as u64 {
            return None;
        }
        sending.at = ack.bytes;
        sending.ticks_since_ack = 0;
        Some(Progress::Send(sending.part()))
    }

    /// Returns the parts to send again and the transfers that were aborted.
    pub(super) fn tick(&mut self) -> Vec<(u64, Progress)> {
        let mut due = Vec::new();
        for (to, sending) in &mut self.0 {
            sending.ticks_since_ack += 1;
            if sending.ticks_since_ack >= GIVE_UP_TICKS {
                due.push((*to, Progress::GivenUp));
            } else if sending.ticks_since_ack.is_multiple_of(RESEND_TICKS) {
                due.push((*to, Progress::Send(sending.part())));
            }
        }
        self.0.retain(|_, sending| sending.ticks_since_ack < GIVE_UP_TICKS);
        due
    }

    pub(super) fn receivers(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    pub(super) fn stop(&mut self, to: u64) -> bool {
        self.0.remove(&to).is_some()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Sending {
    fn part(&self) -> Part {
        let at = usize::try_from(self.at).expect("at most the length of the snapshot");
        let until = self.bytes.len().min(at + PART_BYTES);
        Part {
            end: self.end,
            total_bytes: self.bytes.len() as u64,
            at: self.at,
            bytes: self.bytes[at..until].to_vec(),
        }
    }
}

/// A snapshot being received.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// Sender, term, end and length of the snapshot.
    which: Option<(u64, u64, u64, u64)>,
    bytes: Vec<u8>,
}

impl Incoming {
    /// Adds a part. Returns the acknowledgement for the sender and, once it is complete, the
    /// snapshot.
    pub(super) fn take(&mut self, from: u64, term: u64, part: &Part) -> (Ack, Option<Bytes>) {
        let which = (from, term, part.end, part.total_bytes);
        if self.which != Some(which) {
            self.clear();
            // A transfer starts with the first part, and its length is bounded.
            if part.at != 0 || part.total_bytes > SNAPSHOT_BYTES_MAX as u64 {
                return (Ack { end: part.end, bytes: 0 }, None);
            }
            self.which = Some(which);
        }
        let room = part.total_bytes - self.bytes.len() as u64;
        if part.at == self.bytes.len() as u64 && part.bytes.len() as u64 <= room {
            self.bytes.extend_from_slice(&part.bytes);
        }
        let ack = Ack { end: part.end, bytes: self.bytes.len() as u64 };
        if ack.bytes < part.total_bytes {
            return (ack, None);
        }
        let whole = std::mem::take(&mut self.bytes);
        self.clear();
        (ack, Some(whole.into()))
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
