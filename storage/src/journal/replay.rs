//! Replays the journal of a process that did not shut down cleanly. It runs before any log is
//! opened, needs no cluster metadata, and may be interrupted and repeated.
//!
//! Every page boundary of every file is examined for a frame, so the order of the files does not
//! matter and a bad frame hides no other. Only one frame is in flight at a time. A missing frame is
//! therefore a torn write if it is the last one, and corruption if a later one exists.

use std::{collections::BTreeMap, panic::resume_unwind, path::Path, thread};

use bytes::Bytes;

use super::{
    files::{CORRUPT_DIR, STATE_FILE, StoredState, file_path},
    format::{self, Entry, HEADER_BYTES, padded},
};
use crate::{
    DataDir,
    disk::{Disk, DiskFile, PAGE_BYTES},
    error::OpenError,
    log::restore::{Restored, restore_or_defer},
    state_file::{self, Kind},
};

const STATE_BYTES_MAX: usize = 64 << 10;

/// What the replay of a journal did. All zero after a clean shutdown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replayed {
    pub frames: u64,
    /// The size of the entries in those frames.
    pub bytes: u64,
    /// Frames that were durable, and are corrupt now.
    pub corrupt_frames: u64,
    pub(crate) logs: Vec<Restored>,
}

impl Replayed {
    /// The number of logs that were written to.
    pub fn log_count(&self) -> usize {
        self.logs.len()
    }
}

/// Writes all entries to their segments and syncs those, on up to `threads` threads. The journal
/// itself is left unchanged.
pub(crate) fn replay<D: Disk>(
    data_dir: &DataDir<D>,
    threads: usize,
) -> Result<Replayed, OpenError> {
    let (disk, root) = (data_dir.disk(), data_dir.root());
    let state = state_file::read(disk, &root.join(STATE_FILE), Kind::Journal, STATE_BYTES_MAX);
    let Some(state): Option<StoredState> = state.map_err(with_cure)? else {
        return Ok(Replayed::default());
    };
    let files = state.file_bytes.iter().enumerate();
    let files = files.map(|(number, bytes)| load(disk, &file_path(root, number), *bytes));
    let files = files.collect::<Result<Vec<_>, _>>().map_err(with_cure)?;
    let frames: BTreeMap<u64, &[u8]> = files.iter().flat_map(|file| frames(file, &state)).collect();
    let expected =
        frames.keys().next_back().map_or(0, |last| (last - state.tail).saturating_add(1));
    let mut replayed = Replayed {
        frames: frames.len() as u64,
        bytes: frames.values().map(|body| body.len() as u64).sum(),
        corrupt_frames: expected - frames.len() as u64,
        logs: Vec::new(),
    };
    let mut by_log: BTreeMap<(&str, u32), Vec<&[u8]>> = BTreeMap::new();
    for mut body in frames.into_values() {
        while let Some(Entry { header, encoded, .. }) = Entry::parse(&mut body) {
            by_log.entry((header.topic, header.log.partition.partition)).or_default().push(encoded);
        }
        replayed.corrupt_frames += u64::from(!body.is_empty());
    }
    if replayed.corrupt_frames > 0 {
        tracing::error!(
            corrupt_frames = replayed.corrupt_frames, kept_in = %root.join(CORRUPT_DIR).display(),
            "the journal is corrupt; records that the segments lack are repaired from other replicas, or lost if there are none"
        );
    }
    let logs: Vec<_> = by_log.into_iter().collect();
    replayed.logs = in_parallel(&logs, threads, |((topic, partition), entries)| {
        restore_or_defer(disk, &data_dir.log_dir(topic, *partition), entries)
    })?;
    Ok(replayed)
}

/// Adds to the error for a journal that cannot be read at all what the operator can do.
fn with_cure(error: OpenError) -> OpenError {
    let OpenError::Damaged { path, reason } = error else { return error };
    let reason = format!(
        "{reason}. The journal may hold acknowledged records. Restore it, or delete `{STATE_FILE}` in \
         the data directory to start without them. They are then lost unless other replicas have them"
    );
    OpenError::Damaged { path, reason }
}

fn load<D: Disk>(disk: &D, path: &Path, bytes: u64) -> Result<Bytes, OpenError> {
    let damaged = |reason| OpenError::Damaged { path: path.to_owned(), reason };
    let file = match disk.open(path, 0) {
        Err(error) if error.is_not_found() => return Err(damaged("it is missing".to_owned())),
        other => other?,
    };
    if file.len() < bytes {
        return Err(damaged(format!("it has {} of its {bytes} bytes", file.len())));
    }
    file.populate_read(0..bytes).map_err(|error| damaged(error.to_string()))?;
    Ok(file.slice(0..bytes))
}

/// The intact frames in a file from the tail on, with their sequence numbers.
fn frames<'a>(mut file: &'a [u8], state: &StoredState) -> Vec<(u64, &'a [u8])> {
    let mut frames = Vec::new();
    while !file.is_empty() {
        let frame = format::parse_frame(file, state.run_id, state.tail);
        let step = frame.map_or(PAGE_BYTES, |(_, body)| padded(HEADER_BYTES + body.len()));
        frames.extend(frame);
        file = usize::try_from(step).ok().and_then(|step| file.get(step..)).unwrap_or_default();
    }
    frames
}

/// Runs `work` for each item and collects the results that are not `None`, in order.
fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<Option<R>, OpenError> + Sync,
) -> Result<Vec<R>, OpenError> {
    let run = |items: &[T]| -> Result<Vec<R>, OpenError> {
        items.iter().filter_map(|item| work(item).transpose()).collect()
    };
    if threads <= 1 || items.len() <= 1 {
        return run(items);
    }
    thread::scope(|scope| {
        let chunks = items.chunks(items.len().div_ceil(threads));
        let spawn = |chunk| (chunk, thread::Builder::new().spawn_scoped(scope, move || run(chunk)));
        let mut results = Vec::new();
        for (chunk, thread) in chunks.map(spawn).collect::<Vec<_>>() {
            results.extend(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic))?,
                Err(_no_thread) => run(chunk)?,
            });
        }
        Ok(results)
    })
}
