//! Appends with one system call, padded so that the page cache can use large folios.
//!
//! Linux gives a write the largest aligned folios that it fills. An unaligned 64 KiB batch
//! therefore gets about six, each of which is allocated, written back and freed separately. If the
//! write is padded with zeros to the next multiple of its length, it gets one, and the next batch
//! starts in a folio that already exists. See `docs/design/storage.md`.
//!
//! A sync writes the last padding to the device, and the next batch then overwrites it. So a write is
//! padded only if the zeros are a small part of what the file's syncs write.

use std::{
    fs::File,
    io::{self, IoSlice},
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use smallvec::SmallVec;

use super::ZEROS;

/// Shorter writes span too few pages to gain anything.
const PADDED_BYTES_MIN: u64 = 12 << 10;
/// Beyond this, writing the zeros costs more than the folios that it saves.
const ALIGNMENT_BYTES_MAX: u64 = 64 << 10;
/// Padding adds at most one byte to this many that a sync writes.
const SYNCED_BYTES_PER_ZERO: u64 = 8;

/// Decides how far the appends to one file are padded.
#[derive(Debug, Default)]
pub(super) struct Padding {
    /// The bytes appended since the last sync began, and between it and the one before.
    unsynced_bytes: AtomicU64,
    last_sync_bytes: AtomicU64,
}

impl Padding {
    /// Notes an append, and returns the end of its padding.
    pub(super) fn append(&self, range: &Range<u64>) -> u64 {
        let bytes = range.end - range.start;
        let unsynced = self.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let next_sync_bytes = unsynced.max(self.last_sync_bytes.load(Ordering::Relaxed));
        let end = padded_end(range);
        if (end - range.end) * SYNCED_BYTES_PER_ZERO <= next_sync_bytes { end } else { range.end }
    }

    pub(super) fn begin_sync(&self) {
        let bytes = self.unsynced_bytes.swap(0, Ordering::Relaxed);
        self.last_sync_bytes.store(bytes, Ordering::Relaxed);
    }
}

/// Writes `parts` to `range`, and zeros behind them up to `zeros_end`.
pub(super) fn write(
    file: &File,
    range: Range<u64>,
    parts: &[&[u8]],
    zeros_end: u64,
) -> io::Result<()> {
    let mut slices: SmallVec<[_; 4]> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let zeros = usize::try_from(zeros_end - range.end).expect("less than the alignment");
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

    #[test]
    fn padding_is_a_small_part_of_what_syncs_write_and_stays_where_they_are_rare() {
        for bytes in [12_500, 15_700, 40_000, 65_000, 300_000] {
            for appends_per_sync in [1, 2, 5, 100] {
                let (padding, mut end, mut zeros_end) = (Padding::default(), 0, 0);
                for sync in 0..50 {
                    for _ in 0..appends_per_sync {
                        let range = end..end + bytes;
                        let padded = padding.append(&range);
                        if appends_per_sync == 100 && sync > 0 {
                            assert_eq!(padded, padded_end(&range));
                        }
                        (end, zeros_end) = (range.end, zeros_end.max(padded));
                    }
                    padding.begin_sync();
                    let zeros = zeros_end - end;
                    assert!(zeros <= appends_per_sync * bytes / 8, "{appends_per_sync} of {bytes}");
                }
            }
        }
    }
}
