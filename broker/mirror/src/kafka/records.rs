//! The source's records and offsets.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use bytes::{BufMut as _, Bytes};
use tidemark_protocol::{Offset, PartitionIndex, TopicId};

use super::{Call, Reader, ResponseError, Writer};

/// The first version of Fetch that names topics by id.
const FETCH_BY_ID: i16 = 13;
const CONSUMER: i32 = -1;

/// A partition of the source in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wanted {
    pub topic: Arc<str>,
    pub topic_id: Option<TopicId>,
    pub partition: PartitionIndex,
    /// The source refuses the request in any other epoch.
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
#[non_exhaustive]
pub struct Fetch<'a> {
    pub partitions: &'a [Wanted],
    pub max_bytes: u32,
    pub max_wait_ms: u32,
}

impl<'a> Fetch<'a> {
    pub fn new(partitions: &'a [Wanted], max_bytes: u32, max_wait_ms: u32) -> Self {
        Self { partitions, max_bytes, max_wait_ms }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FetchResponse {
    pub throttle_ms: u32,
    /// With the index in the request. A throttled response has none.
    pub partitions: Vec<(usize, Result<Fetched, i16>)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetched {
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
    const VERSIONS: RangeInclusive<i16> = 11..=FETCH_BY_ID;
    const FLEXIBLE_FROM: i16 = 12;
    type Response = FetchResponse;

    fn version_max(&self) -> i16 {
        FETCH_BY_ID - i16::from(self.partitions.iter().any(|it| it.topic_id.is_none()))
    }

    fn write(&self, out: &mut Writer) {
        out.put_i32(CONSUMER);
        out.put_u32(self.max_wait_ms);
        out.put_i32(1);
        out.put_u32(self.max_bytes);
        // Uncommitted; no session id, and the epoch that opens none.
        out.put_slice(&[0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]);
        out.array(&by_topic(self.partitions), |out, partitions| {
            match partitions[0].topic_id.filter(|_| out.version >= FETCH_BY_ID) {
                Some(id) => out.put_slice(&id.0),
                None => out.string(&partitions[0].topic),
            }
            out.array(partitions, |out, wanted| {
                out.put_u32(wanted.partition);
                out.put_i32(wanted.leader_epoch);
                out.put_u64(wanted.offset);
                // No last fetched epoch, from version 12 on, and no log start.
                let unset = if out.version >= 12 { 12 } else { 8 };
                out.put_bytes(0xff, unset);
                out.put_u32(self.max_bytes);
            });
        });
        // No forgotten topics, and no rack.
        out.length(Some(0));
        out.string("");
    }

    /// The response may be cut off within records, so that the header of an oversized batch shows.
    fn read(&self, response: &mut Reader) -> Result<FetchResponse, ResponseError> {
        let throttle_ms = response.i32()?.try_into().unwrap_or(0);
        response.error(false)?;
        let _session = response.i32()?;
        let is_by_id = response.version >= FETCH_BY_ID;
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
                    return Ok(FetchResponse { throttle_ms, partitions });
                }
                response.end()?;
            }
            response.end()?;
        }
        Ok(FetchResponse { throttle_ms, partitions })
    }
}

fn fetched(partition: &mut Reader) -> Result<(Result<Fetched, i16>, bool), ResponseError> {
    let (error, high_watermark) = (partition.i16()?, partition.unsigned()?);
    let (_last_stable, log_start) = (partition.i64()?, partition.unsigned()?);
    partition.array(|aborted| aborted.skip(16))?;
    let _preferred_replica = partition.i32()?;
    let (records, is_whole) = partition.bytes_or_rest()?;
    match (error, log_start, high_watermark) {
        (0, Some(start), Some(end)) => Ok((Ok(Fetched::new(start, end, records)), is_whole)),
        (0, ..) => Err(ResponseError::Malformed("an offset is negative")),
        (error, ..) => Ok((Err(error), is_whole)),
    }
}

/// A limit of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
    const VERSIONS: RangeInclusive<i16> = 5..=5;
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
                out.put_i32(wanted.leader_epoch);
                out.put_i64(if limit == Limit::Start { -2 } else { -1 });
            });
        });
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        const UNKNOWN_SERVER_ERROR: i16 = -1;
        let _throttle_ms = response.i32()?;
        let partition = |it: &mut Reader| {
            let (index, error, _timestamp) = (it.index()?, it.i16()?, it.i64()?);
            let (offset, _epoch) = (it.unsigned()?, it.i32()?);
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
