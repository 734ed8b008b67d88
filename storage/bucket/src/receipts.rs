//! What restores have put into a cluster, so that a repeated one undoes no later change.
//!
//! A receipt is a document with a list of items, whose names only their writer interprets. Each step of a
//! restore adds its own, so concurrent steps need no coordination.

use std::collections::BTreeSet;

use crate::{Bucket, BucketError, Listed, document, layout};

/// The items of all receipts in one directory.
#[derive(Debug)]
pub struct Receipts {
    dir: String,
    stored: BTreeSet<String>,
    new: BTreeSet<String>,
    /// The names of corrupt receipts.
    corrupt: Vec<String>,
}

impl Receipts {
    /// None so far, for one part of the restores from the backup of `source_id`.
    pub fn new(cluster_id: &str, source_id: &str, part: &str) -> Self {
        let dir = layout::receipts(cluster_id, source_id, part);
        Self { dir, stored: BTreeSet::new(), new: BTreeSet::new(), corrupt: Vec::new() }
    }

    /// Loads the intact receipts, and returns what is wrong with one of the others.
    pub async fn load(&mut self, bucket: &Bucket) -> Result<Option<BucketError>, BucketError> {
        let mut damage = None;
        for Listed { name, .. } in bucket.list(&self.dir).await? {
            let content = bucket.get(&name, document::BYTES_MAX).await;
            match content.and_then(|content| document::decode::<Vec<String>>(&name, &content)) {
                Err(error) if error.is_damage() => {
                    self.corrupt.push(name);
                    damage = Some(error);
                }
                items => self.stored.extend(items?),
            }
        }
        Ok(damage)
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

    /// Writes a receipt if any item is new. It replaces the corrupt ones.
    pub async fn store(self, bucket: &Bucket) -> Result<(), BucketError> {
        if !self.new.is_empty() {
            let name = format!("{}/{}.json", self.dir, bucket.unique());
            bucket.create(&name, document::encode(&self.new)).await?;
        }
        if self.corrupt.is_empty() { Ok(()) } else { bucket.store().delete(self.corrupt).await }
    }
}
