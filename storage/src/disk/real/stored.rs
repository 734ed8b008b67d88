//! Reads from the disk with direct I/O, bypassing the page cache.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt};

use bytes::Bytes;

use super::platform;
use crate::disk::PAGE_BYTES;

/// What direct reads must be aligned to: their memory, their place in the file, and their length.
/// No common disk asks for more.
const ALIGNMENT: u64 = PAGE_BYTES;

/// Copies a range of the file. `None`: direct reads are unavailable.
pub(super) fn read(file: &File, range: Range<u64>) -> io::Result<Option<Bytes>> {
    let Some(direct) = platform::open_direct(file) else { return Ok(None) };
    let from = range.start - range.start % ALIGNMENT;
    let until = range.end.next_multiple_of(ALIGNMENT);
    let len = |bytes: u64| usize::try_from(bytes).expect("it fits memory");
    let mut buffer = vec![0; len(until - from + ALIGNMENT)];
    let begin = buffer.as_ptr().align_offset(len(ALIGNMENT));
    let wanted = begin + len(range.end - from);
    let mut end = begin;
    while end < wanted {
        let into = &mut buffer[end..begin + len(until - from)];
        match direct.read_at(into, from + (end - begin) as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => end += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(Bytes::from(buffer).slice(begin + len(range.start - from)..wanted)))
}
