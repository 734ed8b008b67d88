//! Reads the backup of a corrupt partition, as the last source of a repair.
//!
//! Only a leader does, once it has found the manifest to agree with its log, so the batches are of no other
//! history. They are then checked like those of a replica. Followers get them from that leader.

use std::ops::Range;

use bytes::Bytes;
use tidemark_bucket::{Entry, layout};
use tidemark_partitions::{producers::KnownTransactions, view::PartitionView};
use tidemark_protocol::Offset;
use tidemark_storage::CompactionState;

use super::aborted::{counts_as_committed, emptied, is_listed};
use crate::{
    Node,
    bucket::{BucketHandle, is_copied},
};

/// The backup of a partition that is led here.
pub(super) struct Backup<'a> {
    node: &'a Node,
    handle: &'a BucketHandle,
    view: &'a PartitionView,
}

impl<'a> Backup<'a> {
    /// `None`: the partition is not copied, or not led here.
    pub(super) fn of(node: &'a Node, view: &'a PartitionView) -> Option<Self> {
        node.image().topic_by_id(view.id.topic_id).filter(|topic| is_copied(topic))?;
        view.leader_epoch(None).ok()?;
        Some(Self { node, handle: node.bucket.as_ref()?, view })
    }

    /// The object with this offset. The error says why there is none.
    pub(super) async fn find(&self, offset: Offset) -> Result<Entry, String> {
        let source =
            self.view.remote.lead(None, |it| it.source.clone().filter(|_| it.is_reconciled));
        let source = source.flatten().ok_or("it has not been found to match this log")?;
        let entries = self.handle.bucket.entries_from(&source.manifest, offset).await;
        let first = entries.map_err(|error| error.to_string())?.into_iter().next();
        // The objects of a restore have the batches of another log.
        let is_copy =
            |it: &Entry| it.base <= offset && !it.is_gap && layout::is_in(&it.object, &source.dir);
        first.filter(is_copy).ok_or_else(|| "they were never copied".to_owned())
    }

    /// The first batches of `wanted`, and how far they may have been compacted. They have no aborted records below
    /// `compacted_end`, and none that would count as committed.
    pub(super) async fn read(
        &self,
        wanted: Range<Offset>,
        compacted_end: Offset,
        known: &KnownTransactions,
    ) -> Result<(Bytes, CompactionState), String> {
        let entry = self.find(wanted.start).await?;
        let size = entry.bytes.try_into().unwrap_or(usize::MAX);
        let lease = self.node.memory.bucket_writes.claim(size).await;
        let dir = layout::partition(&self.node.cluster_id, self.view.id);
        let object = self.handle.bucket.object(&dir, &entry).await.map_err(|it| it.to_string())?;
        let batches = object.batches(wanted.start, wanted.end.min(entry.end));
        let now_ms = self.node.clock.wall_ms();
        let (mut bytes, mut state) = (Vec::new(), CompactionState::new(0, entry.compacted_to));
        for batch in batches {
            let is_compacted = batch.header.base_offset < compacted_end;
            if is_compacted {
                state.aborted_from = batch.header.next_offset();
            }
            if is_listed(&entry.aborted, &batch.header)
                && (is_compacted || counts_as_committed(known, &batch.header))
            {
                bytes.extend_from_slice(&emptied(&batch.header, now_ms));
            } else {
                bytes.extend_from_slice(batch.bytes());
            }
        }
        Ok((lease.attach(bytes.into()), state))
    }
}
