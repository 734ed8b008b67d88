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
    counts: BTreeMap<(Sender, Offset), u32>,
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
        // A broker whose disk is nearly full cancels uploads that keep deleted files open.
        if model.metadata.image.short_of_space().contains(&node)
            || model.damaged.contains(&(node, id))
            || sent_ms < *since_ms
        {
            return Ok(());
        }
        let count = counts.entry((sender, base)).or_default();
        *count += 1;
        require(*count <= UPLOADS_MAX, "B20", || {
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
