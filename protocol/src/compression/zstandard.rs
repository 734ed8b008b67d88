//! Decompresses zstd without holding a large window and a large output at the same time.

use std::io::{self, Read};

use zstd::stream::read::Decoder;

use super::{Compression, CompressionError};
use crate::limits;

const CODEC: Compression = Compression::Zstd;
/// The largest window that RFC 8878 recommends to encoders: 8 MiB.
const COMMON_WINDOW_LOG_MAX: u32 = 23;

pub(super) fn decompress(input: &[u8], limit_bytes: usize) -> Result<Vec<u8>, CompressionError> {
    match CODEC.read_bounded(decoder(input, COMMON_WINDOW_LOG_MAX)?, input, limit_bytes) {
        // The crate's errors have no code, so data that is really malformed fails a second time.
        Err(CompressionError::Malformed { .. }) => with_large_window(input, limit_bytes),
        outcome => outcome,
    }
}

/// Measures the output first, and then decompresses in one step, in which the output serves as the window.
fn with_large_window(input: &[u8], limit_bytes: usize) -> Result<Vec<u8>, CompressionError> {
    let decoder = decoder(input, limits::BATCH_DECOMPRESSED_BYTES_MAX.ilog2())?;
    let measured =
        io::copy(&mut decoder.take((limit_bytes as u64).saturating_add(1)), &mut io::sink());
    let measured = measured.map_err(|error| CODEC.malformed(&error))?;
    let output_bytes = usize::try_from(measured).ok().filter(|bytes| *bytes <= limit_bytes);
    let output_bytes =
        output_bytes.ok_or(CompressionError::TooLarge { codec: CODEC, limit_bytes })?;
    zstd::bulk::decompress(input, output_bytes).map_err(|error| CODEC.malformed(&error))
}

fn decoder(input: &[u8], window_log_max: u32) -> Result<impl Read, CompressionError> {
    let mut decoder = Decoder::with_buffer(input).map_err(|error| CODEC.malformed(&error))?;
    decoder.window_log_max(window_log_max).map_err(|error| CODEC.malformed(&error))?;
    Ok(decoder)
}
