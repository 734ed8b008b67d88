//! Appends with one system call, padded so that the page cache can use large folios.
//!
//! Linux gives a write the largest aligned folios that it fills. An unaligned 64 KiB batch
//! therefore gets about six, each of which is allocated, written back and freed separately. If the
//! write is padded with zeros to the next multiple of its length, it gets one, and the next batch
//! starts in a folio that already exists. See `docs/design/storage.md`.

use std::{
    fs::File,
    io::{self, IoSlice},
    ops::Range,
};

use smallvec::SmallVec;

use super::ZEROS;

/// Shorter writes span too few pages to gain anything.
const PADDED_BYTES_MIN: u64 = 12 << 10;
/// Beyond this, writing the zeros costs more than the folios that it saves.
const ALIGNMENT_BYTES_MAX: u64 = 64 << 10;

/// Writes `parts` to `range`, and zeros behind them up to `allocated_bytes` at most.
pub(super) fn write(
    file: &File,
    range: Range<u64>,
    parts: &[&[u8]],
    allocated_bytes: u64,
) -> io::Result<()> {
    let mut slices: SmallVec<[_; 4]> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let zeros = padded_end(&range).min(allocated_bytes) - range.end;
    let zeros = usize::try_from(zeros).expect("less than the alignment");
    let pieces = (0..zeros).step_by(ZEROS.len());
    slices.extend(pieces.map(|from| IoSlice::new(&ZEROS[..ZEROS.len().min(zeros - from)])));
    let (mut rest, mut offset) = (&mut slices[..], range.start);
    while offset < range.end {
        let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, rest, offset))?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut rest, written);
        offset += written as u64;
    }
    Ok(())
}

fn padded_end(range: &Range<u64>) -> u64 {
    let bytes = range.end - range.start;
    let alignment = bytes.next_power_of_two().min(ALIGNMENT_BYTES_MAX);
    let begins_folio = range.start.next_multiple_of(alignment) < range.end;
    if bytes >= PADDED_BYTES_MIN && begins_folio {
        range.end.next_multiple_of(alignment)
    } else {
        range.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_writes_that_begin_a_folio_are_padded() {
        for (range, end) in [
            (4_000..4_200, 4_200),
            (0..16_000, 16_384),
            (65_000..130_000, 131_072),
            (66_000..106_000, 106_000),
            (10..1_000_000, 1 << 20),
        ] {
            assert_eq!(padded_end(&range), end, "{range:?}");
        }
    }
}
