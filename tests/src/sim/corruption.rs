//! Bytes that arrive otherwise than they were sent: what the checksum of TCP lets through now and then. Only record batches are
//! changed. The rest of a frame has a checksum of its own, and a frame in which it is wrong ends its connection, which is
//! another fault.

use bytes::{Bytes, BytesMut};
use tidemark_protocol::batch::batches;

use super::{
    core::Core,
    message::{Message, Request, push},
};

/// The byte of a batch that has the lowest bits of its leader epoch.
const LEADER_EPOCH_LOW_AT: usize = 15;

/// Changes one of the batches in a message. Says whether there are any.
pub(super) fn corrupt(message: &mut Message, core: &mut Core) -> bool {
    let push = push(message);
    let (bytes, batch_bytes) = match (message, push) {
        (Message::Request(_, request), _) => match &mut **request {
            Request::Produce { batches, .. } => {
                let batch_bytes = batches.len();
                (batches, batch_bytes)
            }
            _ => return false,
        },
        (Message::Frames(bytes), Some(push))
            if !push.payload.is_empty() && bytes.ends_with(&push.payload) =>
        {
            (bytes, push.payload.len())
        }
        _ => return false,
    };
    flip(bytes, bytes.len() - batch_bytes, core);
    true
}

/// Changes one of the batches that begin at `first`.
fn flip(piece: &mut Bytes, first: usize, core: &mut Core) {
    let lengths: Vec<_> = batches(piece.slice(first..))
        .map_while(Result::ok)
        .map(|batch| batch.header.batch_bytes)
        .collect();
    let which = pick(lengths.len(), core);
    let begins: usize = lengths[..which].iter().sum();
    let mut bytes = BytesMut::from(&piece[..]);
    let batch = &mut bytes[first + begins..][..lengths[which]];
    if core.chance(250) && batch[LEADER_EPOCH_LOW_AT] > 0 {
        // Still a valid batch, as when a leader that was replaced overwrites what its socket reads.
        batch[LEADER_EPOCH_LOW_AT] -= 1;
    } else {
        batch[pick(batch.len(), core)] ^= 1 << pick(8, core);
    }
    *piece = bytes.freeze();
}

/// One of so many.
fn pick(count: usize, core: &mut Core) -> usize {
    usize::try_from(core.draw(0, count as u64 - 1)).expect("less than what was counted")
}
