//! Removes the torn tail of a log, and keeps a copy of it. Damage can pass for a torn write, and
//! can hide the intact batches after it.

use std::{path::PathBuf, sync::Arc};

use tidemark_protocol::Offset;

use crate::{
    disk::{Disk, DiskError, DiskFile, PAGE_BYTES},
    file_names::TORN_DIR,
    log::Shared,
    segment::{OpenFile, Segment, log_path},
    walk::Walk,
};

/// Bytes that are searched at a time.
const WINDOW_BYTES: u64 = 1 << 20;
/// Most bytes of a torn tail that one file keeps.
const KEPT_BYTES_MAX: u64 = 64 << 20;

/// The size of a torn tail that was removed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cleared {
    pub bytes: u64,
    pub batches: u64,
}

/// What is copied to `torn/` before a tail is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keep {
    Nothing,
    /// Its beginning, if the disk has space.
    Beginning,
    /// All of it, because it may have been durable. Without space, it is not removed.
    Everything,
}

/// Overwrites everything after a segment's end with zeros, durably.
pub(super) fn clear<D: Disk>(
    shared: &Shared<D>,
    segment: &Segment<D>,
    file: &Arc<OpenFile<D>>,
    keep: Keep,
) -> Result<Cleared, DiskError> {
    let from = segment.end();
    let Some(end) = last_nonzero(file, from)? else { return Ok(Cleared::default()) };
    let (batches, end_of_batches) = whole_batches(file, from);
    // A batch may end with zeros, also one that was not found.
    let end = end.max(end_of_batches);
    let kept_end = file.file.len().min(end + PAGE_BYTES);
    let copy = |start: u64| {
        let bytes = file.file.slice(start..kept_end.min(start + KEPT_BYTES_MAX));
        let name = format!("{:020}-{start}.tail", segment.base);
        shared.disk().write_file(&torn_dir(shared)?.join(name), &bytes)
    };
    match keep {
        Keep::Everything => {
            let mut parts = 0..(kept_end - from).div_ceil(KEPT_BYTES_MAX);
            parts.try_for_each(|part| copy(from + part * KEPT_BYTES_MAX))?;
        }
        Keep::Beginning => match copy(from) {
            Err(error) if error.is_full() => {
                tracing::warn!(%error, "cannot keep a copy of a torn tail");
            }
            copied => copied?,
        },
        Keep::Nothing => {}
    }
    tracing::warn!(
        segment = %segment.path().display(), position = from, bytes = end - from, batches,
        "removing a torn write after the end of the log"
    );
    file.file.zero(from..end)?;
    file.file.sync(from..end)?;
    Ok(Cleared { bytes: end - from, batches })
}

/// Overwrites everything after a segment's end with zeros, durably, even if it reads as zeros
/// already. If a truncation was interrupted by a failed flush, the zeros may only be in the page
/// cache, and a power loss would bring back the removed batches.
pub(super) fn clear_always<D: Disk>(
    segment: &Segment<D>,
    file: &OpenFile<D>,
) -> Result<(), DiskError> {
    let rest = segment.end()..file.file.len();
    file.file.zero(rest.clone())?;
    file.file.sync(rest)
}

/// Removes segments after the end of the log. Moves them to `torn/` if `keep` is true, and deletes
/// them otherwise.
pub(super) fn set_aside<D: Disk>(
    shared: &Shared<D>,
    bases: &[Offset],
    keep: bool,
) -> Result<(), DiskError> {
    let disk = shared.disk();
    for &base in bases {
        let path = log_path(&shared.dir, base);
        tracing::warn!(segment = %path.display(), "removing a segment that the log does not need");
        match disk.unlink(&path.with_extension("index")) {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
        if keep {
            disk.rename(&path, &log_path(&torn_dir(shared)?, base))?;
        } else {
            disk.unlink(&path)?;
        }
    }
    if bases.is_empty() { Ok(()) } else { disk.sync_dir(&shared.dir) }
}

fn torn_dir<D: Disk>(shared: &Shared<D>) -> Result<PathBuf, DiskError> {
    let dir = shared.path(TORN_DIR);
    match shared.disk().create_dir(&dir) {
        Ok(()) | Err(DiskError::Exists { .. }) => Ok(dir),
        Err(error) => Err(error),
    }
}

/// The end of the last byte after `from` that is not zero.
fn last_nonzero<D: Disk>(file: &OpenFile<D>, from: u64) -> Result<Option<u64>, DiskError> {
    let (mut start, len) = (from, file.file.len());
    let mut last = None;
    while start < len {
        let end = len.min(start + WINDOW_BYTES);
        file.file.populate_read(start..end)?;
        let window = file.file.slice(start..end);
        if let Some(end) = end_of_content(&window) {
            last = Some(start + end as u64);
        }
        start = end;
    }
    Ok(last)
}

/// The end of the last byte that is not zero. Nearly all are, and whole pages of them are compared
/// many times as fast as single bytes.
fn end_of_content(window: &[u8]) -> Option<usize> {
    const ZEROS: &[u8] = &[0; 4096];
    let mut end = window.len();
    for page in window.rchunks(ZEROS.len()) {
        let start = end - page.len();
        if *page != ZEROS[..page.len()] {
            return page.iter().rposition(|byte| *byte != 0).map(|last| start + last + 1);
        }
        end = start;
    }
    None
}

/// The number of intact batches from `from` on, and the end of the last one.
fn whole_batches<D: Disk>(file: &Arc<OpenFile<D>>, from: u64) -> (u64, u64) {
    let mut walk = Walk::new(Arc::clone(file), from, file.file.len(), true);
    let (mut count, mut end) = (0, from);
    while let Ok(Some(header)) = walk.peek() {
        let is_intact = walk.batch(&header).is_ok_and(|batch| batch.verify_crc().is_ok());
        walk.skip(&header);
        if is_intact {
            count += 1;
            end = walk.position();
        }
    }
    (count, end)
}
