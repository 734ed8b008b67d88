//! The source's groups and their committed offsets.

use std::ops::RangeInclusive;

use bytes::BufMut as _;
use tidemark_protocol::{Offset, PartitionIndex};

use super::{Call, Reader, ResponseError, Writer};

/// Asks a broker for the groups that it coordinates.
#[derive(Debug)]
pub struct ListGroups;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceGroup {
    pub name: String,
    /// Such as `consumer`, `connect`, `share` or `streams`. Empty for one that only stores offsets.
    pub protocol_type: String,
    /// Always false before Kafka 2.6.
    pub has_members: bool,
}

impl Call for ListGroups {
    const NAME: &'static str = "ListGroups";
    const KEY: i16 = 16;
    const VERSIONS: RangeInclusive<i16> = 0..=4;
    const FLEXIBLE_FROM: i16 = 3;
    type Response = Vec<SourceGroup>;

    fn write(&self, out: &mut Writer) {
        // In any state.
        if out.version >= 4 {
            out.length(Some(0));
        }
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.since(1, Reader::throttle)?;
        response.error(false)?;
        response.array(|group| {
            let (name, protocol_type) = (group.string()?, group.string()?);
            let state = group.since(4, Reader::string)?;
            let has_members = state.is_some_and(|it| !["Empty", "Dead"].contains(&it.as_str()));
            Ok(SourceGroup { name, protocol_type, has_members })
        })
    }
}

/// Asks a group's coordinator for all its offsets.
#[derive(Debug)]
pub struct OffsetFetch<'a> {
    pub group: &'a str,
    /// Whether an offset that an open transaction may replace is an error. Kafka before 2.5 cannot tell.
    pub requires_stable: bool,
}

impl<'a> OffsetFetch<'a> {
    pub fn new(group: &'a str, requires_stable: bool) -> Self {
        Self { group, requires_stable }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    pub partition: PartitionIndex,
    pub offset: Option<Offset>,
    pub metadata: String,
    pub error: i16,
}

impl Call for OffsetFetch<'_> {
    const NAME: &'static str = "OffsetFetch";
    const KEY: i16 = 9;
    const VERSIONS: RangeInclusive<i16> = 2..=7;
    const FLEXIBLE_FROM: i16 = 6;
    /// By topic, or the group's error code.
    type Response = Result<Vec<(String, Vec<GroupOffset>)>, i16>;

    fn write(&self, out: &mut Writer) {
        out.string(self.group);
        out.length(None);
        if out.version >= 7 {
            out.put_u8(self.requires_stable.into());
        }
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        response.since(3, Reader::throttle)?;
        let partition = |it: &mut Reader| {
            let (partition, offset) = (it.index()?, it.unsigned()?);
            let _leader_epoch = it.since(5, Reader::i32)?;
            Ok(GroupOffset { partition, offset, metadata: it.string()?, error: it.i16()? })
        };
        let topics = response.array(|topic| Ok((topic.string()?, topic.array(partition)?)))?;
        let error = response.i16()?;
        Ok(if error == 0 { Ok(topics) } else { Err(error) })
    }
}
