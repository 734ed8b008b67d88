//! B20: unless something fails, a leader does not keep uploading the same records without committing
//! them. On a slow link, the backup would never advance.

use std::collections::BTreeMap;

use tidemark_bucket::layout;
use tidemark_protocol::{NodeId, Offset, TimestampMs, TopicPartition};

use super::chains::{Commit, partition_of};
use crate::oracle::{Model, Verdict, require};

/// Two uploads are allowed, because a compacted log may be both extended and replaced from the same
/// offset.
const UPLOADS_MAX: u32 = 2;

/// A node and the number of its failed requests so far, so that each failure starts a new count.
type Sender = (NodeId, u64);

#[derive(Debug, Default)]
pub struct Uploads(BTreeMap<TopicPartition, Uncommitted>);

#[derive(Debug, Default)]
struct Uncommitted {
    /// When the manifest last got a new object or a new leader. Uploads that were sent earlier may
    /// still arrive.
    since_ms: TimestampMs,
    /// How often an object with each base offset has been uploaded since then.
    counts: BTreeMap<(Sender, Offset), Count>,
}

#[derive(Debug)]
struct Count {
    uploads: u32,
    /// The metadata index when the last of them arrived.
    metadata_index: u64,
}

impl Uploads {
    pub fn created(
        &mut self,
        model: &Model,
        sender: Sender,
        (name, sent_ms): (&str, TimestampMs),
    ) -> Verdict {
        let Some((id, base)) = partition_of(name).zip(base_of(name)) else { return Ok(()) };
        let Uncommitted { since_ms, counts } = self.0.entry(id).or_default();
        let node = sender.0;
        if model.damaged.contains(&(node, id)) || sent_ms < *since_ms {
            return Ok(());
        }
        let metadata_index = model.metadata.image.metadata_index();
        let last = counts.entry((sender, base)).or_insert(Count { uploads: 0, metadata_index });
        // A broker whose disk is nearly full cancels uploads that keep deleted files open. This
        // upload then counts in place of the previous one.
        let mut images = model.metadata.images.range(last.metadata_index..);
        let was_short = images.any(|(_, image)| image.short_of_space().contains(&node));
        let count = last.uploads + u32::from(!was_short);
        *last = Count { uploads: count, metadata_index };
        require(count <= UPLOADS_MAX, "B20", || {
            format!(
                "node {node} has uploaded offset {base} of {id} {count} times, and committed none"
            )
        })
    }

    pub fn committed(&mut self, Commit { partition, before, after }: &Commit, now_ms: TimestampMs) {
        let is_new = |entry| !before.entries.iter().rev().any(|it| it == entry);
        if after.manifest.epoch != before.manifest.epoch || after.entries.iter().rev().any(is_new) {
            self.0.insert(*partition, Uncommitted { since_ms: now_ms, counts: BTreeMap::new() });
        }
    }
}

fn base_of(name: &str) -> Option<Offset> {
    let (base, _) = name.rsplit('/').next()?.split_once('-')?;
    base.parse().ok().filter(|_| layout::is_data(name))
}
