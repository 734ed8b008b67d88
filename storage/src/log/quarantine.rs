//! The `quarantine` file: offsets whose bytes are corrupt on disk.
//!
//! Reads of these offsets are rejected, and operators can see them. Corruption that is missing from
//! the list is found again by the next read. Listed offsets are always rejected, however, so they
//! must be removed from the file before other batches are written at the same offsets.

use std::{
    ops::Range,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use tidemark_protocol::Offset;

use super::{Shared, StateFiles};
use crate::{
    disk::{Disk, DiskError},
    error::OpenError,
    file_names::QUARANTINE_FILE,
    state_file::{self, Kind},
};

const QUARANTINE_BYTES_MAX: usize = 1 << 20;

/// Adds a range and merges it with those that it touches. Returns the merged range.
pub(super) fn add<D: Disk>(shared: &Shared<D>, range: Range<Offset>) -> Range<Offset> {
    add_locked(shared, &shared.state_files(), range)
}

/// Like [`add`], for a reader, which runs beside truncations. `is_current` says whether the damaged
/// segment is still part of the log. It is called under the lock that [`clip`] takes, so the range
/// cannot outlive a truncation and reject the batches that are written next.
pub(super) fn add_if<D: Disk>(
    shared: &Shared<D>,
    range: Range<Offset>,
    is_current: impl FnOnce() -> bool,
) -> Option<Range<Offset>> {
    let state_files = shared.state_files();
    is_current().then(|| add_locked(shared, &state_files, range))
}

fn add_locked<D: Disk>(
    shared: &Shared<D>,
    state_files: &StateFiles,
    range: Range<Offset>,
) -> Range<Offset> {
    let mut ranges = Vec::clone(&shared.quarantine.load());
    let merged = merge(&mut ranges, range);
    if !state_files.deleted
        && let Err(error) = write(shared, &ranges)
    {
        tracing::warn!(%error, "cannot save the list of corrupt offsets");
    }
    shared.quarantine.store(Arc::new(ranges));
    merged
}

/// Notes that a range is damaged on disk and whole in memory. This process refuses nothing for it: a
/// read from disk will find the damage once memory has let go of it. The next process quarantines it.
pub(super) fn add_only_in_memory<D: Disk>(shared: &Shared<D>, range: Range<Offset>) {
    change_only_in_memory(shared, |ranges| {
        merge(ranges, range);
    });
}

/// Notes that the disk has a range whole, whatever was said of it before.
pub(super) fn is_stored<D: Disk>(shared: &Shared<D>, range: &Range<Offset>) {
    if !shared.only_in_memory.load().is_empty() {
        change_only_in_memory(shared, |ranges| {
            ranges.retain(|other| other.start < range.start || range.end < other.end);
        });
    }
}

fn change_only_in_memory<D: Disk>(
    shared: &Shared<D>,
    change: impl FnOnce(&mut Vec<Range<Offset>>),
) {
    let state_files = shared.state_files();
    let mut ranges = Vec::clone(&shared.only_in_memory.load());
    change(&mut ranges);
    if ranges == **shared.only_in_memory.load() {
        return;
    }
    shared.only_in_memory.store(Arc::new(ranges));
    if !state_files.deleted
        && let Err(error) = write(shared, &shared.quarantine.load())
    {
        tracing::warn!(%error, "cannot save the list of corrupt offsets");
    }
}

/// Removes offsets outside `kept` from the list. They are not in the log any more, and other
/// batches may be written there.
///
/// # Errors
///
/// If the file can neither be replaced nor removed.
pub(super) fn clip<D: Disk>(shared: &Shared<D>, kept: &Range<Offset>) -> Result<(), DiskError> {
    let state_files = shared.state_files();
    if is_empty(shared) {
        return Ok(());
    }
    let served = Arc::new(clipped(&shared.only_in_memory.load(), kept));
    let is_served_same = shared.only_in_memory.swap(Arc::clone(&served)) == served;
    let ranges = shared.quarantine.load();
    let clipped = clipped(&ranges, kept);
    if clipped == **ranges && is_served_same {
        return Ok(());
    }
    if !state_files.deleted
        && let Err(error) = write(shared, &clipped)
    {
        tracing::warn!(%error, "deleting the list of corrupt offsets: it cannot be saved");
        remove(shared)?;
    }
    shared.quarantine.store(Arc::new(clipped));
    Ok(())
}

/// Like [`clip`], for the offsets below the log start. Nothing is written there again, so this need
/// not wait for a reader that is about to add a range, or for a flush that holds the lock.
pub(super) fn clip_below<D: Disk>(shared: &Shared<D>, start: Offset) -> Result<(), DiskError> {
    if is_empty(shared) { Ok(()) } else { clip(shared, &(start..Offset::MAX)) }
}

fn is_empty<D: Disk>(shared: &Shared<D>) -> bool {
    shared.quarantine.load().is_empty() && shared.only_in_memory.load().is_empty()
}

/// Removes offsets that a journal replay has rewritten from the list of the closed log in `dir`.
pub(super) fn lift<D: Disk>(
    disk: &D,
    dir: &Path,
    restored: impl Iterator<Item = Range<Offset>>,
) -> Result<(), DiskError> {
    let path = dir.join(QUARANTINE_FILE);
    let stored = state_file::read_cache(disk, &path, Kind::Quarantine, QUARANTINE_BYTES_MAX);
    let Some(stored): Option<Vec<Range<Offset>>> = stored else { return Ok(()) };
    let left = restored.fold(stored.clone(), |left, range| without(&left, &range));
    if left == stored { Ok(()) } else { state_file::write(disk, &path, Kind::Quarantine, &left) }
}

/// The list of the closed log in `dir`.
pub(super) fn stored<D: Disk>(
    disk: &D,
    dir: &Path,
) -> Result<Option<Vec<Range<Offset>>>, OpenError> {
    state_file::read(disk, &dir.join(QUARANTINE_FILE), Kind::Quarantine, QUARANTINE_BYTES_MAX)
}

/// Adds a range to the list of the closed log in `dir`.
pub(super) fn add_stored<D: Disk>(
    disk: &D,
    dir: &Path,
    range: Range<Offset>,
) -> Result<(), DiskError> {
    let mut ranges = stored(disk, dir).ok().flatten().unwrap_or_default();
    merge(&mut ranges, range);
    state_file::write(disk, &dir.join(QUARANTINE_FILE), Kind::Quarantine, &ranges)
}

/// Replaces the file with what is known now.
pub(super) fn save<D: Disk>(shared: &Shared<D>) -> Result<(), DiskError> {
    let _alone = shared.state_files();
    write(shared, &shared.quarantine.load())
}

/// Removes offsets that a repair has rewritten. After an error nothing is removed.
pub(super) fn repaired<D: Disk>(
    shared: &Shared<D>,
    range: &Range<Offset>,
) -> Result<(), DiskError> {
    let _alone = shared.state_files();
    let left = without(&shared.quarantine.load(), range);
    let served = Arc::new(without(&shared.only_in_memory.load(), range));
    let served_before = shared.only_in_memory.swap(served);
    write(shared, &left).inspect_err(|_| shared.only_in_memory.store(served_before))?;
    shared.quarantine.store(Arc::new(left));
    Ok(())
}

/// All offsets of the log that are known to be damaged on disk, in order.
pub(super) fn all<D: Disk>(shared: &Shared<D>) -> Vec<Range<Offset>> {
    let mut ranges = Vec::clone(&shared.quarantine.load());
    for range in shared.only_in_memory.load().iter() {
        merge(&mut ranges, range.clone());
    }
    let log = shared.log_start.load(Ordering::Acquire)..shared.log_end.load(Ordering::Acquire);
    clipped(&ranges, &log)
}

fn without(ranges: &[Range<Offset>], gone: &Range<Offset>) -> Vec<Range<Offset>> {
    [clipped(ranges, &(0..gone.start)), clipped(ranges, &(gone.end..Offset::MAX))].concat()
}

fn clipped(ranges: &[Range<Offset>], kept: &Range<Offset>) -> Vec<Range<Offset>> {
    let within = |range: &Range<Offset>| range.start.max(kept.start)..range.end.min(kept.end);
    ranges.iter().map(within).filter(|range| !range.is_empty()).collect()
}

/// The first offset of the log that is known to be damaged on disk, if there is one.
pub(super) fn first<D: Disk>(shared: &Shared<D>) -> Option<Offset> {
    let log_start = shared.log_start.load(Ordering::Acquire);
    let first_in = |ranges: &[Range<Offset>]| {
        let range = ranges.iter().find(|range| range.end > log_start)?;
        Some(range.start.max(log_start))
    };
    let (refused, served) = (shared.quarantine.load(), shared.only_in_memory.load());
    let first = first_in(&refused).into_iter().chain(first_in(&served)).min()?;
    (first < shared.log_end.load(Ordering::Acquire)).then_some(first)
}

/// Reads the file when the log is opened.
pub(super) fn load<D: Disk>(shared: &Shared<D>) {
    let path = shared.path(QUARANTINE_FILE);
    let ranges: Option<Vec<Range<Offset>>> =
        state_file::read_cache(shared.disk(), &path, Kind::Quarantine, QUARANTINE_BYTES_MAX);
    let mut merged = Vec::new();
    for range in ranges.unwrap_or_default().into_iter().filter(|range| !range.is_empty()) {
        merge(&mut merged, range);
    }
    shared.quarantine.store(Arc::new(merged));
}

/// Stores these ranges, and those that are intact only in memory.
fn write<D: Disk>(shared: &Shared<D>, ranges: &[Range<Offset>]) -> Result<(), DiskError> {
    let mut all = ranges.to_vec();
    for range in shared.only_in_memory.load().iter() {
        merge(&mut all, range.clone());
    }
    if shared.is_fenced() {
        // The rest will never be durable, and recovery would take it for a lost end.
        all = clipped(&all, &(0..shared.flushed.load(Ordering::Acquire)));
    }
    state_file::write(shared.disk(), &shared.path(QUARANTINE_FILE), Kind::Quarantine, &all)
}

fn remove<D: Disk>(shared: &Shared<D>) -> Result<(), DiskError> {
    match shared.disk().unlink(&shared.path(QUARANTINE_FILE)) {
        Err(error) if !error.is_not_found() => return Err(error),
        _ => {}
    }
    shared.disk().sync_dir(&shared.dir)
}

/// Merges a range into ordered, disjoint ones. Returns the merged range.
fn merge(ranges: &mut Vec<Range<Offset>>, range: Range<Offset>) -> Range<Offset> {
    let first = ranges.partition_point(|other| other.end < range.start);
    let last = ranges.partition_point(|other| other.start <= range.end);
    let mut merged = range;
    for other in ranges.drain(first..last) {
        merged = merged.start.min(other.start)..merged.end.max(other.end);
    }
    ranges.insert(first, merged.clone());
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_become_one() {
        let mut ranges = Vec::new();
        for range in [10..20, 40..50, 60..70, 20..25, 0..5] {
            merge(&mut ranges, range);
        }
        assert_eq!(ranges, [0..5, 10..25, 40..50, 60..70]);
        assert_eq!(merge(&mut ranges, 24..60), 10..70);
        assert_eq!(ranges, [0..5, 10..70]);
    }
}
