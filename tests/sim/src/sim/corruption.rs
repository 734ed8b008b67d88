//! In-flight corruption, of the kind that occasionally slips past TCP's checksum. Only record
//! batches are corrupted. The rest of a frame has its own checksum, and a mismatch there closes the
//! connection, which is a separate fault.

use bytes::{Bytes, BytesMut};
use tidemark_protocol::{
    api::Api,
    batch::batches,
    frame::{Frame, FrameKind},
};

use super::{
    core::Core,
    message::{Message, frames, push},
};

/// The byte of a batch that has the lowest bits of its leader epoch.
const LEADER_EPOCH_LOW_AT: usize = 15;

/// Corrupts one of the batches in a message. Returns false if the message has none.
pub(super) fn corrupt(message: &mut Message, core: &mut Core) -> bool {
    let frame = push(message).or_else(|| frames(message, FrameKind::Request, Api::Produce).pop());
    let Some(Frame { payload, .. }) = frame else { return false };
    let has_batches = !payload.is_empty() && message.ends_with(&payload);
    if has_batches {
        flip(message, message.len() - payload.len(), core);
    }
    has_batches
}

/// Corrupts one of the batches that begin at byte `first`, or the other payload that a refusal has there.
fn flip(piece: &mut Bytes, first: usize, core: &mut Core) {
    let lengths: Vec<_> = batches(piece.slice(first..))
        .map_while(Result::ok)
        .map(|batch| batch.header.batch_bytes)
        .collect();
    let mut bytes = BytesMut::from(&piece[..]);
    if lengths.is_empty() {
        bytes[first + pick(piece.len() - first, core)] ^= 1 << pick(8, core);
        *piece = bytes.freeze();
        return;
    }
    let which = pick(lengths.len(), core);
    let begins: usize = lengths[..which].iter().sum();
    let batch = &mut bytes[first + begins..][..lengths[which]];
    if core.chance(250) && batch[LEADER_EPOCH_LOW_AT] > 0 {
        // The batch's CRC stays valid. This models a replaced leader that overwrites a buffer while
        // its socket still reads from it.
        batch[LEADER_EPOCH_LOW_AT] -= 1;
    } else {
        batch[pick(batch.len(), core)] ^= 1 << pick(8, core);
    }
    *piece = bytes.freeze();
}

/// Draws an index below `count`.
fn pick(count: usize, core: &mut Core) -> usize {
    usize::try_from(core.draw(0, count as u64 - 1)).expect("it is below `count`")
}
