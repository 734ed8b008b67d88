//! Chooses a file from the listing of a node's disk, and damages it.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use tidemark_protocol::NodeId;
use tidemark_storage::{
    disk::{Disk as _, PAGE_BYTES, SimDisk},
    log_dir_owner,
};

use super::model::DamageScope;
use crate::sim::{node::root, segments::segments, shape::Damage, trace::Who, world::World};

const SECTOR_BYTES: u64 = 512;
const FILE_BYTES_MAX: usize = 64 << 20;
const SEGMENT: &str = "topics/.log";
const JOURNAL: &str = "journal/";
/// How a journal frame begins: this magic, the run id, the sequence number and the body's length.
const FRAME_MAGIC: &[u8] = b"TDMJ";
const FRAME_HEADER_BYTES: u64 = 32;

/// A file, and the range of its bytes that are in use.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) path: PathBuf,
    pub(super) bytes: Range<u64>,
}

impl World {
    /// Damages a random file. With a probability of `records_per_mille` in a thousand, it chooses
    /// only among segments and journal files.
    pub(super) fn damage_file(&mut self, id: NodeId, records_per_mille: u64) {
        let disk = self.nodes[&id].disk.clone();
        let mut by_kind = by_kind(disk.files().into_iter().map(|(path, _)| path));
        if self.core.chance(records_per_mille) {
            by_kind.retain(|kind, _| [SEGMENT, JOURNAL].contains(&kind.as_str()));
        }
        let kinds: Vec<_> = by_kind.into_iter().collect();
        if kinds.is_empty() {
            return;
        }
        let (kind, paths) = self.core.random.pick(&kinds);
        let mut target = self.choose_target(&disk, kind, paths);
        let mut damage = *self.core.random.pick(&self.shape.damages);
        if target.bytes.is_empty() {
            damage = Damage::Deletion;
        }
        let is_up = self.nodes[&id].is_up();
        // A running broker finds damage only by scrubbing segments. It does not read the other
        // files, or notice that an open file was deleted.
        let needs_start = !is_up || kind != SEGMENT || damage == Damage::Deletion;
        if damage == Damage::Deletion && !is_up && self.core.chance(200) {
            let dirs: Vec<_> = target.path.ancestors().take_while(|it| *it != root()).collect();
            target.path = self.core.random.pick(&dirs).to_path_buf();
        }
        self.set_file_damaged(id, &target.path, needs_start);
        self.apply_damage(id, &target, damage);
    }

    /// Tells the oracles that a file or a directory is about to be damaged.
    pub(super) fn set_file_damaged(&mut self, id: NodeId, path: &Path, needs_start: bool) {
        self.set_damaged(id, scope_of(&self.nodes[&id].disk, path), needs_start);
    }

    /// Chooses the bytes to damage. It prefers the oldest and the newest records, which recovery
    /// treats differently from the others.
    fn choose_target(&mut self, disk: &SimDisk, kind: &str, paths: &[PathBuf]) -> Target {
        let mut path = self.core.random.pick(paths);
        let mut siblings = paths.iter().filter(|it| it.parent() == path.parent());
        match (kind, self.core.draw(0, 2)) {
            (SEGMENT, 0) => path = siblings.next().expect("it is its own sibling"),
            (SEGMENT, 1) => path = siblings.next_back().expect("it is its own sibling"),
            (JOURNAL, 0 | 1) => {
                let frames = frames(disk, paths);
                if !frames.is_empty() {
                    return self
                        .core
                        .random
                        .pick(&frames[frames.len().saturating_sub(4)..])
                        .clone();
                }
            }
            _ => {}
        }
        let used = content(disk, path).iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        Target { path: path.clone(), bytes: 0..used as u64 }
    }

    /// Flips several bits of the target. In a segment, they are aimed at its batches.
    fn flip_several(&mut self, id: NodeId, Target { path, bytes }: &Target) {
        let disk = &self.nodes[&id].disk;
        let mut siblings = path.parent().into_iter().flat_map(|dir| segments(disk, dir));
        let segment = siblings.find(|segment| segment.path == *path);
        let mut batches = segment.map_or(Vec::new(), |segment| segment.batches(disk));
        batches.retain(|batch| bytes.contains(&batch.bytes.start));
        if batches.is_empty() {
            for _ in 0..self.core.draw(2, 4) {
                let (at, bit) = (self.core.draw(bytes.start, bytes.end - 1), self.draw_bit());
                self.flip_bit(id, path, at, bit);
            }
        } else {
            let first = self.choose_batch(&batches);
            self.flip_batches(id, path, &batches[first..]);
        }
    }

    pub(super) fn apply_damage(&mut self, id: NodeId, target: &Target, damage: Damage) {
        let (disk, Target { path, bytes }) = (self.nodes[&id].disk.clone(), target);
        let at = self.core.draw(bytes.start, bytes.end.max(1) - 1);
        self.core.figures.fault(damage.name());
        self.core.note(Who::Node(id), "damage", [at, 0], || {
            format!("{}: {} at {at} of {bytes:?}", damage.name(), path.display())
        });
        match damage {
            Damage::Flip => {
                let bit = self.draw_bit();
                self.flip_bit(id, path, at, bit);
            }
            Damage::Flips => self.flip_several(id, target),
            Damage::Truncation => disk.truncate(path, if self.core.chance(200) { 0 } else { at }),
            Damage::Deletion => disk.delete(path),
            Damage::ReadError => {
                let start = at - at % SECTOR_BYTES;
                let end = start + SECTOR_BYTES * self.core.draw(1, 16);
                disk.make_unreadable(path, start.max(bytes.start)..end.min(bytes.end));
            }
        }
        if self.core.chance(700) {
            disk.evict();
        }
    }
}

/// Groups files by their kind, so that a choice among the groups does not favour common files.
pub(super) fn by_kind(paths: impl Iterator<Item = PathBuf>) -> BTreeMap<String, Vec<PathBuf>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for path in paths {
        groups.entry(kind_of(&path)).or_default().push(path);
    }
    groups
}

/// The path below the data directory, without topic, partition and numbers.
fn kind_of(path: &Path) -> String {
    let below = path.strip_prefix(root()).unwrap_or(path).iter();
    let mut parts: Vec<_> = below.map(|part| part.to_string_lossy()).collect();
    if parts[0] == "topics" && parts.len() > 3 {
        parts.drain(1..3);
    }
    parts.join("/").replace(|it: char| it.is_ascii_digit(), "")
}

pub(super) fn scope_of(disk: &SimDisk, path: &Path) -> DamageScope {
    let below = path.strip_prefix(root()).unwrap_or(path);
    match below.iter().next().and_then(|top| top.to_str()) {
        Some("topics") => {
            let dir = root().join(below.iter().take(3).collect::<PathBuf>());
            log_dir_owner(disk, &dir)
                .ok()
                .flatten()
                .map_or(DamageScope::AllPartitions, DamageScope::Partition)
        }
        Some("journal" | "journal-state") => DamageScope::AllPartitions,
        Some("metadata") => DamageScope::Metadata,
        Some("checkpoint") => DamageScope::Checkpoint,
        Some("format") => DamageScope::Everything,
        _ => DamageScope::Nothing,
    }
}

/// The content of a file, which is empty if the file cannot be read.
fn content(disk: &SimDisk, path: &Path) -> Vec<u8> {
    disk.read_file(path, FILE_BYTES_MAX).ok().flatten().unwrap_or_default()
}

/// The file and the bytes of the newest frame in a node's journal.
pub(in crate::sim) fn newest_frame(disk: &SimDisk) -> Option<(PathBuf, Range<u64>)> {
    let paths = disk.files().into_iter().map(|(path, _)| path);
    let paths: Vec<_> = paths.filter(|path| kind_of(path) == JOURNAL).collect();
    frames(disk, &paths).pop().map(|frame| (frame.path, frame.bytes))
}

/// The frames in the files of a journal, oldest first.
fn frames(disk: &SimDisk, paths: &[PathBuf]) -> Vec<Target> {
    let mut frames = BTreeMap::new();
    for path in paths {
        let content = content(disk, path);
        let pages = content.chunks_exact(usize::try_from(PAGE_BYTES).expect("a page"));
        for (page, start) in pages.zip((0..).map(|at| at * PAGE_BYTES)) {
            let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, it| sum << 8 | u64::from(*it));
            if page.starts_with(FRAME_MAGIC) {
                let end = start + FRAME_HEADER_BYTES + number(&page[20..24]);
                let bytes = start..end.min(content.len() as u64);
                frames.insert(number(&page[12..20]), Target { path: path.clone(), bytes });
            }
        }
    }
    frames.into_values().collect()
}
