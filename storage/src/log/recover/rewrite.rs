//! Makes recovered bytes dirty again, so that they can be flushed.

use std::ops::Range;

use crate::{
    disk::{Disk, DiskError, DiskFile, pages},
    segment::OpenFile,
};

/// Bytes that are written again at a time.
const REWRITE_BYTES: u64 = 1 << 20;

/// Writes the same bytes again, so that the next flush is certain to write them to disk.
///
/// A failed flush of an earlier process may have left pages that count as clean but are not on
/// disk. They can be read, but no flush would write them, and a power loss would lose them. If the
/// write fails, as on a full disk whose file system never overwrites in place, the log does not
/// open: it could claim that such bytes are durable.
pub(super) fn write_again<D: Disk>(file: &OpenFile<D>, range: Range<u64>) -> Result<(), DiskError> {
    let mut buffer = Vec::new();
    let mut at = range.start;
    while at < range.end {
        // At most `REWRITE_BYTES`, so the cast is safe.
        buffer.resize((range.end - at).min(REWRITE_BYTES) as usize, 0);
        let piece = at..at + buffer.len() as u64;
        at = piece.end;
        if copy_in_place(file, piece.start, &mut buffer)? {
            continue;
        }
        // The scan has quarantined the batches in unreadable pages.
        for page in pages(piece) {
            buffer.resize(usize::try_from(page.end - page.start).expect("a page"), 0);
            copy_in_place(file, page.start, &mut buffer)?;
        }
    }
    Ok(())
}

/// Returns `false` if the bytes are unreadable.
fn copy_in_place<D: Disk>(
    file: &OpenFile<D>,
    position: u64,
    buffer: &mut [u8],
) -> Result<bool, DiskError> {
    match file.file.read_at(position, buffer) {
        Err(error) if error.is_unreadable() => Ok(false),
        read => read.and_then(|()| file.file.write_at(position, buffer)).map(|()| true),
    }
}
