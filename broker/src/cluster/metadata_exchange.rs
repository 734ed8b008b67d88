//! The exchange of committed metadata between a controller and the nodes that follow it: pure
//! functions that build the controller's response and apply it on the node.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use tidemark_controller::{EntryId, Image, LatestSnapshot, LogEntry, Quorum as _, RaftQuorum};
use tidemark_protocol::{
    NodeId,
    messages::{FetchMetadataRequest, FetchMetadataResponse, MetadataEntry, MetadataSnapshot},
};

use crate::disk::Disk;

/// What a node has yet to learn that has applied the metadata up to some index.
#[derive(Clone, Debug)]
pub(crate) struct MetadataUpdate {
    pub(crate) leader: Option<NodeId>,
    term: u64,
    committed_index: u64,
    /// With their records as the log stores them.
    entries: Vec<(EntryId, Bytes)>,
    /// Instead of entries.
    snapshot: Option<LatestSnapshot>,
}

impl MetadataUpdate {
    /// Everything from `from_index` on, about `bytes_max` of it. `previous_term`: of the last entry
    /// that the node has.
    pub(crate) fn since(
        quorum: &RaftQuorum<Disk>,
        (from_index, previous_term): (u64, u64),
        bytes_max: usize,
    ) -> Self {
        let status = quorum.status();
        let entries = quorum.encoded_entries(from_index, previous_term, bytes_max);
        // A node that is ahead waits for this controller to follow.
        let newer = || quorum.latest_snapshot().filter(|latest| latest.index >= from_index);
        let snapshot = if entries.is_none() { newer() } else { None };
        Self {
            leader: status.leader,
            term: status.term,
            committed_index: status.committed_index,
            entries: entries.unwrap_or_default(),
            snapshot,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.snapshot.is_none()
    }

    /// The answer, and its payload.
    pub(crate) fn into_response(self, cluster_id: String) -> (FetchMetadataResponse, Bytes) {
        let mut response = FetchMetadataResponse {
            cluster_id,
            leader: self.leader,
            term: self.term,
            committed_index: self.committed_index,
            entries: Vec::new(),
            snapshot: None,
            payload_crc: 0,
        };
        let payload = if let Some(LatestSnapshot { index, term, bytes }) = self.snapshot {
            response.snapshot = Some(MetadataSnapshot { index, term });
            bytes
        } else {
            let mut payload = BytesMut::new();
            for (EntryId { index, term }, records) in self.entries {
                let record_bytes = u32::try_from(records.len()).expect("bounded by a commit");
                payload.extend_from_slice(&records);
                response.entries.push(MetadataEntry { index, term, record_bytes });
            }
            payload.freeze()
        };
        response.seal(&payload);
        (response, payload)
    }
}

/// The metadata as a node has fetched it so far.
///
/// It applies what was committed, checks that each entry follows the one before by index and term,
/// and begins anew from a snapshot when the controller's history is another than its own. It
/// refuses to guess: what does not apply ends the node's trust in its image, and everything is
/// fetched again.
#[derive(Debug)]
pub(crate) struct FetchedMetadata {
    cluster_id: String,
    image: Image,
    /// Term of the last entry applied.
    term: u64,
}

impl FetchedMetadata {
    pub(crate) fn new(cluster_id: String) -> Self {
        Self { cluster_id, image: Image::default(), term: 0 }
    }

    /// Asks for what follows; the controller waits up to `wait` for news.
    pub(crate) fn request(&self, node: NodeId, wait: Duration) -> FetchMetadataRequest {
        FetchMetadataRequest {
            node,
            from_index: self.image.metadata_index(),
            previous_term: self.term,
            max_wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        }
    }

    /// Takes in an answer. Gives the image if it has changed, or says why the answer is of no use.
    pub(crate) fn take_in(
        &mut self,
        response: &FetchMetadataResponse,
        payload: Bytes,
    ) -> Result<Option<Arc<Image>>, String> {
        if response.cluster_id != self.cluster_id {
            return Err(format!("it belongs to cluster {}", response.cluster_id));
        }
        if !response.is_of(&payload) {
            return Err("its payload was corrupted in transit".to_owned());
        }
        if response.leader.is_none() {
            return Err("it knows no active controller".to_owned());
        }
        match self.apply(response, payload) {
            Ok(has_changed) => Ok(has_changed.then(|| Arc::new(self.image.clone()))),
            Err(problem) => {
                tracing::error!(
                    problem,
                    "cannot apply a metadata update; fetching all metadata again"
                );
                (self.image, self.term) = (Image::default(), 0);
                Err(problem)
            }
        }
    }

    fn apply(
        &mut self,
        response: &FetchMetadataResponse,
        mut payload: Bytes,
    ) -> Result<bool, String> {
        if let Some(MetadataSnapshot { index, term }) = response.snapshot {
            if index < self.image.metadata_index() {
                return Ok(false);
            }
            let image = Image::from_snapshot(&payload).map_err(|error| error.to_string())?;
            (self.image, self.term) = (image, term);
            return Ok(true);
        }
        for entry in &response.entries {
            let record_bytes = entry.record_bytes as usize;
            if record_bytes > payload.len() || entry.term < self.term {
                return Err(format!("entry {} conflicts with the previous entry", entry.index));
            }
            let records =
                LogEntry::decode(&payload.split_to(record_bytes)).map_err(|it| it.to_string())?;
            self.image.apply_entry(entry.index, &records).map_err(|error| error.to_string())?;
            self.term = entry.term;
        }
        Ok(!response.entries.is_empty())
    }
}
