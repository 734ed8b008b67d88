//! The source's state besides records and offsets: by a request that only Tidemark has, and by Kafka's
//! requests for share groups.

use std::ops::RangeInclusive;

use bytes::BufMut as _;
use tidemark_protocol::{
    Failure, LeaderEpoch, Offset, PartitionIndex, TopicId,
    limits::TOPIC_PARTITIONS_MAX,
    messagepack,
    messages::{STATE_API_KEY, StateRequest, StateResponse},
};

use super::{Call, DescribeConfigs, Reader, ResponseError, Writer};
use crate::shares::ShareState;

/// Asks any broker of a Tidemark source. Both bodies are MessagePack.
#[derive(Debug)]
pub struct ReadState(StateRequest);

impl ReadState {
    pub fn new(request: StateRequest) -> Self {
        Self(request)
    }
}

impl Call for ReadState {
    const NAME: &'static str = "ReadState";
    const KEY: i16 = STATE_API_KEY;
    const VERSIONS: RangeInclusive<i16> = 0..=0;
    type Response = Result<StateResponse, Failure>;

    fn write(&self, out: &mut Writer) {
        let mut body = Vec::new();
        messagepack::encode(&self.0, &mut body).expect("plain data encodes into a vector");
        out.put_slice(&body);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        messagepack::decode(&response.bytes()?, TOPIC_PARTITIONS_MAX as usize)
            .map_err(|_| ResponseError::Malformed("its MessagePack cannot be decoded"))
    }
}

/// A call whose refusal is a response, with the error code.
#[derive(Debug)]
pub struct Refusable<C>(C);

impl<C> Refusable<C> {
    pub fn new(call: C) -> Self {
        Self(call)
    }
}

impl<C: Call> Call for Refusable<C> {
    const NAME: &'static str = C::NAME;
    const KEY: i16 = C::KEY;
    const VERSIONS: RangeInclusive<i16> = C::VERSIONS;
    const FLEXIBLE_FROM: i16 = C::FLEXIBLE_FROM;
    type Response = Result<C::Response, i16>;

    fn write(&self, out: &mut Writer) {
        self.0.write(out);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        match self.0.read(response) {
            Err(ResponseError::Refused(code, _)) => Ok(Err(code)),
            outcome => outcome.map(Ok),
        }
    }
}

/// Asks any broker for the settings of groups. Kafka has them since 4.0.
#[derive(Debug)]
pub struct GroupConfigs<'a>(&'a [String]);

impl<'a> GroupConfigs<'a> {
    pub fn new(groups: &'a [String]) -> Self {
        Self(groups)
    }
}

impl Call for GroupConfigs<'_> {
    const NAME: &'static str = DescribeConfigs::NAME;
    const KEY: i16 = DescribeConfigs::KEY;
    const VERSIONS: RangeInclusive<i16> = 2..=2;
    type Response = <DescribeConfigs<'static> as Call>::Response;

    fn write(&self, out: &mut Writer) {
        const GROUP: u8 = 32;
        out.array(self.0, |out, name| {
            out.put_u8(GROUP);
            out.string(name);
            out.length(None);
        });
        // No synonyms.
        out.put_u8(0);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        DescribeConfigs::Topics(&[]).read(response)
    }
}

/// Asks their coordinator for the start offsets of share groups. Kafka serves it since 4.1, and the lag
/// since 4.2.
#[derive(Debug)]
pub struct ShareStates<'a>(&'a [String]);

impl<'a> ShareStates<'a> {
    pub fn new(groups: &'a [String]) -> Self {
        Self(groups)
    }
}

/// A share group's partitions by topic.
pub type GroupStates = Vec<(TopicId, Vec<(PartitionIndex, ShareState)>)>;

impl Call for ShareStates<'_> {
    const NAME: &'static str = "DescribeShareGroupOffsets";
    const KEY: i16 = 90;
    const VERSIONS: RangeInclusive<i16> = 0..=1;
    const FLEXIBLE_FROM: i16 = 0;
    /// By group: its offsets, or the first error code of the group or a partition.
    type Response = Vec<(String, Result<GroupStates, i16>)>;

    fn write(&self, out: &mut Writer) {
        out.array(self.0, |out, group| {
            out.string(group);
            // All topics.
            out.length(None);
        });
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.throttle()?;
        response.array(|group| {
            let (name, mut errors) = (group.string()?, Vec::new());
            let topics = group.array(|topic| {
                let (_name, id) = (topic.string()?, topic.id()?);
                let starts = topic.array(|it| {
                    let (index, start, _leader_epoch) = (it.index()?, it.unsigned()?, it.i32()?);
                    let lag = it.since(1, Reader::unsigned)?.flatten();
                    errors.push(it.i16()?);
                    it.string().map(|_message| (index, ShareState { start, lag }))
                })?;
                Ok((id, starts))
            })?;
            let (error, _message) = (group.i16()?, group.string()?);
            let error = std::iter::once(error).chain(errors).find(|code| *code != 0);
            Ok((name, error.map_or(Ok(topics), Err)))
        })
    }
}

/// Asks a leader where leader epochs end in its log.
#[derive(Debug)]
pub struct EpochEnds<'a>(&'a [(String, PartitionIndex, LeaderEpoch)]);

impl<'a> EpochEnds<'a> {
    /// Each has a topic, a partition and an epoch.
    pub fn new(epochs: &'a [(String, PartitionIndex, LeaderEpoch)]) -> Self {
        Self(epochs)
    }
}

impl Call for EpochEnds<'_> {
    const NAME: &'static str = "OffsetForLeaderEpoch";
    const KEY: i16 = 23;
    const VERSIONS: RangeInclusive<i16> = 2..=2;
    /// In the order of a Tidemark source's request: the end if the log has one, or an error code.
    type Response = Vec<Result<Option<Offset>, i16>>;

    fn write(&self, out: &mut Writer) {
        out.array(self.0, |out, (topic, partition, epoch)| {
            out.string(topic);
            out.length(Some(1));
            out.put_u32(*partition);
            // Whatever the current epoch is.
            out.put_i32(-1);
            out.put_u32(*epoch);
        });
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.throttle()?;
        let partition = |it: &mut Reader| {
            let (error, _index, _epoch, end) = (it.i16()?, it.i32()?, it.i32()?, it.unsigned()?);
            Ok(if error == 0 { Ok(end) } else { Err(error) })
        };
        let ends = response.array(|topic| topic.string().and_then(|_| topic.array(partition)))?;
        Some(ends.concat())
            .filter(|ends| ends.len() == self.0.len())
            .ok_or(ResponseError::Malformed("it has other partitions than the request"))
    }
}
