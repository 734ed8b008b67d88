//! The operations that Tidemark needs of an object store.

use std::fmt;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidemark_protocol::TimestampMs;

use crate::BucketError;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// When it was created, by the store's clock.
    pub modified_ms: TimestampMs,
}

impl Listed {
    pub fn new(name: String, bytes: u64, modified_ms: TimestampMs) -> Self {
        Self { name, bytes, modified_ms }
    }
}

/// A strongly consistent store of immutable objects. Names are relative to the bucket's URL, and
/// directories have no trailing slash. A write that fails may take effect all the same, even later.
pub trait Store: fmt::Debug + Send + Sync {
    /// Creates the object unless it exists. `false` does not prove that another writer created it:
    /// an earlier attempt of this request may have.
    fn create(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<bool, BucketError>>;

    /// The object, if it exists. One of more than `bytes_max` is corrupt.
    fn get(
        &self,
        name: String,
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<Option<Bytes>, BucketError>>;

    /// The size of the object, if it exists. By default it is downloaded.
    fn size(&self, name: String) -> BoxFuture<'_, Result<Option<u64>, BucketError>> {
        let found = self.get(name, u64::MAX);
        Box::pin(async { Ok(found.await?.map(|content| content.len() as u64)) })
    }

    /// All objects below a directory, in any order.
    fn list(&self, dir: String) -> BoxFuture<'_, Result<Vec<Listed>, BucketError>>;

    /// The last segments of the directories directly below `dir`, which is empty for the root.
    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, BucketError>>;

    /// Deletes those of the objects that exist.
    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, Result<(), BucketError>>;

    /// Deletes what interrupted writes have left below a directory, which no listing shows. A write that is
    /// still in progress there fails.
    fn delete_unfinished(&self, _dir: String) -> BoxFuture<'_, Result<(), BucketError>> {
        Box::pin(async { Ok(()) })
    }
}
