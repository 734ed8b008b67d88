//! How much a connection reads at a time.
//!
//! A door makes room for one request, which is all that most peers have sent. From a peer that is further ahead the connection
//! takes several: they then share one read, one write to the log, one flush and one packet of answers.

use bytes::BytesMut;

/// Most bytes of one read. More would have left the processor's cache before they are checked and written.
pub(super) const READ_BYTES_MAX: usize = 256 << 10;
/// A read that fills the room of a few small requests says nothing about the peer.
const AHEAD_BYTES_MIN: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct ReadSize {
    /// The room that the last read had.
    room_bytes: usize,
    is_peer_ahead: bool,
    /// The buffer before, for as long as the peer is ahead. New memory costs more in page faults than a read into it.
    spare: BytesMut,
}

impl ReadSize {
    /// Called before each read.
    pub(super) fn make_room(&mut self, buffer: &mut BytesMut) {
        let room = |buffer: &BytesMut| buffer.capacity() - buffer.len();
        if self.is_peer_ahead && buffer.len() < READ_BYTES_MAX {
            // Twice what is read, so that the door finds room for the rest of the last request and need not copy it.
            let wanted = 2 * READ_BYTES_MAX - buffer.len();
            if !buffer.try_reclaim(wanted) && room(buffer) < READ_BYTES_MAX {
                // Requests may still wait for their shard, and refer to this one.
                self.spare.reserve(2 * READ_BYTES_MAX);
                self.spare.extend_from_slice(buffer);
                std::mem::swap(buffer, &mut self.spare);
                self.spare.clear();
            }
        }
        self.room_bytes = room(buffer);
    }

    pub(super) fn has_read(&mut self, bytes: usize) {
        self.is_peer_ahead = bytes >= self.room_bytes.clamp(AHEAD_BYTES_MIN, READ_BYTES_MAX / 2);
        if !self.is_peer_ahead {
            self.spare = BytesMut::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_that_fills_the_buffer_gets_a_larger_one() {
        for (room, read, grows) in
            [(72_000, 64_000, false), (8_000, 8_000, false), (72_000, 72_000, true)]
        {
            let (mut size, mut buffer) = (ReadSize::default(), BytesMut::with_capacity(room));
            size.make_room(&mut buffer);
            size.has_read(read);
            size.make_room(&mut buffer);
            assert_eq!(buffer.capacity() >= READ_BYTES_MAX, grows, "{read} of {room}");
        }
    }

    #[test]
    fn two_buffers_take_turns_while_requests_hold_one() {
        let (mut size, mut buffer) = (ReadSize::default(), BytesMut::new());
        size.has_read(READ_BYTES_MAX);
        let (mut places, mut held) = (Vec::new(), BytesMut::new());
        for round in 0..6 {
            let begun = buffer.to_vec();
            size.make_room(&mut buffer);
            assert_eq!(buffer, begun);
            places.push(buffer.as_ptr());
            buffer.resize(READ_BYTES_MAX + 20, round);
            held = buffer.split_to(READ_BYTES_MAX + 10);
            assert!(round == 0 || size.spare.try_reclaim(2 * READ_BYTES_MAX));
        }
        assert_eq!(places[..4], places[2..]);
        drop(held);

        size.has_read(100);
        assert!(!size.spare.try_reclaim(1), "a peer that is not ahead has one buffer");
    }
}
