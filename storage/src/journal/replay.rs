//! Replays the journal of a process that did not shut down cleanly. It runs before any log is
//! opened, needs no cluster metadata, and may be interrupted and repeated.
//!
//! Every page boundary of every file is examined for a frame, so the order of the files does not
//! matter and a bad frame hides no other. Only one frame is in flight at a time. A missing frame is
//! therefore a torn write if it is the last one, and corruption if a later one exists or the commit
//! mark covers it.
//!
//! Without its state file, all intact frames of the journal are replayed. Those before the tail only
//! write again what the segments already have.

use std::{collections::BTreeMap, panic::resume_unwind, path::Path, thread};

use bytes::Bytes;

use super::{
    commit_mark::CommitMark,
    files::{ACCEPT_LOSS_FILE, CORRUPT_DIR, DIR, MARKER_FILE, STATE_FILE, StoredState, file_path},
    format::{self, Entry, HEADER_BYTES, padded},
};
use crate::{
    DataDir,
    disk::{Disk, DiskError, DiskFile, PAGE_BYTES, pages},
    error::OpenError,
    log::restore::{Restored, restore_or_defer},
    state_file::{self, Kind},
};

const STATE_BYTES_MAX: usize = 64 << 10;

/// What the replay of a journal did. All zero after a clean shutdown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    pub frames: u64,
    /// The size of the entries in those frames.
    pub bytes: u64,
    /// Frames that were durable, and are corrupt now.
    pub corrupt_frames: u64,
    pub(crate) logs: Vec<Restored>,
    /// A file of the journal is corrupt, missing, too short or unreadable.
    pub(crate) has_lost_files: bool,
    /// There was no usable state file, so only the commit mark could tell a corrupt frame from an
    /// outdated one.
    pub(crate) is_unchecked: bool,
}

impl Replayed {
    /// The number of logs that were written to.
    pub fn log_count(&self) -> usize {
        self.logs.len()
    }

    /// Whether entries may have been lost.
    pub fn is_damaged(&self) -> bool {
        self.corrupt_frames > 0 || self.has_lost_files
    }
}

/// Writes all entries to their segments and syncs those, on up to `threads` threads. The journal
/// itself is left unchanged. It fails if a file of the journal is damaged, unless `may_salvage` or
/// the operator has accepted the loss.
pub(crate) fn replay<D: Disk>(
    data_dir: &DataDir<D>,
    threads: usize,
    may_salvage: bool,
) -> Result<Replayed, OpenError> {
    let (disk, root) = (data_dir.disk(), data_dir.root());
    let mut faults = Vec::new();
    let stored = state_file::read(disk, &root.join(STATE_FILE), Kind::Journal, STATE_BYTES_MAX);
    let stored: Option<StoredState> = match stored {
        Err(error) if error.is_damage() => {
            faults.push(error);
            None
        }
        stored => stored?,
    };
    let mut files = Vec::new();
    if let Some(state) = &stored {
        for (number, bytes) in state.file_bytes.iter().enumerate() {
            files.push(load(disk, &file_path(root, number), *bytes, &mut faults)?);
        }
    } else if disk.exists(&root.join(DIR))? {
        // The journal was being created or removed, or its state file was deleted.
        for entry in disk.list(&root.join(DIR))?.into_iter().filter(|entry| !entry.is_dir) {
            let path = root.join(DIR).join(entry.name);
            files.push(load(disk, &path, entry.bytes, &mut Vec::new())?);
        }
    }
    let is_deleted = stored.is_none() && files.is_empty() && was_deleted(data_dir)?;
    let has_lost_files = is_deleted || !faults.is_empty();
    for fault in faults {
        if !may_salvage && !disk.exists(&root.join(ACCEPT_LOSS_FILE))? {
            return Err(with_cure(fault));
        }
        tracing::error!(%fault, "the journal is damaged; replaying what is left of it");
    }
    let is_unchecked = stored.is_none() && !files.is_empty();
    let mark = CommitMark::read(disk, root)?;
    let state = stored.unwrap_or_else(|| {
        // A file begins with a frame, never with the contents of a record.
        let of_frame = || files.iter().find_map(|file| format::run_id(file));
        let run_id = mark.as_ref().map(|mark| mark.run_id).or_else(of_frame).unwrap_or(0);
        StoredState { run_id, tail: 0, file_bytes: Vec::new() }
    });
    let frames: BTreeMap<u64, &[u8]> = files.iter().flat_map(|file| frames(file, &state)).collect();
    let mark = mark.filter(|mark| mark.run_id == state.run_id);
    let tail = (!is_unchecked).then_some(state.tail);
    let mut replayed = Replayed {
        frames: frames.len() as u64,
        bytes: frames.values().map(|body| body.len() as u64).sum(),
        corrupt_frames: missing_frames(&frames, tail, mark),
        logs: Vec::new(),
        has_lost_files,
        is_unchecked,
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

/// Whether the last process left a journal, of which no file exists now. That does not stop the
/// start: deleting the journal is one way for an operator to accept its loss.
fn was_deleted<D: Disk>(data_dir: &DataDir<D>) -> Result<bool, DiskError> {
    // An earlier release replays the journal without removing the marker.
    let was_deleted = data_dir.disk().exists(&data_dir.root().join(MARKER_FILE))?
        && !data_dir.is_marked_clean()?;
    if was_deleted {
        tracing::error!(
            "the journal was deleted after a crash; records that the segments lack are repaired from other replicas, or lost if there are none"
        );
    }
    Ok(was_deleted)
}

/// How many committed frames from the tail on are not among `frames`. `tail` is that of the state file.
fn missing_frames(
    frames: &BTreeMap<u64, &[u8]>,
    tail: Option<u64>,
    mark: Option<CommitMark>,
) -> u64 {
    let marked = mark.map(|mark| mark.needed);
    let Some(tail) = tail.or(marked.as_ref().map(|marked| marked.start)) else { return 0 };
    let found_end = frames.keys().next_back().map_or(0, |last| last.saturating_add(1));
    let end = found_end.max(marked.map_or(0, |marked| marked.end));
    end.saturating_sub(tail).saturating_sub(frames.range(tail..).count() as u64)
}

/// Adds to the error for a journal that cannot be read at all what the operator can do.
fn with_cure(error: OpenError) -> OpenError {
    let (path, reason) = match error {
        OpenError::Damaged { path, reason } => (path, reason),
        OpenError::Disk(DiskError::Io { path, source, .. }) => (path, source.to_string()),
        other => return other,
    };
    let reason = format!(
        "{reason}. The journal may hold acknowledged records. Restore it, or create an empty file \
         `{ACCEPT_LOSS_FILE}` in the data directory to start with what is left of it. The rest is \
         then lost"
    );
    OpenError::Damaged { path, reason }
}

/// What is left of a file, with zeros for unreadable pages. Adds to `faults` if that is not all.
fn load<D: Disk>(
    disk: &D,
    path: &Path,
    bytes: u64,
    faults: &mut Vec<OpenError>,
) -> Result<Bytes, DiskError> {
    let mut fault = |reason| faults.push(OpenError::Damaged { path: path.to_owned(), reason });
    let file = match disk.open(path, 0) {
        Err(error) if error.is_not_found() || error.is_unreadable() => {
            fault(error.to_string());
            return Ok(Bytes::new());
        }
        other => other?,
    };
    if file.len() < bytes {
        fault(format!("it has {} of its {bytes} bytes", file.len()));
    }
    let all = 0..bytes.min(file.len());
    match file.populate_read(all.clone()) {
        Err(error) if error.is_unreadable() => fault(error.to_string()),
        populated => return populated.map(|()| file.slice(all)),
    }
    let mut readable = Vec::new();
    for page in pages(all) {
        let at = readable.len();
        readable.resize(usize::try_from(page.end).expect("it was mapped"), 0);
        match file.read_at(page.start, &mut readable[at..]) {
            Err(error) if error.is_unreadable() => readable[at..].fill(0),
            read => read?,
        }
    }
    Ok(readable.into())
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
