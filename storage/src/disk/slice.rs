//! Bytes of a file that can be used in two ways: read in memory, or sent from the file without a
//! copy.

use std::{
    fmt,
    fs::File,
    io,
    ops::{Deref, Range},
    os::unix::fs::FileExt,
    sync::Arc,
};

use bytes::{Buf, Bytes};
use tidemark_protocol::{Offset, batch::BatchHeader};

/// Behind a batch of this length, the next header is read from the file. Linux maps 64 KiB at a page
/// fault, which costs as much as several reads, and is wasted on bytes that only a socket takes.
const UNMAPPED_BYTES_MIN: usize = 24 << 10;

/// Bytes in memory, which may also be a part of an open file. They stay readable as long as the
/// slice lives, also when the file is deleted or replaced.
///
/// The same condition holds for both ways: the bytes are not written again while the slice lives. A
/// socket that took them from the file reads the page cache until the peer has acknowledged them,
/// which may be later. So bytes that may be overwritten must be copied before they are sent, or be
/// sent with a checksum that shows it.
#[derive(Clone, Debug, Default)]
pub struct FileSlice {
    bytes: Bytes,
    /// `None`: the bytes are only in memory.
    file: Option<Arc<File>>,
    /// Where the bytes begin in the file.
    offset: u64,
    /// Known if the reader could tell it without a look at each batch.
    tally: Option<Tally>,
    /// For batches of a log: their file, and a batch that begins at or before `offset`.
    origin: Option<(Arc<dyn Verifier>, BatchStart)>,
}

/// Where a batch begins in its file, and its base offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchStart {
    pub position: u64,
    pub offset: Offset,
}

/// A file whose batches can be verified again.
pub(crate) trait Verifier: fmt::Debug + Send + Sync {
    /// Makes sure that the bytes of `range` are in memory and intact. `from` is at or before the
    /// range. Returns the last such boundary that is known now.
    fn verify(self: Arc<Self>, from: BatchStart, range: Range<u64>) -> io::Result<BatchStart>;
}

/// How many batches there are, and records in them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub batches: u32,
    pub records: u32,
}

impl Tally {
    /// With more batches and records. The records of one read are far below the limit, unless headers lie.
    pub(crate) fn and(self, batches: u32, records: u64) -> Self {
        let records = u32::try_from(u64::from(self.records) + records).unwrap_or(u32::MAX);
        Self { batches: self.batches + batches, records }
    }
}

impl FileSlice {
    /// `bytes` are a mapping of the file from `offset` on.
    pub(super) fn of_file(bytes: Bytes, file: Arc<File>, offset: u64) -> Self {
        Self { bytes, file: Some(file), offset, tally: None, origin: None }
    }

    /// Marks the bytes as whole batches of `file` that begin at `start`.
    pub(crate) fn of_batches(
        self,
        file: &Arc<impl Verifier + 'static>,
        start: BatchStart,
        tally: Option<Tally>,
    ) -> Self {
        // A copy in memory cannot be evicted.
        let origin = self.file.is_some().then(|| (Arc::clone(file) as Arc<dyn Verifier>, start));
        Self { tally, origin, ..self }
    }

    /// For a slice that has waited to be sent: if its first `len` bytes were evicted meanwhile, or
    /// were verified long ago, reads them and verifies their batches. Only then it blocks.
    ///
    /// # Errors
    /// If they cannot be read or are corrupt. They must not be sent then.
    pub fn verify_front(&mut self, len: usize) -> io::Result<()> {
        let range = self.offset..self.offset + len.min(self.bytes.len()) as u64;
        if let Some((file, start)) = &mut self.origin {
            *start = Arc::clone(file).verify(*start, range)?;
        }
        Ok(())
    }

    /// Counts the whole batches with which the bytes begin.
    pub fn tally(&self) -> Tally {
        let with = |tally: Tally, header: BatchHeader| tally.and(1, header.record_count.into());
        self.tally.unwrap_or_else(|| self.batch_headers().fold(Tally::default(), with))
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The file that has the bytes, and where they begin in it.
    pub fn file(&self) -> Option<(&File, u64)> {
        self.file.as_deref().map(|file| (file, self.offset))
    }

    /// The headers of the whole batches with which the bytes begin.
    pub fn batch_headers(&self) -> impl Iterator<Item = BatchHeader> {
        self.stored_headers().map(|(header, _)| header)
    }

    /// CRC-32 of these headers. Each has its batch's CRC, so this tells the batches from any others,
    /// also from the same ones at other offsets or of another leader epoch.
    pub fn headers_crc(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        self.stored_headers().for_each(|(_, stored)| hasher.update(&stored));
        hasher.finalize()
    }

    /// Each header is copied before it is parsed: a truncation may be overwriting it.
    fn stored_headers(&self) -> impl Iterator<Item = (BatchHeader, [u8; BatchHeader::BYTES])> {
        let (mut at, mut skipped_bytes) = (0, 0);
        std::iter::from_fn(move || {
            if self.len() - at < BatchHeader::BYTES {
                return None;
            }
            let read = (skipped_bytes >= UNMAPPED_BYTES_MIN).then(|| self.read_header(at));
            let stored = read.flatten().or_else(|| self.bytes[at..].first_chunk().copied())?;
            let header = BatchHeader::parse(&stored).ok()?;
            skipped_bytes = Some(header.batch_bytes).filter(|bytes| *bytes <= self.len() - at)?;
            at += skipped_bytes;
            Some((header, stored))
        })
    }

    /// `None`: only the memory has it.
    fn read_header(&self, at: usize) -> Option<[u8; BatchHeader::BYTES]> {
        let ((file, offset), mut stored) = (self.file()?, [0; BatchHeader::BYTES]);
        file.read_exact_at(&mut stored, offset + at as u64).ok().map(|()| stored)
    }

    /// Fills `copy` with the first bytes. The kernel copies those of a file, so this is no data race
    /// while they are overwritten. Panics if there are fewer.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn copy_front(&self, copy: &mut [u8]) -> io::Result<()> {
        assert!(copy.len() <= self.len(), "a copy is no longer than its slice");
        let Some((file, offset)) = self.file() else {
            copy.copy_from_slice(&self.bytes[..copy.len()]);
            return Ok(());
        };
        file.read_exact_at(copy, offset)
    }

    /// Keeps only the first `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.tally = None;
    }

    /// Removes bytes from the front. Panics if there are fewer.
    pub fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.offset += count as u64;
        self.tally = None;
    }
}

impl Deref for FileSlice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl From<Bytes> for FileSlice {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, file: None, offset: 0, tally: None, origin: None }
    }
}

impl From<FileSlice> for Bytes {
    fn from(slice: FileSlice) -> Self {
        slice.bytes
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::batch::{BatchBuilder, Compression};

    use super::*;
    use crate::{Disk as _, DiskFile as _, RealDisk};

    #[test]
    fn headers_are_the_same_from_file_and_from_memory() {
        let batches = [10, 100_000, 30_000, 10, 10, 50_000].map(|value_bytes| {
            let mut builder = BatchBuilder::new(Compression::None);
            builder.push(1, None, Some(&vec![7; value_bytes]), &[]);
            builder.build().unwrap()
        });
        let content = [&b"front"[..], &batches.concat()].concat();
        let (dir, len) = (tempfile::tempdir().unwrap(), content.len() as u64);
        let file = RealDisk::new().create(&dir.path().join("log"), len, len).unwrap();
        file.write_at(0, &content).unwrap();

        // The second lacks the last byte of its last batch.
        for (end, whole) in [(len, &batches[..]), (len - 1, &batches[..5])] {
            let mut of_file = file.file_slice(2..end);
            of_file.advance(3);
            let in_memory = FileSlice::from(of_file.bytes().clone());
            let headers: Vec<_> = whole.iter().map(|it| &it[..BatchHeader::BYTES]).collect();
            for slice in [of_file, in_memory] {
                let lengths = slice.batch_headers().map(|header| header.batch_bytes);
                assert!(lengths.eq(whole.iter().map(Bytes::len)));
                assert_eq!(slice.headers_crc(), crc32fast::hash(&headers.concat()));
                let mut front = vec![0; 70_000];
                slice.copy_front(&mut front).unwrap();
                assert!(front == batches.concat()[..front.len()]);
            }
        }
    }
}
