//! Damage that a failing disk or a stray command does to the files of the image.

use std::{
    cell::RefCell,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{FileImage, Image, Inode, InodeId, NameChange, ROOT, pages_of};
use crate::disk::PAGE_BYTES;

/// The parts of a file that cannot be read.
#[derive(Clone, Default)]
pub(super) struct Damage {
    unreadable: Vec<Range<u64>>,
    /// The length to which the file was truncated while it was open. Its handles still report the
    /// old length, as mappings do.
    truncated_to: Option<u64>,
    /// The unreadable bytes on which a read through a handle has failed.
    hit: RefCell<Vec<Range<u64>>>,
}

impl Damage {
    /// A write makes its bytes readable, and extends a truncated file.
    pub(super) fn written(&mut self, range: Range<u64>) {
        self.truncated_to = self.truncated_to.map(|len| len.max(range.end));
        self.cure(&range);
    }

    /// An allocation extends a truncated file with zeros.
    pub(super) fn grown(&mut self) {
        self.truncated_to = None;
    }

    fn cure(&mut self, range: &Range<u64>) {
        if self.unreadable.is_empty() {
            return;
        }
        let rest = |bad: &Range<u64>| {
            [bad.start..bad.end.min(range.start), bad.start.max(range.end)..bad.end]
        };
        for ranges in [&mut self.unreadable, self.hit.get_mut()] {
            *ranges = ranges.iter().flat_map(rest).filter(|it| !it.is_empty()).collect();
        }
    }
}

impl FileImage {
    /// The length that a listing shows.
    pub(super) fn stored_len(&self) -> u64 {
        self.damage.truncated_to.unwrap_or(self.len)
    }

    /// Drops the truncated part of a file once it is closed.
    pub(super) fn complete_truncation(&mut self) {
        if let Some(len) = self.damage.truncated_to.take_if(|_| self.open_count == 0) {
            self.shrink(len);
        }
    }

    pub(super) fn shrink(&mut self, len: u64) {
        self.len = len;
        let pages = usize::try_from(len.div_ceil(PAGE_BYTES)).expect("a file in memory");
        // On a real disk a power loss could bring back the old length until the new one is durable.
        // To keep this simple, the new length is durable at once.
        self.durable_len = self.durable_len.min(len);
        self.pages.truncate(pages);
        self.damage.cure(&(len..u64::MAX));
        if let (Some(page), used @ 1..) = (self.pages.last_mut(), len % PAGE_BYTES) {
            let used = usize::try_from(used).expect("less than a page");
            Arc::make_mut(&mut page.cached)[used..].fill(0);
            Arc::make_mut(&mut page.durable)[used..].fill(0);
        }
    }
}

impl Image {
    pub(in crate::disk::sim) fn flip_bit(
        &mut self,
        inode: InodeId,
        offset: u64,
        bit: u8,
        in_cache: bool,
    ) {
        let file = self.file_mut(inode);
        assert!(offset < file.len, "there is a byte to rot");
        for (page, within) in pages_of(&(offset..offset + 1)) {
            let page = &mut file.pages[page];
            Arc::make_mut(&mut page.durable)[within.start] ^= 1 << (bit % 8);
            if in_cache {
                Arc::make_mut(&mut page.cached)[within.start] ^= 1 << (bit % 8);
                // Memory does not rot here: the page was dropped and is read again.
                page.resident = false;
            }
        }
    }

    pub(in crate::disk::sim) fn make_unreadable(&mut self, inode: InodeId, range: Range<u64>) {
        let file = self.file_mut(inode);
        assert!(!range.is_empty() && range.end <= file.len, "there are bytes to make unreadable");
        file.damage.unreadable.push(range);
    }

    pub(in crate::disk::sim) fn unreadable(&self, inode: InodeId) -> &[Range<u64>] {
        &self.file(inode).damage.unreadable
    }

    pub(in crate::disk::sim) fn is_readable(&self, inode: InodeId, range: &Range<u64>) -> bool {
        let file = self.file(inode);
        let overlaps = |bad: &Range<u64>| bad.start < range.end && range.start < bad.end;
        range.is_empty()
            || range.end <= file.stored_len() && !file.damage.unreadable.iter().any(overlaps)
    }

    pub(in crate::disk::sim) fn note_failed_read(&self, inode: InodeId, range: &Range<u64>) {
        let Damage { unreadable, hit, .. } = &self.file(inode).damage;
        let mut hit = hit.borrow_mut();
        for bad in unreadable {
            let common = bad.start.max(range.start)..bad.end.min(range.end);
            if !common.is_empty() && !hit.contains(&common) {
                hit.push(common);
            }
        }
    }

    pub(in crate::disk::sim) fn failed_reads(&self, inode: InodeId) -> Vec<Range<u64>> {
        self.file(inode).damage.hit.borrow().clone()
    }

    pub(in crate::disk::sim) fn truncate(&mut self, inode: InodeId, len: u64) {
        let file = self.change(inode);
        assert!(len < file.stored_len(), "there are bytes to cut off");
        for (page, within) in pages_of(&(len..file.len)) {
            let page = &mut file.pages[page];
            Arc::make_mut(&mut page.cached)[within.clone()].fill(0);
            Arc::make_mut(&mut page.durable)[within].fill(0);
        }
        file.damage.truncated_to = Some(len);
        file.complete_truncation();
    }

    /// Removes a name from both images, and from the changes that a power loss could apply.
    pub(in crate::disk::sim) fn delete(&mut self, dir: InodeId, name: &str) {
        let inode = self.lookup(dir, name).expect("the name to delete exists");
        let mut unlinks = vec![NameChange::Unlink { dir, name: name.to_owned() }];
        self.unsynced_names.retain(|change| match change {
            NameChange::Link { inode: linked, .. } => *linked != inode,
            NameChange::Rename { from_dir, from_name, inode: moved, .. } if *moved == inode => {
                unlinks.push(NameChange::Unlink { dir: *from_dir, name: from_name.clone() });
                false
            }
            _ => true,
        });
        self.apply(&unlinks[0], false);
        for unlink in &unlinks {
            self.apply(unlink, true);
        }
        self.forget_unreachable();
    }

    /// All files with their lengths, sorted by path.
    pub(in crate::disk::sim) fn files(&self) -> Vec<(PathBuf, u64)> {
        let (mut files, mut pending) = (Vec::new(), vec![(Path::new("/").to_owned(), ROOT)]);
        while let Some((path, inode)) = pending.pop() {
            match &self.inodes[&inode] {
                Inode::File(file) => files.push((path, file.stored_len())),
                Inode::Dir { names, .. } => {
                    pending.extend(names.iter().map(|(name, inode)| (path.join(name), *inode)));
                }
            }
        }
        files.sort();
        files
    }
}
