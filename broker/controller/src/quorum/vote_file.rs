//! The `vote` file: the directory's owner, its term, its vote in that term, and the last known
//! commit index.
//!
//! The file has five pages, each with a checksummed copy of that state. A vote is written to two
//! pages with one fsync, alternating between two pairs. A crash can therefore corrupt only the pair
//! being written, and bit rot only one page of a pair. The commit index goes to the fifth page
//! without an fsync: a stale value is still correct, but detects less log corruption. On a
//! membership change it is stored with the vote. All writes are in place, so a full disk cannot
//! prevent a vote.
//!
//! The fifth page also has the *end mark*: the index of the log's last durable entry. A log cannot
//! confirm its own end, because lost entries can read as zeros. The mark is written before an entry is
//! acknowledged, without an fsync. A power loss or an earlier release can leave it too high or too
//! low, so a log that ends before it is doubtful, and not known to be corrupt.
//!
//! Nor can a file confirm that it is current: a lost write leaves its earlier, valid content. So each
//! vote is also fsynced to `vote.copy` before a message depends on it, and the newer of the two counts.
//!
//! A copy of the state begins with `"TDMV" | u16 version`, and `vote.copy` is one such page. The end mark
//! is `"TDME" | u64 index | u32 CRC-32`, at byte 64 of its page. Numbers are big-endian.

use std::path::{Path, PathBuf};

use tidemark_protocol::{DirectoryId, messages::VoterId};
use tidemark_storage::{Disk, DiskError, DiskFile};

use super::membership::is_same_directory;

const FILE: &str = "vote";
const COPY_FILE: &str = "vote.copy";
const PAGE_BYTES: usize = 4096;
const PAGES: usize = 5;
/// Position of the fifth page.
const COMMIT_AT: usize = 4 * PAGE_BYTES;
const MAGIC: [u8; 4] = *b"TDMV";
const VERSION: u16 = 1;
const RECORD_BYTES: usize = 62;
/// A shorter file lacks a copy of the vote, which may have been the newest.
const VOTES_END: usize = 3 * PAGE_BYTES + RECORD_BYTES;
const END_MARK_AT: usize = COMMIT_AT + 64;
const END_MARK_MAGIC: [u8; 4] = *b"TDME";

/// State that must be durable before a message depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Vote {
    pub term: u64,
    /// Raft id of the controller that got the vote; 0 for none.
    pub for_id: u64,
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum VoteFileError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{} is corrupt: no copy of this node's last vote can be read", path.display())]
    Damaged { path: PathBuf },
    #[error("{} has format version {found}, but this build reads version {VERSION}; start a newer \
             build", path.display())]
    Newer { path: PathBuf, found: u16 },
    #[error(
        "{} belongs to node {} in directory {}, not to node {} in directory {}",
        path.display(), found.node, found.directory, expected.node, expected.directory
    )]
    Foreign { path: PathBuf, found: VoterId, expected: VoterId },
}

#[derive(Debug)]
pub(super) struct VoteFile<D: Disk> {
    file: D::File,
    /// `None` if the disk was too full to create it.
    copy_file: Option<D::File>,
    me: VoterId,
    sequence: u64,
    vote: Vote,
    commit: u64,
    log_end: u64,
    /// The pair of pages with the last vote.
    pair: usize,
}

/// The content of a page.
#[derive(Clone, Copy, Debug)]
struct Copy {
    sequence: u64,
    vote: Vote,
    commit: u64,
    me: VoterId,
}

impl<D: Disk> VoteFile<D> {
    pub(super) fn exists(disk: &D, dir: &Path) -> Result<bool, DiskError> {
        disk.exists(&dir.join(FILE))
    }

    /// Creates the file with the given state, or replaces it.
    pub(super) fn create(
        disk: &D,
        dir: &Path,
        me: VoterId,
        vote: Vote,
        commit: u64,
    ) -> Result<(), DiskError> {
        let mut bytes = vec![0; PAGES * PAGE_BYTES];
        let copy = Copy { sequence: 1, vote, commit, me }.encode();
        for page in 0..PAGES {
            bytes[page * PAGE_BYTES..][..RECORD_BYTES].copy_from_slice(&copy);
        }
        disk.write_file(&dir.join(FILE), &bytes)
    }

    /// The commit index in the file, whichever node owns it; `None` if there is no file.
    pub(super) fn peek(disk: &D, dir: &Path) -> Result<Option<u64>, VoteFileError> {
        let path = dir.join(FILE);
        let Some(bytes) = disk.read_file(&path, PAGES * PAGE_BYTES)? else { return Ok(None) };
        let copies = read(&bytes, &path)?;
        let commit = copies.iter().map(|(_, copy)| copy.commit).max();
        commit.map(Some).ok_or(VoteFileError::Damaged { path })
    }

    /// The voter that owns the file, if any copy can be read.
    pub(super) fn peek_owner(disk: &D, dir: &Path) -> Option<VoterId> {
        let path = dir.join(FILE);
        let bytes = disk.read_file(&path, PAGES * PAGE_BYTES).ok()??;
        read(&bytes, &path).ok()?.first().map(|(_, copy)| copy.me)
    }

    /// Opens the file and makes its content durable.
    pub(super) fn open(disk: &D, dir: &Path, me: VoterId) -> Result<Self, VoteFileError> {
        let path = dir.join(FILE);
        let mut bytes = disk.read_file(&path, PAGES * PAGE_BYTES)?.unwrap_or_default();
        let copies = read(&bytes, &path)?;
        let commit = copies.iter().map(|(_, copy)| copy.commit).max().unwrap_or(0);
        let votes = copies.iter().filter(|(page, _)| page * PAGE_BYTES < COMMIT_AT);
        let newest = votes.max_by_key(|(_, copy)| copy.sequence);
        let Some((page, newest)) = newest else { return Err(VoteFileError::Damaged { path }) };
        if !is_same_directory(newest.me, me) {
            return Err(VoteFileError::Foreign { path, found: newest.me, expected: me });
        }
        // The fifth page repeats only votes that are durable.
        let is_outdated = copies.iter().any(|(_, copy)| copy.sequence > newest.sequence);
        if is_outdated || bytes.len() < VOTES_END {
            return Err(VoteFileError::Damaged { path });
        }
        if bytes.len() < PAGES * PAGE_BYTES {
            tracing::warn!(path = %path.display(), "extending a short file that has all its votes");
            bytes.resize(PAGES * PAGE_BYTES, 0);
            disk.write_file(&path, &bytes)?;
        }
        let file = disk.open(&path, 0)?;
        // The last process may have been killed before it synced its last vote. Or its sync failed, and the pages count
        // as clean: then a sync alone would not write them.
        file.write_at(0, &bytes)?;
        file.sync(0..file.len())?;
        let Copy { sequence, vote, me, .. } = *newest;
        let log_end = decode_end_mark(&bytes[END_MARK_AT..]).unwrap_or(0);
        let pair = page / 2;
        let mut votes = Self { file, copy_file: None, me, sequence, vote, commit, log_end, pair };
        votes.open_copy(disk, &dir.join(COPY_FILE))?;
        Ok(votes)
    }

    /// Restores a vote that only `vote.copy` has, and brings that file up to date. It may be missing or
    /// outdated, because earlier releases ignore it.
    fn open_copy(&mut self, disk: &D, path: &Path) -> Result<(), VoteFileError> {
        let bytes = match disk.read_file(path, PAGE_BYTES) {
            Err(DiskError::TooLarge { .. }) => None,
            Err(error) if error.is_unreadable() => None,
            other => other?,
        };
        let bytes = bytes.filter(|bytes| bytes.len() == PAGE_BYTES);
        if let Some(copy) = Copy::decode(bytes.as_deref().unwrap_or_default(), path)?
            && copy.me == self.me
            && copy.sequence > self.sequence
            && copy.vote.term >= self.vote.term
        {
            tracing::warn!(
                path = %path.display(), term = copy.vote.term,
                "restoring the last vote from its copy, because the disk has lost a write; check the disk"
            );
            (self.sequence, self.commit) = (copy.sequence, self.commit.max(copy.commit));
            self.store(copy.vote)?;
        }
        if bytes.is_none() {
            match disk.write_file(path, &[0; PAGE_BYTES]) {
                Err(error) if error.is_full() => {
                    tracing::warn!(%error, "votes have no second copy until the next start");
                    return Ok(());
                }
                other => other?,
            }
        }
        self.copy_file = Some(disk.open(path, 0)?);
        Ok(self.store_copy()?)
    }

    pub(super) fn owner(&self) -> VoterId {
        self.me
    }

    pub(super) fn vote(&self) -> Vote {
        self.vote
    }

    /// The last known commit index, as the library counts.
    pub(super) fn commit(&self) -> u64 {
        self.commit
    }

    /// The index in the end mark, or 0 if there is none.
    pub(super) fn log_end(&self) -> u64 {
        self.log_end
    }

    /// Writes the end mark. The entries up to it must be durable. Does not sync.
    pub(super) fn note_log_end(&mut self, log_end: u64) -> Result<(), DiskError> {
        if log_end != self.log_end {
            self.file.write_at(END_MARK_AT as u64, &encode_end_mark(log_end))?;
            self.log_end = log_end;
        }
        Ok(())
    }

    pub(super) fn store(&mut self, vote: Vote) -> Result<(), DiskError> {
        self.sequence += 1;
        self.vote = vote;
        self.pair = 1 - self.pair;
        let copy = self.copy().encode();
        let at = (self.pair * 2 * PAGE_BYTES) as u64;
        let page = PAGE_BYTES as u64;
        self.file.write_at(at, &copy)?;
        self.file.write_at(at + page, &copy)?;
        self.file.sync(at..at + 2 * page)?;
        self.store_copy()
    }

    fn store_copy(&self) -> Result<(), DiskError> {
        let Some(file) = &self.copy_file else { return Ok(()) };
        file.write_at(0, &self.copy().encode())?;
        file.sync(0..RECORD_BYTES as u64)
    }

    /// Stores the commit index. The entries up to it must be durable. Does not sync.
    pub(super) fn note_commit(&mut self, commit: u64) -> Result<(), DiskError> {
        if commit <= self.commit {
            return Ok(());
        }
        self.commit = commit;
        self.file.write_at(COMMIT_AT as u64, &self.copy().encode())
    }

    /// Makes the commit index durable. A sync of its own page would not do: a crash can tear that page at its next write.
    pub(super) fn sync_commit(&mut self) -> Result<(), DiskError> {
        self.store(self.vote)
    }

    fn copy(&self) -> Copy {
        let Self { me, sequence, vote, commit, .. } = *self;
        Copy { sequence, vote, commit, me }
    }
}

fn encode_end_mark(log_end: u64) -> Vec<u8> {
    let mut bytes = [&END_MARK_MAGIC[..], &log_end.to_be_bytes()].concat();
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    bytes
}

fn decode_end_mark(bytes: &[u8]) -> Option<u64> {
    let log_end = u64::from_be_bytes(*bytes.strip_prefix(&END_MARK_MAGIC)?.first_chunk()?);
    bytes.starts_with(&encode_end_mark(log_end)).then_some(log_end)
}

/// The intact copies, with their pages.
fn read(bytes: &[u8], path: &Path) -> Result<Vec<(usize, Copy)>, VoteFileError> {
    let mut copies = Vec::new();
    for (page, bytes) in bytes.chunks(PAGE_BYTES).enumerate() {
        if let Some(copy) = Copy::decode(bytes, path)? {
            copies.push((page, copy));
        }
    }
    Ok(copies)
}

impl Copy {
    fn encode(&self) -> [u8; RECORD_BYTES] {
        let mut bytes = Vec::with_capacity(RECORD_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&VERSION.to_be_bytes());
        for number in [self.sequence, self.vote.term, self.vote.for_id, self.commit] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes.extend_from_slice(&self.me.node.to_be_bytes());
        bytes.extend_from_slice(&self.me.directory.0);
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        bytes.try_into().expect("the sum of the fields' lengths")
    }

    /// `None` if the page has no intact copy.
    fn decode(page: &[u8], path: &Path) -> Result<Option<Self>, VoteFileError> {
        let Some(record) = page.first_chunk::<RECORD_BYTES>() else { return Ok(None) };
        let (checked, crc) = record.split_at(RECORD_BYTES - 4);
        if checked[..4] != MAGIC || crc32fast::hash(checked).to_be_bytes() != crc {
            return Ok(None);
        }
        let found = u16::from_be_bytes([checked[4], checked[5]]);
        if found != VERSION {
            return Err(VoteFileError::Newer { path: path.to_owned(), found });
        }
        let word = |at: usize| {
            let bytes = checked[at..at + 8].try_into().expect("eight bytes");
            u64::from_be_bytes(bytes)
        };
        let node = checked[38..42].try_into().expect("four bytes");
        let directory = checked[42..58].try_into().expect("sixteen bytes");
        Ok(Some(Self {
            sequence: word(6),
            vote: Vote { term: word(14), for_id: word(22) },
            commit: word(30),
            me: VoterId { node: u32::from_be_bytes(node), directory: DirectoryId(directory) },
        }))
    }
}

#[cfg(test)]
mod tests {
    use tidemark_storage::testing::{Faults, SimDisk};

    use super::*;

    const ME: VoterId = VoterId { node: 1, directory: DirectoryId([1; 16]) };
    const DIR: &str = "/metadata";

    fn disk_with_vote_file(seed: u64) -> SimDisk {
        let disk = SimDisk::new(seed);
        disk.create_dir(Path::new(DIR)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        VoteFile::create(&disk, Path::new(DIR), ME, Vote::default(), 0).unwrap();
        disk
    }

    #[test]
    fn a_synced_commit_index_survives_a_torn_write_of_a_later_one() {
        for seed in 0..64 {
            let disk = disk_with_vote_file(seed);
            let open = || VoteFile::open(&disk, Path::new(DIR), ME).unwrap();
            let mut votes = open();
            votes.note_commit(5).unwrap();
            votes.sync_commit().unwrap();
            votes.note_commit(6).unwrap();
            drop(votes);
            disk.power_loss();
            assert!(open().commit() >= 5, "seed {seed}");
        }
    }

    #[test]
    fn the_end_mark_keeps_its_format_and_is_ignored_if_it_is_corrupt() {
        let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/vote-end-mark-1.bin");
        let fixture = std::fs::read(fixture).unwrap();
        assert_eq!(encode_end_mark(258), fixture);
        assert_eq!(decode_end_mark(&fixture), Some(258));
        for at in 0..fixture.len() {
            let mut corrupt = fixture.clone();
            corrupt[at] ^= 1;
            assert_eq!(decode_end_mark(&corrupt), None, "byte {at}");
        }
    }

    #[test]
    fn no_vote_is_forgotten_if_one_file_goes_back_to_any_earlier_content() {
        let votes = [(2, 0), (2, 7), (5, 0), (5, 8)].map(|(term, for_id)| Vote { term, for_id });
        for name in [FILE, COPY_FILE] {
            let (disk, path) = (disk_with_vote_file(1), Path::new(DIR).join(name));
            let mut file = VoteFile::open(&disk, Path::new(DIR), ME).unwrap();
            let earlier = votes.map(|vote| {
                let content = disk.content(&path);
                file.store(vote).unwrap();
                content
            });
            drop(file);
            for content in earlier {
                let disk = disk.fork(2);
                disk.power_loss();
                disk.overwrite(&path, &content);
                let open = || VoteFile::open(&disk, Path::new(DIR), ME).unwrap().vote();
                assert_eq!(open(), votes[3], "{name}");
                disk.unlink(&Path::new(DIR).join(COPY_FILE)).unwrap();
                assert_eq!(open(), votes[3], "`vote` is current again");
            }
        }
    }

    #[test]
    fn the_copy_keeps_its_format() {
        let fixture = include_bytes!("../../../../tests/data/vote-copy-1.bin");
        let disk = disk_with_vote_file(1);
        disk.write_file(&Path::new(DIR).join(COPY_FILE), fixture).unwrap();
        let votes = VoteFile::open(&disk, Path::new(DIR), ME).unwrap();
        assert_eq!((votes.vote(), votes.commit()), (Vote { term: 9, for_id: 2 }, 258));
    }

    /// The next process reads such a vote from the page cache, and acts on it.
    #[test]
    fn a_vote_whose_sync_failed_is_durable_once_it_is_read() {
        let vote = Vote { term: 8, for_id: 2 };
        let mut times_read = 0;
        for seed in 0..32 {
            let disk = disk_with_vote_file(seed);
            let open = || VoteFile::open(&disk, Path::new(DIR), ME).unwrap();
            let mut votes = open();
            disk.set_faults(Faults { failing_syncs: 1, ..Faults::default() });
            votes.store(vote).unwrap_err();
            drop(votes);
            disk.crash();
            let read = open().vote();
            times_read += u32::from(read == vote);
            disk.power_loss();
            assert_eq!(open().vote(), read, "seed {seed}");
        }
        assert!(times_read > 0, "the page cache never has the vote");
    }
}
