//! A copy-on-write view of the local file system: it reads the real files and keeps every change in
//! memory.
//!
//! Crash recovery can so run on a directory that must not be modified. A write takes memory only
//! for the pages that it changes, so rewriting a whole log with the same bytes takes none. Open
//! files hold neither a descriptor nor a mapping, so their number is not limited.

mod file;

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use self::file::OverlayFile;
use super::{DirEntry, Disk, DiskError, DiskFile, Operation, RealDisk, Result, Space};

/// See the module. Clones share their changes. It is for one thread at a time: operations on names
/// are not atomic.
#[derive(Clone, Debug, Default)]
pub(crate) struct OverlayDisk {
    /// Only its reading operations are used.
    real: RealDisk,
    /// The names that hide those of the real file system.
    nodes: Arc<Mutex<BTreeMap<PathBuf, Node>>>,
}

#[derive(Clone, Debug)]
enum Node {
    Absent,
    Dir,
    File(OverlayFile),
}

impl OverlayDisk {
    fn nodes(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Node>> {
        // It changes by single insertions.
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, path: &Path, node: Node) {
        self.nodes().insert(path.to_owned(), node);
    }

    fn find(&self, operation: Operation, path: &Path) -> Result<Node> {
        if let Some(node) = self.nodes().get(path) {
            return Ok(node.clone());
        }
        match fs::metadata(path) {
            Ok(found) if found.is_dir() => Ok(Node::Dir),
            Ok(found) => Ok(Node::File(OverlayFile::over(path, found.len()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Node::Absent),
            Err(error) => Err(DiskError::from_io(operation, path, error)),
        }
    }

    fn file(&self, operation: Operation, path: &Path) -> Result<OverlayFile> {
        match self.find(operation, path)? {
            Node::File(file) => Ok(file),
            Node::Absent => Err(DiskError::NotFound { operation, path: path.to_owned() }),
            Node::Dir => {
                Err(DiskError::from_io(operation, path, io::ErrorKind::IsADirectory.into()))
            }
        }
    }

    fn add(&self, operation: Operation, path: &Path, node: Node) -> Result<()> {
        if self.exists(path)? {
            return Err(DiskError::Exists { operation, path: path.to_owned() });
        }
        self.set(path, node);
        Ok(())
    }
}

impl Disk for OverlayDisk {
    type File = OverlayFile;
    /// `None`: there is no lock file, so no process holds it.
    type Lock = Option<File>;

    fn create(&self, path: &Path, reserve_bytes: u64, _capacity_bytes: u64) -> Result<OverlayFile> {
        let file = OverlayFile::zeros(path, reserve_bytes);
        self.add(Operation::Create, path, Node::File(file.clone()))?;
        Ok(file)
    }

    fn open(&self, path: &Path, _capacity_bytes: u64) -> Result<OverlayFile> {
        let file = self.file(Operation::Open, path)?;
        self.set(path, Node::File(file.clone()));
        Ok(file)
    }

    fn shrink(&self, path: &Path, len: u64) -> Result<()> {
        self.open(path, 0).map(|file| file.shrink(len))
    }

    fn exists(&self, path: &Path) -> Result<bool> {
        Ok(!matches!(self.find(Operation::Stat, path)?, Node::Absent))
    }

    fn list(&self, dir: &Path) -> Result<Vec<DirEntry>> {
        if !self.exists(dir)? {
            return Err(DiskError::NotFound { operation: Operation::List, path: dir.to_owned() });
        }
        let mut entries = match self.real.list(dir) {
            Err(error) if error.is_not_found() => Vec::new(),
            other => other?,
        };
        let nodes = self.nodes();
        entries.retain(|entry| !nodes.contains_key(&dir.join(&entry.name)));
        let inside = nodes.range(dir.to_owned()..).take_while(|(path, _)| path.starts_with(dir));
        for (path, node) in inside.filter(|(path, _)| path.parent() == Some(dir)) {
            let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
            let (is_dir, bytes) = match node {
                Node::Absent => continue,
                Node::Dir => (true, 0),
                Node::File(file) => (false, file.len()),
            };
            entries.push(DirEntry { name: name.to_owned(), is_dir, bytes });
        }
        entries.sort_unstable();
        Ok(entries)
    }

    fn create_dir(&self, path: &Path) -> Result<()> {
        self.add(Operation::CreateDir, path, Node::Dir)
    }

    fn remove_dir(&self, path: &Path) -> Result<()> {
        if !self.list(path)?.is_empty() {
            let source = io::ErrorKind::DirectoryNotEmpty.into();
            return Err(DiskError::from_io(Operation::RemoveDir, path, source));
        }
        self.set(path, Node::Absent);
        Ok(())
    }

    fn unlink(&self, path: &Path) -> Result<()> {
        self.file(Operation::Unlink, path).map(|_| self.set(path, Node::Absent))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        if let Node::Dir = self.find(Operation::Rename, from)? {
            self.set(to, Node::Dir);
            for DirEntry { name, .. } in self.list(from)? {
                self.rename(&from.join(&name), &to.join(&name))?;
            }
        } else {
            self.set(to, Node::File(self.file(Operation::Rename, from)?));
        }
        self.set(from, Node::Absent);
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> Result<()> {
        Ok(())
    }

    fn read_file(&self, path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>> {
        let file = match self.file(Operation::Read, path) {
            Err(error) if error.is_not_found() => return Ok(None),
            other => other?,
        };
        let len = usize::try_from(file.len()).ok().filter(|len| *len <= max_bytes);
        let len = len.ok_or_else(|| DiskError::TooLarge { path: path.to_owned(), max_bytes })?;
        let mut bytes = vec![0; len];
        file.read_at(0, &mut bytes)?;
        Ok(Some(bytes))
    }

    fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let file = OverlayFile::zeros(path, bytes.len() as u64);
        file.write_at(0, bytes)?;
        self.set(path, Node::File(file));
        Ok(())
    }

    fn space(&self, path: &Path) -> Result<Space> {
        self.real.space(path)
    }

    /// Takes a shared lock on the real file. It excludes a writer, but no other overlay.
    fn lock(&self, path: &Path) -> Result<Option<File>> {
        let failed = |source| DiskError::from_io(Operation::Lock, path, source);
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(failed)?,
        };
        match file.try_lock_shared() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Err(DiskError::Locked { path: path.to_owned() }),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(disk: &impl Disk, dir: &Path) -> Vec<(String, u64)> {
        disk.list(dir).unwrap().into_iter().map(|entry| (entry.name, entry.bytes)).collect()
    }

    #[test]
    fn names_change_only_in_the_overlay() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir(path("old")).unwrap();
        for name in ["old/a", "old/b", "old/c"] {
            fs::write(path(name), name).unwrap();
        }
        let (disk, before) = (OverlayDisk::default(), names(&RealDisk::new(), &path("old")));
        disk.unlink(&path("old/a")).unwrap();
        disk.write_file(&path("old/b"), b"replaced").unwrap();
        disk.create(&path("old/0"), 3, 3).unwrap();
        disk.rename(&path("old"), &path("new")).unwrap();

        assert_eq!(names(&disk, root.path()), [("new".to_owned(), 0)]);
        let expected = [("0", 3), ("b", 8), ("c", 5)].map(|(name, len)| (name.to_owned(), len));
        assert_eq!(names(&disk, &path("new")), expected);
        assert_eq!(disk.read_file(&path("new/c"), 5).unwrap().unwrap(), b"old/c");
        assert_eq!(disk.read_file(&path("old/c"), 5).unwrap(), None);
        assert!(disk.list(&path("old")).unwrap_err().is_not_found());
        assert_eq!(names(&RealDisk::new(), &path("old")), before);
        assert!(!path("new").exists());
    }

    #[test]
    fn its_lock_and_that_of_a_writer_exclude_each_other() {
        let root = tempfile::tempdir().unwrap();
        let (path, disk) = (root.path().join("LOCK"), OverlayDisk::default());
        assert!(disk.lock(&path).unwrap().is_none() && !path.exists());
        let writer = RealDisk::new().lock(&path).unwrap();
        assert!(matches!(disk.lock(&path), Err(DiskError::Locked { .. })));
        drop(writer);
        let _readers = [disk.lock(&path).unwrap(), disk.lock(&path).unwrap()];
        assert!(matches!(RealDisk::new().lock(&path), Err(DiskError::Locked { .. })));
    }
}
