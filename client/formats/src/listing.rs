//! Reads the schemas of a list of versions while the registry changes.
//!
//! A version can be deleted permanently before its schema is read. Skipping it would shorten a page, or leave a
//! reference without its target, so the caller lists again. Each schema is read once, which makes later attempts
//! short and unlikely to meet another deletion.

use std::collections::BTreeMap;

use tidemark_protocol::messages::SchemaVersion;

const ATTEMPTS_MAX: usize = 100;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    subject: String,
    version: u32,
    id: u32,
}

impl Key {
    fn of(version: &SchemaVersion) -> Self {
        Self { subject: version.subject.clone(), version: version.version, id: version.id }
    }
}

/// What has been read for the versions of the latest attempt.
#[derive(Debug)]
pub struct Listing<T> {
    read: BTreeMap<Key, T>,
    attempts: usize,
}

impl<T> Default for Listing<T> {
    fn default() -> Self {
        Self { read: BTreeMap::new(), attempts: 0 }
    }
}

impl<T> Listing<T> {
    pub fn may_attempt(&self) -> bool {
        self.attempts < ATTEMPTS_MAX
    }

    /// Begins an attempt with a new list. Returns those of its versions that have to be read.
    pub fn attempt<'a>(&mut self, versions: &'a [SchemaVersion]) -> Vec<&'a SchemaVersion> {
        self.attempts += 1;
        let mut earlier = std::mem::take(&mut self.read);
        let mut unread = Vec::new();
        for version in versions {
            match earlier.remove_entry(&Key::of(version)) {
                Some((key, value)) => drop(self.read.insert(key, value)),
                None => unread.push(version),
            }
        }
        unread
    }

    pub fn insert(&mut self, version: &SchemaVersion, value: T) {
        self.read.insert(Key::of(version), value);
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.read.values()
    }

    /// What has been read for each of `versions`, unless one is missing.
    pub fn complete(&self, versions: &[SchemaVersion]) -> Option<Vec<&T>> {
        versions.iter().map(|version| self.read.get(&Key::of(version))).collect()
    }
}
