//! The records of share groups in a coordinator's log.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize, Serializer};
use tidemark_protocol::{
    LeaderEpoch, Offset, TopicPartition,
    messages::{OffsetSet, QueueOrigin, RecordCounts, StoredRange},
};

use crate::record::{Record, RecordError, decode_key, decode_value, encode, encode_key};

/// How the name of every key begins.
const PREFIX: &[u8] = b"Share";

/// The number of the page that is a [`RedrivenPage`].
pub(super) const REDRIVEN_PAGE: u32 = u32::MAX;

/// The order and content of the fields never change: compaction compares their bytes.
#[derive(Serialize, Deserialize)]
#[expect(clippy::enum_variant_names, reason = "the names are stored beside those of other keys")]
enum Key {
    ShareEpoch { group: String },
    ShareMember { group: String, member: String },
    ShareHead { group: String, partition: TopicPartition },
    SharePage { group: String, partition: TopicPartition, number: u32 },
    ShareRedrive { group: String, partition: TopicPartition },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) client_id: String,
    pub(crate) host: String,
    pub(crate) rack: Option<String>,
    pub(crate) topics: BTreeSet<String>,
    pub(crate) session_timeout_ms: u64,
}

/// A group's progress in one partition, apart from its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The offset in this log of the start or the last reset. Pages of another generation do not count,
    /// so a reset need not delete them all at once.
    pub(crate) generation: Offset,
    /// The offset in this log of the last opening or reset, so it never repeats.
    pub(crate) fence: Offset,
    /// The highest epoch in which a leader has opened it.
    pub(crate) leader_epoch: LeaderEpoch,
    /// The last write under this fence.
    pub(crate) write_number: u64,
    /// Below it, what no page lists is finished.
    pub(crate) frontier: Offset,
    /// The epoch of the leader that wrote the frontier.
    pub(crate) frontier_epoch: Option<LeaderEpoch>,
    /// The sum of the pages. The loader checks it, because a missing page would look finished. Kept
    /// records count as parked, as they are stored.
    #[serde(serialize_with = "stored_counts")]
    pub(crate) records: RecordCounts,
    /// How many partitions the topic had when the group started here. Later ones start at their
    /// beginning.
    pub(crate) topic_partitions: u32,
    /// Tells a mirror whether it may replace the progress. `None`: written before 0.5.0.
    #[serde(default)]
    pub(crate) origin: Option<QueueOrigin>,
}

fn stored_counts<S: Serializer>(counts: &RecordCounts, serializer: S) -> Result<S::Ok, S::Error> {
    let RecordCounts { available, acquired, delayed, blocked, archiving, parked, .. } = *counts;
    [available, acquired, delayed, blocked, archiving, parked].serialize(serializer)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) generation: Offset,
    pub(crate) ranges: Vec<StoredRange>,
}

/// The redriven letters behind a pending one. It has the key of a [`Page`], and begins like an empty
/// page of a past generation.
#[derive(Serialize, Deserialize)]
struct RedrivenPage {
    generation: Offset,
    ranges: Vec<StoredRange>,
    letters: OffsetSet,
}

/// A decoded record, without its group. `None` as the last field is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShareChange {
    /// The group exists while it has an epoch.
    Epoch(Option<i32>),
    Member(String, Option<Member>),
    Head(TopicPartition, Option<Head>),
    Page(TopicPartition, u32, Option<Page>),
    /// The offset in a partition of a dead-letter topic below which all letters were redriven.
    Redrive(TopicPartition, Option<Offset>),
    /// The redriven letters beyond that offset.
    RedrivenLater(TopicPartition, Option<OffsetSet>),
}

impl ShareChange {
    pub(crate) fn is_in(record: &Record) -> bool {
        record.key_starts_with(PREFIX)
    }

    /// The partition whose progress it changes.
    pub(crate) const fn partition(&self) -> Option<TopicPartition> {
        match self {
            Self::Epoch(_) | Self::Member(..) => None,
            Self::Head(id, _)
            | Self::Page(id, ..)
            | Self::Redrive(id, _)
            | Self::RedrivenLater(id, _) => Some(*id),
        }
    }

    pub(crate) fn encode(&self, group: &str) -> Record {
        let group = group.to_owned();
        let (key, value) = match *self {
            Self::Epoch(ref value) => (Key::ShareEpoch { group }, value.as_ref().map(encode)),
            Self::Member(ref member, ref value) => {
                (Key::ShareMember { group, member: member.clone() }, value.as_ref().map(encode))
            }
            Self::Head(partition, ref value) => {
                (Key::ShareHead { group, partition }, value.as_ref().map(encode))
            }
            Self::Page(partition, number, ref value) => {
                (Key::SharePage { group, partition, number }, value.as_ref().map(encode))
            }
            Self::Redrive(partition, ref value) => {
                (Key::ShareRedrive { group, partition }, value.as_ref().map(encode))
            }
            Self::RedrivenLater(partition, ref value) => {
                let page =
                    |letters| RedrivenPage { generation: Offset::MAX, ranges: Vec::new(), letters };
                let key = Key::SharePage { group, partition, number: REDRIVEN_PAGE };
                (key, value.clone().map(page).as_ref().map(encode))
            }
        };
        Record { key: encode_key(&key), value }
    }

    /// Reads what [`Self::encode`] wrote. The bytes may be anything.
    pub(crate) fn decode(record: &Record) -> Result<(String, Self), RecordError> {
        let value = record.value.as_deref();
        Ok(match decode_key(&record.key)? {
            Key::ShareEpoch { group } => (group, Self::Epoch(value.map(decode_value).transpose()?)),
            Key::ShareMember { group, member } => {
                (group, Self::Member(member, value.map(decode_value).transpose()?))
            }
            Key::ShareHead { group, partition } => {
                (group, Self::Head(partition, value.map(decode_value).transpose()?))
            }
            Key::SharePage { group, partition, number: REDRIVEN_PAGE } => {
                let page = value.map(decode_value::<RedrivenPage>).transpose()?;
                (group, Self::RedrivenLater(partition, page.map(|page| page.letters)))
            }
            Key::SharePage { group, partition, number } => {
                (group, Self::Page(partition, number, value.map(decode_value).transpose()?))
            }
            Key::ShareRedrive { group, partition } => {
                (group, Self::Redrive(partition, value.map(decode_value).transpose()?))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::TopicId;

    use super::*;

    #[test]
    fn a_stored_head_is_read_with_and_without_its_origin() {
        let fields = b"\x01\x02\x03\x04\x05\xc0\x96\0\0\0\0\0\0\x01";
        let origins: [(&[u8], _); 4] = [
            (b"", None),
            (b"\xa7Started", Some(QueueOrigin::Started)),
            (b"\x81\xa6Copied\x07", Some(QueueOrigin::Copied(7))),
            (b"\x81\xa3Own\x08", Some(QueueOrigin::Own(8))),
        ];
        for (last, origin) in origins {
            let stored = [&[1, 0x98 + u8::from(origin.is_some())], &fields[..], last].concat();
            let head: Head = decode_value(&stored).unwrap();
            assert_eq!((head.frontier, head.origin), (5, origin));
            assert!(origin.is_none() || encode(&head) == stored);
        }
    }

    #[test]
    fn an_earlier_release_reads_redriven_letters_as_an_empty_page() {
        let partition = TopicPartition { topic_id: TopicId([1; 16]), partition: 0 };
        let change = ShareChange::RedrivenLater(partition, Some((3..5).into()));
        let record = change.encode("mailer");
        assert_eq!(ShareChange::decode(&record), Ok(("mailer".to_owned(), change)));
        assert!(matches!(decode_key(&record.key), Ok(Key::SharePage { .. })));
        let value = record.value.unwrap();
        assert_eq!(value, b"\x01\x93\xcf\xff\xff\xff\xff\xff\xff\xff\xff\x90\x91\x92\x03\x05");
        assert_eq!(decode_value(&value), Ok(Page { generation: Offset::MAX, ranges: Vec::new() }));
    }
}
