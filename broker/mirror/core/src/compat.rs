//! Released items that only other programs use. Each is re-exported at its released path.

use std::ops::RangeInclusive;

use tidemark_protocol::{Offset, PartitionIndex, TopicId};

use crate::kafka::{Call, GroupStates, Reader, ResponseError, ShareStates, Writer};

/// [`ShareStates`] without the lag, and without the partitions that have no start offset.
#[derive(Debug)]
pub struct ShareOffsets<'a>(ShareStates<'a>);

impl<'a> ShareOffsets<'a> {
    pub fn new(groups: &'a [String]) -> Self {
        Self(ShareStates::new(groups))
    }
}

/// By topic, the partitions in which a share group has started, each with its start offset.
pub type StartOffsets = Vec<(TopicId, Vec<(PartitionIndex, Offset)>)>;

impl Call for ShareOffsets<'_> {
    const NAME: &'static str = ShareStates::NAME;
    const KEY: i16 = ShareStates::KEY;
    const VERSIONS: RangeInclusive<i16> = 0..=0;
    const FLEXIBLE_FROM: i16 = ShareStates::FLEXIBLE_FROM;
    type Response = Vec<(String, Result<StartOffsets, i16>)>;

    fn write(&self, out: &mut Writer) {
        self.0.write(out);
    }

    fn read(&self, response: &mut Reader) -> Result<Self::Response, ResponseError> {
        let groups = self.0.read(response)?.into_iter();
        Ok(groups.map(|(name, states)| (name, states.map(start_offsets))).collect())
    }
}

fn start_offsets(states: GroupStates) -> StartOffsets {
    let topics = states.into_iter().map(|(id, partitions)| {
        let started = partitions.into_iter().filter_map(|(index, it)| Some((index, it.start?)));
        (id, started.collect())
    });
    topics.collect()
}
