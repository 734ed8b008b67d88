//! What restores have put into a cluster, so that a repeated one undoes no later change.
//!
//! A receipt is a document with a list of items, whose names only their writer interprets. Each step of a
//! restore adds its own, so concurrent steps need no coordination.

use std::collections::BTreeSet;

use crate::{Bucket, BucketError, document, layout};

/// The items of all receipts in one directory.
#[derive(Debug)]
pub struct Receipts {
    dir: String,
    stored: BTreeSet<String>,
    new: BTreeSet<String>,
}

impl Receipts {
    /// None so far, for one part of the restores from the backup of `source_id`.
    pub fn new(cluster_id: &str, source_id: &str, part: &str) -> Self {
        let dir = layout::receipts(cluster_id, source_id, part);
        Self { dir, stored: BTreeSet::new(), new: BTreeSet::new() }
    }

    pub async fn load(&mut self, bucket: &Bucket) -> Result<(), BucketError> {
        for listed in bucket.list(&self.dir).await? {
            let content = bucket.get(&listed.name, document::BYTES_MAX).await?;
            self.stored.extend(document::decode::<Vec<String>>(&listed.name, &content)?);
        }
        Ok(())
    }

    /// Whether a loaded receipt has the item.
    pub fn has(&self, item: &str) -> bool {
        self.stored.contains(item)
    }

    /// Includes the item in the receipt that [`Self::store`] writes.
    pub fn add(&mut self, item: String) {
        if !self.has(&item) {
            self.new.insert(item);
        }
    }

    /// Sends no request if no item is new.
    pub async fn store(self, bucket: &Bucket) -> Result<(), BucketError> {
        if self.new.is_empty() {
            return Ok(());
        }
        let name = format!("{}/{}.json", self.dir, bucket.unique());
        bucket.create(&name, document::encode(&self.new)).await
    }
}
