//! The exchange of committed metadata between a controller and the nodes that follow it: pure
//! functions that build the controller's response and apply it on the node.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use tidemark_controller::{EntryId, Image, LatestSnapshot, LogEntry, Quorum as _, RaftQuorum};
use tidemark_protocol::{
    NodeId,
    messages::{FetchMetadataRequest, FetchMetadataResponse, MetadataEntry, MetadataSnapshot},
};
use tidemark_runtime::disk::Disk;

/// The committed metadata that follows the index which a node has applied.
#[derive(Clone, Debug)]
pub struct MetadataUpdate {
    pub leader: Option<NodeId>,
    term: u64,
    committed_index: u64,
    /// The entries, with their records encoded as in the log.
    entries: Vec<(EntryId, Bytes)>,
    /// A snapshot, if the log cannot supply the entries.
    snapshot: Option<LatestSnapshot>,
}

impl MetadataUpdate {
    /// Collects about `bytes_max` of metadata from `from_index` on. `previous_term` is the term of
    /// the node's last entry.
    pub fn since(
        quorum: &RaftQuorum<Disk>,
        from_index: u64,
        previous_term: u64,
        bytes_max: usize,
    ) -> Self {
        let status = quorum.status();
        let entries = quorum.encoded_entries(from_index, previous_term, bytes_max);
        // A node that is ahead waits for this controller to catch up.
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

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.snapshot.is_none()
    }

    /// Builds the response and its payload.
    pub fn into_response(self, cluster_id: String) -> (FetchMetadataResponse, Bytes) {
        let mut response = FetchMetadataResponse {
            cluster_id,
            leader: self.leader,
            term: self.term,
            committed_index: self.committed_index,
            entries: Vec::new(),
            snapshot: None,
            payload_crc: 0,
            snapshot_bytes: None,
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
/// It applies committed entries, and checks that each follows the previous one by index and term.
/// It restarts from a snapshot if the controller's history differs from its own. If an entry cannot
/// be applied, it discards the image and fetches everything again.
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

    /// The request for the next entries. The controller waits up to `wait` for some to be committed.
    pub(crate) fn request(&self, node: NodeId, wait: Duration) -> FetchMetadataRequest {
        FetchMetadataRequest {
            node,
            from_index: self.image.metadata_index(),
            previous_term: self.term,
            max_wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
            snapshot_position: None,
        }
    }

    /// Applies a response. Returns the image if it has changed, or the reason why the response is unusable.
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
            let decoded =
                LogEntry::decode(&payload.split_to(record_bytes)).map_err(|it| it.to_string())?;
            self.image.apply(entry.index, &decoded.records).map_err(|error| error.to_string())?;
            self.term = entry.term;
        }
        Ok(!response.entries.is_empty())
    }
}
