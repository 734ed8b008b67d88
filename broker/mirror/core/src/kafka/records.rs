//! The source's records and offsets.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use bytes::{BufMut as _, Bytes};
use tidemark_protocol::{Offset, PartitionIndex, TopicId};

use super::{Call, Reader, ResponseError, Writer};

/// The first versions of Fetch with log starts, with sessions, and with topics named by id.
const FETCH_WITH_START: i16 = 5;
pub(super) const FETCH_WITH_SESSIONS: i16 = 7;
pub(super) const FETCH_BY_ID: i16 = 13;
/// The session id and the epoch of a fetch that neither has nor opens a session.
const NO_SESSION: i32 = 0;
const FINAL_EPOCH: i32 = -1;
const CONSUMER: i32 = -1;

/// A partition of the source in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub topic: Arc<str>,
    pub topic_id: Option<TopicId>,
    pub partition: PartitionIndex,
    /// The source refuses the request in any other epoch, unless this is negative.
    pub leader_epoch: i32,
    /// Where a fetch starts.
    pub offset: Offset,
}

impl Wanted {
    pub fn new(
        (topic, topic_id): (Arc<str>, Option<TopicId>),
        partition: PartitionIndex,
        leader_epoch: i32,
        offset: Offset,
    ) -> Self {
        Self { topic, topic_id, partition, leader_epoch, offset }
    }
}

fn by_topic(partitions: &[Wanted]) -> Vec<&[Wanted]> {
    partitions.chunk_by(|one, next| one.topic == next.topic).collect()
}

/// Fetches uncommitted records too, without a session. The source fills the response in the order of
/// the partitions.
#[derive(Debug)]
pub struct Fetch<'a> {
    pub partitions: &'a [Wanted],
    pub max_bytes: u32,
    pub max_wait_ms: u32,
}

impl<'a> Fetch<'a> {
    pub fn new(partitions: &'a [Wanted], max_bytes: u32, max_wait_ms: u32) -> Self {
        Self { partitions, max_bytes, max_wait_ms }
    }

    /// Writes these partitions, each with its limit in bytes, and those that the session forgets.
    pub(super) fn write_parts(
        &self,
        out: &mut Writer,
        session: i32,
        epoch: i32,
        listed: &[(&Wanted, u32)],
        forgotten: &[Wanted],
    ) {
        let topic = |out: &mut Writer, wanted: &Wanted| match wanted
            .topic_id
            .filter(|_| out.version >= FETCH_BY_ID)
        {
            Some(id) => out.put_slice(&id.0),
            None => out.string(&wanted.topic),
        };
        out.put_i32(CONSUMER);
        out.put_u32(self.max_wait_ms);
        out.put_i32(1);
        out.put_u32(self.max_bytes);
        // Uncommitted.
        out.put_u8(0);
        if out.version >= FETCH_WITH_SESSIONS {
            out.put_i32(session);
            out.put_i32(epoch);
        }
        let topics: Vec<_> = listed.chunk_by(|one, next| one.0.topic == next.0.topic).collect();
        out.array(&topics, |out, partitions| {
            topic(out, partitions[0].0);
            out.array(partitions, |out, (wanted, max_bytes)| {
                out.put_u32(wanted.partition);
                if out.version >= 9 {
                    out.put_i32(wanted.leader_epoch);
                }
                out.put_u64(wanted.offset);
                // No last fetched epoch, and no log start.
                let unset = match out.version {
                    ..FETCH_WITH_START => 0,
                    FETCH_WITH_START..12 => 8,
                    _ => 12,
                };
                out.put_bytes(0xff, unset);
                out.put_u32(*max_bytes);
            });
        });
        if out.version >= FETCH_WITH_SESSIONS {
            out.array(&by_topic(forgotten), |out, partitions| {
                topic(out, &partitions[0]);
                out.length(Some(partitions.len()));
                for wanted in *partitions {
                    out.put_u32(wanted.partition);
                }
            });
        }
        if out.version >= 11 {
            // No rack. A follower whose log ends before the copy would look like a diverged source.
            out.string("");
        }
    }

    /// Reads what follows the session id. Also returns whether the response is whole: it may be cut off
    /// within records, so that the header of an oversized batch shows.
    pub(super) fn read_partitions(
        &self,
        response: &mut Reader,
    ) -> Result<(FetchResponse, bool), ResponseError> {
        let (is_by_id, throttle_ms) = (response.version >= FETCH_BY_ID, response.throttle_ms);
        let mut asked: BTreeMap<&[u8], BTreeMap<PartitionIndex, usize>> = BTreeMap::new();
        for (at, wanted) in self.partitions.iter().enumerate() {
            let id = wanted.topic_id.as_ref().filter(|_| is_by_id);
            let topic = id.map_or(wanted.topic.as_bytes(), |id| &id.0);
            asked.entry(topic).or_default().insert(wanted.partition, at);
        }
        let mut partitions = Vec::new();
        for _ in 0..response.count()? {
            let topic =
                if is_by_id { response.id()?.0.into() } else { response.string()?.into_bytes() };
            for _ in 0..response.count()? {
                let index = response.index()?;
                let at = asked.get_mut(&topic[..]).and_then(|asked| asked.remove(&index));
                let at = at.ok_or(ResponseError::Malformed("a partition was not asked for"))?;
                let (fetched, is_whole) = fetched(response)?;
                partitions.push((at, fetched));
                if !is_whole {
                    return Ok((FetchResponse { throttle_ms, partitions }, false));
                }
                response.end()?;
            }
            response.end()?;
        }
        Ok((FetchResponse { throttle_ms, partitions }, true))
    }
}

impl Fetch<'_> {
    /// Whether a response in this version has the log starts.
    pub fn has_log_starts(version: i16) -> bool {
        version >= FETCH_WITH_START
    }

    /// Whether a request in this version fails for a topic that was deleted and created again.
    pub fn is_by_id(version: i16) -> bool {
        version >= FETCH_BY_ID
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchResponse {
    pub throttle_ms: u32,
    /// With the index in the request. A throttled response has none.
    pub partitions: Vec<(usize, Result<Fetched, i16>)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    /// Zero in version 4.
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// May end with a part of a batch.
    pub records: Bytes,
}

impl Fetched {
    pub fn new(log_start: Offset, high_watermark: Offset, records: Bytes) -> Self {
        Self { log_start, high_watermark, records }
    }
}

impl Call for Fetch<'_> {
    const NAME: &'static str = "Fetch";
    const KEY: i16 = 1;
    const VERSIONS: RangeInclusive<i16> = 4..=FETCH_BY_ID;
    const FLEXIBLE_FROM: i16 = 12;
    type Response = FetchResponse;

    fn version_max(&self) -> i16 {
        FETCH_BY_ID - i16::from(self.partitions.iter().any(|it| it.topic_id.is_none()))
    }

    fn write(&self, out: &mut Writer) {
        let listed: Vec<_> = self.partitions.iter().map(|it| (it, self.max_bytes)).collect();
        self.write_parts(out, NO_SESSION, FINAL_EPOCH, &listed, &[]);
    }

    fn read(&self, response: &mut Reader) -> Result<FetchResponse, ResponseError> {
        response.throttle()?;
        response.since(FETCH_WITH_SESSIONS, |it| it.error(false))?;
        let _session = response.since(FETCH_WITH_SESSIONS, Reader::i32)?;
        Ok(self.read_partitions(response)?.0)
    }
}

/// A [`Fetch`] with a limit in bytes for each of its partitions.
#[derive(Debug)]
pub struct FetchEach<'a>(pub Fetch<'a>, pub &'a [u32]);

impl Call for FetchEach<'_> {
    const NAME: &'static str = Fetch::NAME;
    const KEY: i16 = Fetch::KEY;
    const VERSIONS: RangeInclusive<i16> = Fetch::VERSIONS;
    const FLEXIBLE_FROM: i16 = Fetch::FLEXIBLE_FROM;
    type Response = FetchResponse;

    fn version_max(&self) -> i16 {
        self.0.version_max()
    }

    fn write(&self, out: &mut Writer) {
        let listed: Vec<_> = self.0.partitions.iter().zip(self.1.iter().copied()).collect();
        self.0.write_parts(out, NO_SESSION, FINAL_EPOCH, &listed, &[]);
    }

    fn read(&self, response: &mut Reader) -> Result<FetchResponse, ResponseError> {
        self.0.read(response)
    }
}

fn fetched(partition: &mut Reader) -> Result<(Result<Fetched, i16>, bool), ResponseError> {
    let (error, high_watermark) = (partition.i16()?, partition.unsigned()?);
    let _last_stable = partition.i64()?;
    let log_start = partition.since(FETCH_WITH_START, Reader::unsigned)?.unwrap_or(Some(0));
    partition.array(|aborted| aborted.skip(16))?;
    let _preferred_replica = partition.since(11, Reader::i32)?;
    let (records, is_whole) = partition.bytes_or_rest()?;
    match (error, log_start, high_watermark) {
        (0, Some(start), Some(end)) => Ok((Ok(Fetched::new(start, end, records)), is_whole)),
        (0, ..) => Err(ResponseError::Malformed("an offset is negative")),
        (error, ..) => Ok((Err(error), is_whole)),
    }
}

/// A limit of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Start,
    LastStable,
    HighWatermark,
}

#[derive(Debug)]
pub struct ListOffsets<'a>(pub &'a [Wanted], pub Limit);

impl Call for ListOffsets<'_> {
    const NAME: &'static str = "ListOffsets";
    const KEY: i16 = 2;
    const VERSIONS: RangeInclusive<i16> = 2..=7;
    const FLEXIBLE_FROM: i16 = 6;
    /// In the order of the request: the offset, or an error code.
    type Response = Vec<Result<Offset, i16>>;

    fn write(&self, out: &mut Writer) {
        let Self(partitions, limit) = *self;
        out.put_i32(CONSUMER);
        out.put_u8((limit == Limit::LastStable).into());
        out.array(&by_topic(partitions), |out, partitions| {
            out.string(&partitions[0].topic);
            out.array(partitions, |out, wanted| {
                out.put_u32(wanted.partition);
                if out.version >= 4 {
                    out.put_i32(wanted.leader_epoch);
                }
                out.put_i64(if limit == Limit::Start { -2 } else { -1 });
            });
        });
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        const UNKNOWN_SERVER_ERROR: i16 = -1;
        response.throttle()?;
        let partition = |it: &mut Reader| {
            let (index, error, _timestamp) = (it.index()?, it.i16()?, it.i64()?);
            let (offset, _epoch) = (it.unsigned()?, it.since(4, Reader::i32)?);
            Ok((index, if error == 0 { offset.ok_or(UNKNOWN_SERVER_ERROR) } else { Err(error) }))
        };
        let mut found: BTreeMap<String, BTreeMap<_, _>> = BTreeMap::new();
        for (topic, offsets) in response.array(|it| Ok((it.string()?, it.array(partition)?)))? {
            found.entry(topic).or_default().extend(offsets);
        }
        let one = |wanted: &Wanted| found.get(&*wanted.topic)?.get(&wanted.partition).copied();
        Ok(self.0.iter().map(|wanted| one(wanted).unwrap_or(Err(UNKNOWN_SERVER_ERROR))).collect())
    }
}
