//! A file of the overlay: a real file that is only read, and the pages that differ from it.

use std::{
    collections::BTreeMap,
    fs::File,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;

use crate::disk::{DiskError, DiskFile, Operation, PAGE_BYTES, Result};

/// Bytes that are zeroed or test-read at a time.
const STEP_BYTES: u64 = 256 << 10;

/// Clones are handles to the same file.
#[derive(Clone, Debug)]
pub(crate) struct OverlayFile(Arc<Mutex<Content>>);

#[derive(Debug)]
struct Content {
    real_path: PathBuf,
    /// So many bytes come from the real file. Zeros follow.
    real_len: u64,
    len: u64,
    /// The changed pages, by their position.
    pages: BTreeMap<u64, Vec<u8>>,
}

impl OverlayFile {
    /// The real file at `path`, which has `len` bytes.
    pub(super) fn over(path: &Path, len: u64) -> Self {
        Self::new(path, len, len)
    }

    /// A file that exists only in memory.
    pub(super) fn zeros(path: &Path, len: u64) -> Self {
        Self::new(path, 0, len)
    }

    fn new(path: &Path, real_len: u64, len: u64) -> Self {
        let content = Content { real_path: path.to_owned(), real_len, len, pages: BTreeMap::new() };
        Self(Arc::new(Mutex::new(content)))
    }

    pub(super) fn shrink(&self, len: u64) {
        let mut content = self.content();
        content.len = content.len.min(len);
        content.real_len = content.real_len.min(len);
        content.pages.retain(|start, _| *start < len);
        if let Some(page) = content.pages.get_mut(&page_start(len)) {
            page[index(len % PAGE_BYTES)..].fill(0);
        }
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        // Its only panics are range checks, which precede all changes.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Content {
    fn check(&self, offset: u64, bytes: usize) {
        assert!(offset + bytes as u64 <= self.len, "a range is within the file");
    }

    /// Reads zeros beyond the end.
    fn read(&self, offset: u64, into: &mut [u8]) -> Result<()> {
        let end = offset + into.len() as u64;
        let (real, zeros) = into.split_at_mut(index(self.real_len.clamp(offset, end) - offset));
        zeros.fill(0);
        if !real.is_empty() {
            File::open(&self.real_path)
                .and_then(|file| file.read_exact_at(real, offset))
                .map_err(|source| DiskError::from_io(Operation::Read, &self.real_path, source))?;
        }
        for (start, page) in self.pages.range(page_start(offset)..end) {
            let (from, to) = (offset.max(*start), end.min(start + PAGE_BYTES));
            into[index(from - offset)..index(to - offset)]
                .copy_from_slice(&page[index(from - start)..index(to - start)]);
        }
        Ok(())
    }
}

impl DiskFile for OverlayFile {
    fn len(&self) -> u64 {
        self.content().len
    }

    fn grow(&self, len: u64) -> Result<()> {
        let mut content = self.content();
        content.len = content.len.max(len);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let mut content = self.content();
        content.check(offset, bytes.len());
        let first = page_start(offset);
        let end = (offset + bytes.len() as u64).next_multiple_of(PAGE_BYTES);
        let mut before = vec![0; index(end - first)];
        content.read(first, &mut before)?;
        let mut after = before.clone();
        after[index(offset - first)..][..bytes.len()].copy_from_slice(bytes);
        let page_bytes = index(PAGE_BYTES);
        let pages = before.chunks(page_bytes).zip(after.chunks(page_bytes));
        for (start, (before, after)) in (first..).step_by(page_bytes).zip(pages) {
            if before != after {
                content.pages.insert(start, after.to_vec());
            }
        }
        Ok(())
    }

    fn zero(&self, range: Range<u64>) -> Result<()> {
        steps(range).try_for_each(|(at, len)| self.write_at(at, &vec![0; len]))
    }

    /// A copy. If the read fails although [`DiskFile::populate_read`] succeeded, it has zeros, which
    /// fail every checksum.
    fn slice(&self, range: Range<u64>) -> Bytes {
        let mut bytes = vec![0; index(range.end - range.start)];
        if let Err(error) = self.read_at(range.start, &mut bytes) {
            tracing::error!(%error, "treating unreadable bytes as corrupt");
            bytes.fill(0);
        }
        bytes.into()
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<()> {
        let content = self.content();
        content.check(offset, into.len());
        content.read(offset, into)
    }

    fn sync(&self, _range: Range<u64>) -> Result<()> {
        Ok(())
    }

    fn populate_read(&self, range: Range<u64>) -> Result<()> {
        steps(range).try_for_each(|(at, len)| self.read_at(at, &mut vec![0; len]))
    }
}

/// The position and length of each step through a range.
fn steps(range: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
    let end = range.end;
    range.step_by(index(STEP_BYTES)).map(move |at| (at, index(STEP_BYTES.min(end - at))))
}

fn page_start(offset: u64) -> u64 {
    offset - offset % PAGE_BYTES
}

fn index(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a part of a buffer fits memory")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_copy_of_the_real_file(
            real_len in 0..10_000_usize,
            changes in prop::collection::vec((0..4_u8, 0..14_000_usize, 0..6_000_usize), 0..12),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            let real: Vec<u8> = (1..=251).cycle().take(real_len).collect();
            fs::write(&path, &real).unwrap();
            let (file, mut model) = (OverlayFile::over(&path, real_len as u64), real.clone());
            for ((kind, at, len), byte) in changes.into_iter().zip(1..) {
                let range = at.min(model.len())..(at + len).min(model.len());
                let in_file = range.start as u64..range.end as u64;
                prop_assert_eq!(&file.slice(in_file.clone()), &model[range.clone()]);
                match kind {
                    0 => {
                        model[range.clone()].fill(byte);
                        file.write_at(in_file.start, &model[range]).unwrap();
                    }
                    1 => {
                        model[range].fill(0);
                        file.zero(in_file).unwrap();
                    }
                    2 => {
                        model.truncate(at);
                        file.shrink(at as u64);
                    }
                    _ => {
                        model.resize(model.len().max(at), 0);
                        file.grow(at as u64).unwrap();
                    }
                }
            }
            prop_assert_eq!(file.slice(0..file.len()), model);
            prop_assert_eq!(fs::read(&path).unwrap(), real);
        }
    }

    #[test]
    fn only_changed_pages_take_memory() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut bytes) = (dir.path().join("file"), vec![7; 100_000]);
        fs::write(&path, &bytes).unwrap();
        let file = OverlayFile::over(&path, 100_000);
        bytes[50_000] = 8;
        file.write_at(0, &bytes).unwrap();
        assert_eq!(file.content().pages.len(), 1);
    }
}
