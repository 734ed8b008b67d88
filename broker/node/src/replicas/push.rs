//! A push from a leader to a follower: how answers go into its frame, and how they come out again.

use std::ops::Range;

use bytes::Bytes;
use tidemark_protocol::{
    Offset,
    messages::{ReplicaPush, ReplicaPushHeader},
};
use tidemark_storage::disk::FileSlice;

/// A leader's answer for one partition, as it travels.
#[derive(Debug)]
pub struct PushedAnswer {
    pub push: ReplicaPush,
    pub batches: FileSlice,
    /// See [`ReplicaPushHeader::headers_crcs`].
    pub(crate) headers_crc: u32,
    /// See [`ReplicaPushHeader::deleted_below`].
    pub deleted_below: Option<Offset>,
    /// See [`ReplicaPushHeader::deleted_markers`].
    pub(crate) deleted_markers: Range<Offset>,
    /// Where batches of the log end. It does not travel.
    pub(super) next_offset: Option<Offset>,
}

/// The header and payload of a push frame.
#[derive(Debug, Default)]
pub struct Push {
    pub header: ReplicaPushHeader,
    /// The batches of each answer.
    pub payload: Vec<FileSlice>,
    payload_bytes: usize,
}

impl Push {
    pub fn add(&mut self, answer: PushedAnswer) {
        let markers = answer.deleted_markers;
        if !markers.is_empty() {
            self.header.deleted_markers.resize(self.header.partitions.len(), (0, 0));
            self.header.deleted_markers.push((markers.start, markers.end));
        }
        // Fields are identified by their positions, so only the last ones can be left out.
        if answer.deleted_below.is_some() || !markers.is_empty() {
            self.header.deleted_below.resize(self.header.partitions.len(), None);
            self.header.deleted_below.push(answer.deleted_below);
        }
        self.header.partitions.push(answer.push);
        self.header.headers_crcs.push(answer.headers_crc);
        self.payload_bytes += answer.batches.len();
        self.payload.push(answer.batches);
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    /// Cuts a received push into its answers.
    ///
    /// # Errors
    /// If the header contradicts itself or the payload.
    pub fn answers(
        header: ReplicaPushHeader,
        mut payload: Bytes,
    ) -> Result<Vec<PushedAnswer>, &'static str> {
        let ReplicaPushHeader { partitions, headers_crcs, deleted_below, deleted_markers } = header;
        if headers_crcs.len() != partitions.len() {
            return Err("it does not have one checksum for each partition");
        }
        let mut reasons = deleted_below.into_iter();
        let mut markers = deleted_markers.into_iter();
        let answers = partitions.into_iter().zip(headers_crcs).map(|(push, headers_crc)| {
            if push.batch_bytes as usize > payload.len() {
                return Err("it is shorter than it says");
            }
            let batches = payload.split_to(push.batch_bytes as usize).into();
            let deleted_below = reasons.next().flatten();
            let deleted_markers = markers.next().map_or(0..0, |(start, end)| start..end);
            Ok(PushedAnswer {
                push,
                batches,
                headers_crc,
                deleted_below,
                deleted_markers,
                next_offset: None,
            })
        });
        answers.collect()
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{TopicId, TopicPartition};

    use super::*;

    fn push_of(batches: &[&'static [u8]], headers_crc: u32) -> Push {
        let mut push = Push::default();
        for (batches, partition) in batches.iter().zip(0..) {
            push.add(PushedAnswer {
                push: ReplicaPush {
                    partition: TopicPartition { topic_id: TopicId([7; 16]), partition },
                    leader_epoch: 1,
                    round: 1,
                    high_watermark: 0,
                    log_start_offset: 0,
                    batch_bytes: u32::try_from(batches.len()).unwrap(),
                    refusal: None,
                    removals_end: 0,
                },
                batches: Bytes::from_static(batches).into(),
                headers_crc: headers_crc + partition,
                deleted_below: (partition == 1).then_some(5),
                deleted_markers: if partition == 2 { 3..4 } else { 0..0 },
                next_offset: None,
            });
        }
        push
    }

    #[test]
    fn each_answer_gets_its_batches_and_its_checksum() {
        let push = push_of(&[b"one", b"", b"three"], 10);
        let answers = Push::answers(push.header.clone(), "onethree".into()).unwrap();
        let found: Vec<_> = answers.iter().map(|one| (&*one.batches, one.headers_crc)).collect();
        assert_eq!(found, [(&b"one"[..], 10), (b"", 11), (b"three", 12)]);
        let reasons: Vec<_> = answers.iter().map(|one| one.deleted_below).collect();
        assert_eq!(reasons, [None, Some(5), None]);
        let markers: Vec<_> = answers.iter().map(|one| one.deleted_markers.clone()).collect();
        assert_eq!(markers, [0..0, 0..0, 3..4]);

        assert!(Push::answers(push.header.clone(), "onethre".into()).is_err());
        let mut lacking = push.header;
        lacking.headers_crcs.pop();
        assert!(Push::answers(lacking.clone(), "onethree".into()).is_err());
        lacking.headers_crcs.clear();
        assert!(Push::answers(lacking, "onethree".into()).is_err());
    }
}
