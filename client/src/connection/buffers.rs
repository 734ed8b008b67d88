//! Reuses the buffers of large frames once the program has dropped their records. The allocator would return their pages
//! to the kernel, and faulting in new ones costs more than reading from the socket.

use std::{collections::VecDeque, time::Duration};

use bytes::BytesMut;

/// The allocator reuses the memory of smaller frames.
const FRAME_BYTES_MIN: usize = 64 << 10;
/// How far a read may go beyond a large frame's length.
const AHEAD_BYTES: usize = 4 << 10;
/// The most that one connection's kept buffers hold.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// A connection that receives nothing for this long frees its kept buffers.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(1);

/// The unused ends of earlier buffers, oldest first, each with the size of the whole buffer.
#[derive(Default)]
pub(super) struct Buffers {
    kept: VecDeque<(BytesMut, usize)>,
    kept_bytes: usize,
}

impl Buffers {
    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Gives the frame that has begun in `buffer` room for all its bytes, if it is large. Returns how many bytes to read at
    /// most, because those of the next frame may have to be copied.
    pub(super) fn make_room(&mut self, buffer: &mut BytesMut) -> usize {
        let length = buffer.first_chunk().map_or(0, |length| u32::from_be_bytes(*length) as usize);
        if length < FRAME_BYTES_MIN {
            return FRAME_BYTES_MIN;
        }
        let room = length + AHEAD_BYTES;
        if buffer.capacity() < room && length <= KEPT_BYTES_MAX {
            let free = self.kept.iter_mut().position(|(kept, _)| kept.try_reclaim(room));
            // The frames of one peer differ a little.
            let new = || BytesMut::with_capacity(room + room / 8);
            let mut next = free.and_then(|at| self.take(at)).unwrap_or_else(new);
            next.extend_from_slice(buffer);
            *buffer = next;
        }
        room - buffer.len()
    }

    /// Call it after a frame has left `buffer`.
    pub(super) fn keep(&mut self, buffer: &mut BytesMut, frame_bytes: usize) {
        if frame_bytes < FRAME_BYTES_MIN {
            return;
        }
        let ahead = BytesMut::from(&buffer[..]);
        let mut kept = std::mem::replace(buffer, ahead);
        kept.clear();
        let bytes = frame_bytes + kept.capacity();
        self.kept.push_back((kept, bytes));
        self.kept_bytes += bytes;
        while self.kept_bytes > KEPT_BYTES_MAX {
            self.take(0);
        }
    }

    fn take(&mut self, at: usize) -> Option<BytesMut> {
        let (buffer, bytes) = self.kept.remove(at)?;
        self.kept_bytes -= bytes;
        Some(buffer)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const LENGTH: usize = 2 * FRAME_BYTES_MIN;

    /// Receives a frame of these bytes, and the length of the next one.
    fn receive(buffers: &mut Buffers, buffer: &mut BytesMut, byte: u8) -> Bytes {
        let length = u32::try_from(LENGTH).unwrap().to_be_bytes();
        if buffer.is_empty() {
            buffer.extend_from_slice(&length);
        }
        assert!(buffers.make_room(buffer) >= LENGTH + length.len());
        buffer.resize(length.len() + LENGTH, byte);
        buffer.extend_from_slice(&length);
        let frame = buffer.split_to(length.len() + LENGTH).freeze().split_off(length.len());
        buffers.keep(buffer, frame.len());
        assert_eq!(buffer[..], length);
        frame
    }

    #[test]
    fn a_buffer_is_reused_only_after_its_frame_is_dropped() {
        let (mut buffers, mut buffer) = Default::default();
        let [first, second] = [1, 2].map(|byte| receive(&mut buffers, &mut buffer, byte));
        drop(second);
        let third = receive(&mut buffers, &mut buffer, 3);
        assert_eq!(buffers.kept.len(), 2);
        assert!(first.iter().all(|byte| *byte == 1) && third.iter().all(|byte| *byte == 3));
    }

    #[test]
    fn frames_that_stay_in_use_do_not_grow_the_list() {
        let (mut buffers, mut buffer) = Default::default();
        let held: Vec<_> = (0..300).map(|_| receive(&mut buffers, &mut buffer, 0)).collect();
        assert!((1..=KEPT_BYTES_MAX / held[0].len()).contains(&buffers.kept.len()));
    }
}
