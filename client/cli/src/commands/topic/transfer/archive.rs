//! The export file format: a description of the topic, then its batches as the broker stores them.
//!
//! The file starts with a line of JSON, so `head -1` identifies it, and the CRC-32C of that line. Each
//! batch is preceded by a 20-byte header: batch length, partition, first included offset and a CRC-32C,
//! all big-endian. The CRC covers the other 16 header bytes and the first 21 bytes of the batch, which
//! the batch's own CRC excludes. A header with the partition 2^32 - 1 precedes an omission in JSON
//! instead, and its CRC covers all of that. The file ends with a header of length 0 whose offset field
//! holds the number of other headers. An export without this trailer is incomplete.
//!
//! Version 1 has no schemas, no omissions, and no CRC of the first line.

use std::{
    io::{self, BufRead, Read, Write},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    Offset, PartitionIndex,
    batch::{Batch, crc32c},
    limits::BATCH_BYTES_MAX,
    messages::TopicSettings,
};

use super::{Item, Portion, schemas::Schemas};

const FORMAT_PREFIX: &str = "tidemark/topic.export/";
const FORMAT_1: &str = "tidemark/topic.export/1";
const FORMAT: &str = "tidemark/topic.export/2";
/// Stands for the partition in the header of an omission.
const OMISSION: PartitionIndex = PartitionIndex::MAX;
const HEAD_BYTES: usize = 20;
/// Bytes at the beginning of a batch that its own CRC does not cover.
const UNCOVERED_BYTES: usize = 21;
/// Longest first line: a hundred thousand partitions fit, and thousands of schemas.
const TITLE_BYTES_MAX: u64 = 64 << 20;

/// The first line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::commands::topic) struct Title {
    #[serde(rename = "schema")]
    format: String,
    pub(in crate::commands::topic) topic: String,
    /// Tells this export from others: cluster, topic and time.
    pub(in crate::commands::topic) id: String,
    /// Settings that differ from their defaults.
    pub(in crate::commands::topic) settings: TopicSettings,
    /// For each partition its first offset, and the offset after its last one.
    pub(in crate::commands::topic) partitions: Vec<(Offset, Offset)>,
    /// `None`: unknown.
    pub(in crate::commands::topic) schemas: Option<Schemas>,
}

/// The field of the first line that every version has.
#[derive(Deserialize)]
struct Format {
    schema: String,
}

/// Why a file cannot be read further.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::commands::topic) enum ArchiveError {
    #[error("this file was not written by `tidemark topic export`")]
    Foreign,
    #[error("the file has the format {0:?}; use the `tidemark` of the release that wrote it")]
    Newer(String),
    #[error("the file is corrupt at byte {at}: {what}")]
    Damaged { at: u64, what: String },
    #[error("the file ends at byte {at}, before the export was complete")]
    Incomplete { at: u64 },
    #[error("cannot read: {0}")]
    Io(Arc<str>),
}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> Self {
        Self::Io(error.to_string().into())
    }
}

impl Title {
    pub(in crate::commands::topic) fn new(
        topic: &str,
        id: String,
        settings: TopicSettings,
        partitions: Vec<(Offset, Offset)>,
    ) -> Self {
        let format = FORMAT.to_owned();
        Self { format, topic: topic.to_owned(), id, settings, partitions, schemas: None }
    }

    pub(in crate::commands::topic) fn has_current_format(&self) -> bool {
        self.format == FORMAT
    }

    pub(in crate::commands::topic) fn cluster_id(&self) -> &str {
        self.id.split_once('/').map_or("", |(id, _)| id)
    }
}

/// Writes a file.
#[derive(Debug)]
pub(in crate::commands::topic) struct Writer<W> {
    out: W,
    batches: u64,
}

impl<W: Write> Writer<W> {
    pub(in crate::commands::topic) fn begin(mut out: W, title: &Title) -> io::Result<Self> {
        let mut line = serde_json::to_vec(title)?;
        line.push(b'\n');
        if line.len() as u64 > TITLE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "the topic's schemas exceed {} MiB; use --without-schemas and `tidemark schema export`",
                TITLE_BYTES_MAX >> 20
            )));
        }
        out.write_all(&line)?;
        out.write_all(&crc32c(&line).to_be_bytes())?;
        Ok(Self { out, batches: 0 })
    }

    /// Goes on after the last of `batches` that the file has.
    pub(in crate::commands::topic) fn resume(out: W, batches: u64) -> Self {
        Self { out, batches }
    }

    pub(in crate::commands::topic) fn add(&mut self, item: &Item) -> io::Result<()> {
        match item {
            Item::Portion(it) => self.write(it.partition, it.from, it.batch.bytes()),
            Item::Omission(omission) => self.write(OMISSION, 0, &serde_json::to_vec(omission)?),
        }
    }

    fn write(&mut self, partition: PartitionIndex, from: Offset, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).expect("a batch has at most 32 MiB");
        self.out.write_all(&head(length, partition, from, bytes))?;
        self.batches += 1;
        self.out.write_all(bytes)
    }

    /// Marks the file as complete.
    pub(in crate::commands::topic) fn end(mut self) -> io::Result<W> {
        self.out.write_all(&head(0, 0, self.batches, &[]))?;
        self.out.flush()?;
        Ok(self.out)
    }
}

fn head(length: u32, partition: PartitionIndex, offset: Offset, batch: &[u8]) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..4].copy_from_slice(&length.to_be_bytes());
    head[4..8].copy_from_slice(&partition.to_be_bytes());
    head[8..16].copy_from_slice(&offset.to_be_bytes());
    let crc = checksum(&head, batch);
    head[16..].copy_from_slice(&crc.to_be_bytes());
    head
}

fn checksum(head: &[u8], batch: &[u8]) -> u32 {
    let is_omission = head[4..8] == OMISSION.to_be_bytes();
    let covered = if is_omission { batch.len() } else { UNCOVERED_BYTES.min(batch.len()) };
    crc32c(&[&head[..16], &batch[..covered]].concat())
}

/// Reads a file from its beginning.
#[derive(Debug)]
pub(in crate::commands::topic) struct Reader<R> {
    input: R,
    pub(in crate::commands::topic) title: Title,
    /// Bytes read so far, up to the end of the last good batch.
    pub(in crate::commands::topic) at: u64,
    pub(in crate::commands::topic) batches: u64,
}

impl<R: BufRead> Reader<R> {
    pub(in crate::commands::topic) fn open(mut input: R) -> Result<Self, ArchiveError> {
        let mut line = Vec::new();
        (&mut input).take(TITLE_BYTES_MAX).read_until(b'\n', &mut line)?;
        let format: Format = serde_json::from_slice(&line).map_err(|_| ArchiveError::Foreign)?;
        match format.schema.as_str() {
            FORMAT | FORMAT_1 => {}
            other if other.starts_with(FORMAT_PREFIX) => {
                return Err(ArchiveError::Newer(format.schema));
            }
            _ => return Err(ArchiveError::Foreign),
        }
        let damaged = |what: String| ArchiveError::Damaged { at: 0, what };
        let title: Title =
            serde_json::from_slice(&line).map_err(|error| damaged(error.to_string()))?;
        let mut reader = Self { input, title, at: line.len() as u64, batches: 0 };
        if reader.title.has_current_format() {
            let crc = crc32c(&line).to_be_bytes();
            if reader.read(crc.len())? != crc {
                return Err(damaged("checksum mismatch in the first line".to_owned()));
            }
            reader.at += crc.len() as u64;
        }
        Ok(reader)
    }

    /// The next batch or omission, checked; `None` at the end of a complete file.
    pub(in crate::commands::topic) fn next(&mut self) -> Result<Option<Item>, ArchiveError> {
        let at = self.at;
        let damaged = |what: &str| ArchiveError::Damaged { at, what: what.to_owned() };
        let head_bytes = self.read(HEAD_BYTES)?;
        let number = |from: usize, to: usize| {
            head_bytes[from..to].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
        };
        let length = number(0, 4);
        let from = number(8, 16);
        let crc = number(16, 20);
        if length == 0 && from == self.batches && crc == u64::from(checksum(&head_bytes, &[])) {
            return Ok(None);
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if !(1..=BATCH_BYTES_MAX).contains(&length) {
            return Err(damaged("invalid batch length"));
        }
        let mut bytes = Bytes::from(self.read(length)?);
        if crc != u64::from(checksum(&head_bytes, &bytes)) {
            return Err(damaged("batch header checksum mismatch"));
        }
        let partition = u32::try_from(number(4, 8)).expect("four bytes");
        let item = if partition == OMISSION {
            Item::Omission(
                serde_json::from_slice(&bytes).map_err(|error| damaged(&error.to_string()))?,
            )
        } else {
            let batch = Batch::parse(&mut bytes)
                .and_then(|batch| batch.verify_crc().map(|()| batch))
                .map_err(|error| damaged(&error.to_string()))?;
            Item::Portion(Portion { partition, from, batch })
        };
        if item.progress().is_some_and(|(index, _)| index as usize >= self.title.partitions.len()) {
            return Err(damaged("the topic has no such partition"));
        }
        self.at += (HEAD_BYTES + length) as u64;
        self.batches += 1;
        Ok(Some(item))
    }

    fn read(&mut self, length: usize) -> Result<Vec<u8>, ArchiveError> {
        let mut bytes = vec![0; length];
        self.input.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => ArchiveError::Incomplete { at: self.at },
            _ => error.into(),
        })?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::batch::{BatchBuilder, Compression, stamp};

    use super::{super::Omission, *};

    fn portion(partition: PartitionIndex, offset: Offset) -> Item {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(5, Some(b"k"), Some(b"value"), &[]);
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, offset, 1);
        let batch = Batch::parse(&mut Bytes::from(bytes)).unwrap();
        Item::Portion(Portion { partition, from: offset, batch })
    }

    fn file() -> (Title, [Item; 4], Vec<u8>) {
        let settings = TopicSettings::from([("retention_ms".to_owned(), "5".to_owned())]);
        let title = Title::new("t", "c/t@7".to_owned(), settings, vec![(3, 8), (0, 1)]);
        let gap = Item::Omission(Omission::Deleted { partition: 0, offsets: 4..7 });
        let portions = [portion(0, 3), portion(1, 0), gap, portion(0, 7)];
        let mut writer = Writer::begin(Vec::new(), &title).unwrap();
        for portion in &portions {
            writer.add(portion).unwrap();
        }
        (title, portions, writer.end().unwrap())
    }

    fn read(bytes: &[u8]) -> (usize, Result<(), ArchiveError>) {
        let mut reader = match Reader::open(bytes) {
            Ok(reader) => reader,
            Err(error) => return (0, Err(error)),
        };
        let mut count = 0;
        loop {
            match reader.next() {
                Ok(Some(_)) => count += 1,
                Ok(None) => return (count, Ok(())),
                Err(error) => return (count, Err(error)),
            }
        }
    }

    #[test]
    fn a_file_brings_everything_back() {
        let (title, portions, bytes) = file();
        let mut reader = Reader::open(&bytes[..]).unwrap();
        assert_eq!(reader.title, title);
        for portion in portions {
            assert_eq!(reader.next().unwrap(), Some(portion));
        }
        assert_eq!(reader.next().unwrap(), None);
    }

    #[test]
    fn a_file_that_was_cut_off_anywhere_is_incomplete_and_goes_on_after_its_last_batch() {
        let (_, portions, bytes) = file();
        let title_bytes = usize::try_from(Reader::open(&bytes[..]).unwrap().at).unwrap();
        for end in title_bytes..bytes.len() {
            let (count, outcome) = read(&bytes[..end]);
            let Err(ArchiveError::Incomplete { at }) = outcome else {
                panic!("{end}: {outcome:?}")
            };
            let kept = bytes[..usize::try_from(at).unwrap()].to_vec();
            let mut writer = Writer::resume(kept, count as u64);
            portions[count..].iter().for_each(|portion| writer.add(portion).unwrap());
            assert_eq!(writer.end().unwrap(), bytes);
        }
    }

    #[test]
    fn a_changed_byte_is_found() {
        let (_, _, bytes) = file();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x20;
            read(&changed).1.expect_err(&format!("byte {at}"));
        }
        assert_eq!(read(b"a,b\n1,2\n").1, Err(ArchiveError::Foreign));
        let newer = read(br#"{"schema":"tidemark/topic.export/3"}"#).1;
        assert_eq!(newer, Err(ArchiveError::Newer("tidemark/topic.export/3".to_owned())));
    }
}
