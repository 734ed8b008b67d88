//! Transfers a metadata snapshot to a non-voting node in chunks. A whole snapshot may exceed the
//! limit on a frame, or take longer to send than the node waits for a response.

use bytes::Bytes;
use tidemark_protocol::messages::{FetchMetadataRequest, FetchMetadataResponse, MetadataSnapshot};

const CHUNK_BYTES: usize = 1 << 20;
/// As much as a controller stores.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// If the payload is a snapshot and the node takes chunks, cuts it to the chunk at `position`.
pub fn chunk(
    mut response: FetchMetadataResponse,
    payload: Bytes,
    position: Option<u64>,
) -> (FetchMetadataResponse, Bytes) {
    let Some(position) = position.filter(|_| response.snapshot.is_some()) else {
        return (response, payload);
    };
    let start = usize::try_from(position).unwrap_or(usize::MAX).min(payload.len());
    let chunk = payload.slice(start..payload.len().min(start + CHUNK_BYTES));
    response.seal(&chunk);
    response.snapshot_bytes = Some(payload.len() as u64);
    (response, chunk)
}

/// The chunks that have arrived from one controller.
#[derive(Debug, Default)]
pub(super) struct SnapshotChunks {
    /// Their snapshot, and its size.
    of: Option<(MetadataSnapshot, u64)>,
    bytes: Vec<u8>,
}

impl SnapshotChunks {
    pub(super) fn request(&self, request: &FetchMetadataRequest) -> FetchMetadataRequest {
        FetchMetadataRequest { snapshot_position: Some(self.bytes.len() as u64), ..*request }
    }

    /// Takes the response to [`Self::request`]. Returns it with its whole payload, or `None` while
    /// chunks are missing.
    pub(super) fn add(
        &mut self,
        mut response: FetchMetadataResponse,
        payload: Bytes,
    ) -> Result<Option<(FetchMetadataResponse, Bytes)>, String> {
        let Self { of: before, mut bytes } = std::mem::take(self);
        let of = response.snapshot.zip(response.snapshot_bytes.take());
        let Some((_, total)) = of else { return Ok(Some((response, payload))) };
        if before.is_some() && before != of {
            // The controller has taken a newer snapshot. The next request asks for its start.
            return Ok(None);
        }
        let received = (bytes.len() + payload.len()) as u64;
        if payload.is_empty() || received > total || total > SNAPSHOT_BYTES_MAX {
            return Err(format!("it sent {received} bytes of a snapshot of {total} bytes"));
        }
        if !response.is_of(&payload) {
            return Err("its payload was corrupted in transit".to_owned());
        }
        bytes.extend_from_slice(&payload);
        if received < total {
            *self = Self { of, bytes };
            return Ok(None);
        }
        response.seal(&bytes);
        Ok(Some((response, bytes.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: FetchMetadataRequest = FetchMetadataRequest {
        node: 4,
        from_index: 0,
        previous_term: 0,
        max_wait_ms: 0,
        snapshot_position: None,
    };

    /// A snapshot of three chunks.
    fn snapshot(index: u8) -> (FetchMetadataResponse, Bytes) {
        let payload = Bytes::from([index, 1, 2, 3, 4].repeat(CHUNK_BYTES / 2));
        let mut response = FetchMetadataResponse {
            cluster_id: "c".to_owned(),
            leader: Some(1),
            term: 1,
            committed_index: 9,
            entries: Vec::new(),
            snapshot: Some(MetadataSnapshot { index: index.into(), term: 1 }),
            payload_crc: 0,
            snapshot_bytes: None,
        };
        response.seal(&payload);
        (response, payload)
    }

    /// The controller's response to a node that asks for `position` in that snapshot.
    fn sent(index: u8, position: Option<u64>) -> (FetchMetadataResponse, Bytes) {
        let (response, payload) = snapshot(index);
        chunk(response, payload, position)
    }

    fn fetch(chunks: &mut SnapshotChunks, index: u8) -> Option<(FetchMetadataResponse, Bytes)> {
        let position = chunks.request(&REQUEST).snapshot_position;
        let (response, payload) = sent(index, position);
        chunks.add(response, payload).unwrap()
    }

    #[test]
    fn a_snapshot_that_is_replaced_midway_is_fetched_from_its_start() {
        let mut chunks = SnapshotChunks::default();
        for index in [7, 7, 8, 8, 8] {
            assert!(fetch(&mut chunks, index).is_none());
        }
        assert_eq!(fetch(&mut chunks, 8), Some(snapshot(8)));
        assert_eq!(chunks.request(&REQUEST).snapshot_position, Some(0));
    }

    #[test]
    fn a_request_without_a_position_gets_the_whole_snapshot() {
        let (response, payload) = sent(7, None);
        let whole = SnapshotChunks::default().add(response, payload);
        assert_eq!(whole, Ok(Some(snapshot(7))));
    }

    #[test]
    fn a_corrupt_or_empty_chunk_is_an_error() {
        let (response, payload) = sent(7, Some(0));
        assert!(SnapshotChunks::default().add(response, payload.slice(1..)).is_err());
        let (response, payload) = sent(7, Some(u64::MAX));
        assert!(SnapshotChunks::default().add(response, payload).is_err());
    }
}
