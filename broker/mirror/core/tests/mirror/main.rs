//! The decisions of a copy, and the Kafka requests and responses.

#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod adoption;
mod copy;
mod decisions;
mod formats;
mod session;
mod verdict;
mod wire;

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    batch::{BatchBuilder, Compression, stamp},
};

/// One batch, with a record for each letter.
fn batch(base_offset: Offset, epoch: u32, letters: &str) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for letter in letters.bytes() {
        builder.push(0, None, Some(&[letter]), &[]);
    }
    let mut bytes = builder.build().unwrap().to_vec();
    stamp(&mut bytes, base_offset, epoch);
    bytes.into()
}
