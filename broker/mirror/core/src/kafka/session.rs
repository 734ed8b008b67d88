//! The client's side of a fetch session (KIP-227).
//!
//! A request lists only the partitions that differ from the previous request, and the response only
//! those that changed. The session remembers the offsets of the others, so its user sees full responses.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use bytes::Bytes;
use tidemark_protocol::{Offset, PartitionIndex};

use super::{
    Call, Fetch, FetchResponse, Fetched, Reader, ResponseError, Wanted, Writer,
    records::FETCH_WITH_SESSIONS,
};

const NO_SESSION: i32 = 0;
/// The epoch of a full request, which closes the session that it names and asks for a new one.
const INITIAL_EPOCH: i32 = 0;

type Key = (Arc<str>, PartitionIndex);

fn key(wanted: &Wanted) -> Key {
    (Arc::clone(&wanted.topic), wanted.partition)
}

/// What one broker of the source remembers of this client's fetches.
#[derive(Debug, Default)]
pub struct FetchSession {
    id: i32,
    /// Of the next request.
    epoch: i32,
    /// The version and the limit in bytes of the previous request.
    shape: (i16, u32),
    partitions: BTreeMap<Key, Entry>,
}

#[derive(Debug)]
struct Entry {
    wanted: Wanted,
    /// The log start and the high watermark as last reported. `None` after an error.
    offsets: Option<(Offset, Offset)>,
}

/// The next request of a session.
#[derive(Debug)]
pub struct SessionFetch<'a> {
    fetch: Fetch<'a>,
    version: i16,
    id: i32,
    epoch: i32,
    listed: Vec<(&'a Wanted, u32)>,
    forgotten: Vec<Wanted>,
}

/// The response to a [`SessionFetch`], for [`FetchSession::complete`].
#[derive(Debug)]
pub struct SessionResponse {
    error: i16,
    id: i32,
    listed: FetchResponse,
    is_whole: bool,
}

impl FetchSession {
    /// Whether the next request can be incremental. A broker with too many sessions grants none.
    pub fn is_open(&self) -> bool {
        self.epoch != INITIAL_EPOCH
    }

    /// Makes the next request a full one. The source may or may not have seen the previous one.
    pub fn reset(&mut self) {
        self.epoch = INITIAL_EPOCH;
        self.partitions.clear();
    }

    /// The request for a fetch, which must be sent in this version.
    pub fn request<'a>(&self, fetch: Fetch<'a>, version: i16) -> SessionFetch<'a> {
        let known = |wanted: &Wanted| self.partitions.get(&key(wanted)).map(|it| &it.wanted);
        let is_replaced =
            |it: &Wanted| known(it).is_some_and(|known| known.topic_id != it.topic_id);
        let is_incremental = self.is_open()
            && self.shape == (version, fetch.max_bytes)
            && !fetch.partitions.iter().any(is_replaced);
        let listed = fetch.partitions.iter().filter(|it| !is_incremental || known(it) != Some(it));
        let listed = listed.map(|it| (it, fetch.max_bytes)).collect();
        let (mut epoch, mut forgotten) = (INITIAL_EPOCH, Vec::new());
        if is_incremental {
            let wanted: BTreeSet<_> = fetch.partitions.iter().map(key).collect();
            let unwanted = self.partitions.iter().filter(|(key, _)| !wanted.contains(key));
            (epoch, forgotten) = (self.epoch, unwanted.map(|(_, it)| it.wanted.clone()).collect());
        }
        SessionFetch { fetch, version, id: self.id, epoch, listed, forgotten }
    }

    /// Takes a response, and adds the partitions that it leaves out because nothing has changed.
    /// `None`: the source has evicted the session or disagrees about it, and a full request can follow
    /// at once.
    pub fn complete(
        &mut self,
        request: &SessionFetch<'_>,
        response: SessionResponse,
    ) -> Result<Option<FetchResponse>, ResponseError> {
        let SessionResponse { error, id, listed: mut response, is_whole } = response;
        let is_incremental = request.epoch != INITIAL_EPOCH;
        if error != 0 || !is_incremental {
            self.reset();
        }
        if error != 0 {
            self.id = if is_incremental { self.id } else { NO_SESSION };
            return is_incremental
                .then_some(None)
                .ok_or(ResponseError::Refused(error, String::new()));
        }
        if id == NO_SESSION || !is_whole || (is_incremental && id != self.id) {
            self.id = id;
            self.reset();
            return Ok(Some(response));
        }
        (self.id, self.epoch) = (id, self.epoch.checked_add(1).unwrap_or(1));
        self.shape = (request.version, request.fetch.max_bytes);
        for wanted in &request.forgotten {
            self.partitions.remove(&key(wanted));
        }
        for &(wanted, _) in &request.listed {
            let offsets = self.partitions.get(&key(wanted)).and_then(|it| it.offsets);
            self.partitions.insert(key(wanted), Entry { wanted: wanted.clone(), offsets });
        }
        // A throttled response is empty whether or not something has changed.
        if response.throttle_ms == 0 || !response.partitions.is_empty() {
            self.add_unchanged(request.fetch.partitions, &mut response);
        }
        Ok(Some(response))
    }

    fn add_unchanged(&mut self, asked: &[Wanted], response: &mut FetchResponse) {
        let mut reported = vec![None; asked.len()];
        for (at, fetched) in &response.partitions {
            reported[*at] = Some(fetched.as_ref().ok().map(|it| (it.log_start, it.high_watermark)));
        }
        let mut is_consistent = true;
        for (at, (wanted, reported)) in asked.iter().zip(reported).enumerate() {
            let entry = self.partitions.get_mut(&key(wanted)).expect("it was listed or is known");
            match (reported, entry.offsets) {
                (Some(offsets), _) => entry.offsets = offsets,
                (None, Some((start, end))) => {
                    response.partitions.push((at, Ok(Fetched::new(start, end, Bytes::new()))));
                }
                (None, None) => is_consistent = false,
            }
        }
        if !is_consistent {
            self.reset();
        }
    }
}

impl Call for SessionFetch<'_> {
    const NAME: &'static str = Fetch::NAME;
    const KEY: i16 = Fetch::KEY;
    const VERSIONS: RangeInclusive<i16> = Fetch::VERSIONS;
    const FLEXIBLE_FROM: i16 = Fetch::FLEXIBLE_FROM;
    type Response = SessionResponse;

    fn version_max(&self) -> i16 {
        self.version
    }

    fn write(&self, out: &mut Writer) {
        self.fetch.write_parts(out, self.id, self.epoch, &self.listed, &self.forgotten);
    }

    fn read(&self, response: &mut Reader) -> Result<SessionResponse, ResponseError> {
        response.throttle()?;
        let session = response.since(FETCH_WITH_SESSIONS, |it| Ok((it.i16()?, it.i32()?)))?;
        let (error, id) = session.unwrap_or((0, NO_SESSION));
        let (listed, is_whole) = self.fetch.read_partitions(response)?;
        Ok(SessionResponse { error, id, listed, is_whole })
    }
}
