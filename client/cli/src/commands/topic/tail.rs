//! Saves the records of a topic that a mirror is about to delete, in the format of `topic export`.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, BufReader, BufWriter},
    ops::Range,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    time::{Duration, Instant},
};

use tidemark_client::Client;
use tidemark_protocol::{Offset, PartitionIndex, messages::TopicSettings};

use super::transfer::{
    Item, Portion,
    archive::{Reader, Title, Writer},
    origin::Origin,
    source::Source,
};
use crate::{exit::CliError, format::output, session};

/// How long no record may arrive, as when a transaction stays open.
const STALL_TIMEOUT: Duration = Duration::from_mins(2);

/// The offsets to save in each partition.
pub(crate) struct Tail<'a> {
    client: &'a Client,
    title: Title,
}

impl<'a> Tail<'a> {
    /// At first it is the whole topic.
    pub(crate) async fn of(client: &'a Client, topic: &str) -> Result<Self, CliError> {
        let source = Source::describe(client, topic).await?;
        let id = format!("{}@{}", source.id, session::now_ms());
        let settings = source.settings.unwrap_or_else(|| {
            output::note(format_args!("note: not authorized to save the settings of `{topic}`"));
            TopicSettings::new()
        });
        Ok(Self { client, title: Title::new(topic, id, settings, source.partitions) })
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionIndex> + use<> {
        (0..).take(self.title.partitions.len())
    }

    /// Leaves out everything but these offsets.
    pub(crate) fn keep_only(&mut self, ranges: &BTreeMap<PartitionIndex, Range<Offset>>) {
        for (partition, (start, end)) in (0..).zip(&mut self.title.partitions) {
            let kept = ranges.get(&partition).cloned().unwrap_or_default();
            (*start, *end) = (kept.start.clamp(*start, *end), kept.end.clamp(*start, *end));
        }
    }

    /// Leaves out the records below `offset`, unless one of them may be committed by a later marker. A
    /// consumer gets no markers, so any later offset without a record counts as one.
    pub(crate) async fn skip_below(
        &mut self,
        partition: PartitionIndex,
        offset: Offset,
    ) -> Result<(), CliError> {
        let (start, end) = self.title.partitions[partition as usize];
        let from = offset.clamp(start, end);
        let mut records = 0;
        let count = |item: &Item| {
            let Item::Portion(Portion { batch, from, .. }) = item else { return Ok(()) };
            let skipped = from.saturating_sub(batch.header.base_offset);
            records += u64::from(batch.header.record_count).saturating_sub(skipped);
            Ok(())
        };
        self.read([(partition, (from, end))].into_iter(), count).await?;
        if records >= end - from {
            self.title.partitions[partition as usize].0 = from;
        }
        Ok(())
    }

    /// Returns the number of records, once the file and its name are durable and it has been read back.
    pub(crate) async fn save(self, path: &Path) -> Result<u64, CliError> {
        let failed =
            |error: io::Error| CliError::error(format!("cannot write {}: {error}", path.display()));
        let dir = path.parent().unwrap_or(Path::new("."));
        let partial = path.with_extension("partial");
        DirBuilder::new().recursive(true).mode(0o770).create(dir).map_err(failed)?;
        let file = super::export::create(&partial).map_err(failed)?;
        let mut records = 0;
        let mut writer = Writer::begin(BufWriter::new(&file), &self.title).map_err(failed)?;
        let add = |item: &Item| {
            match item {
                Item::Portion(portion) => records += u64::from(portion.batch.header.record_count),
                Item::Omission(omission) => output::note(format_args!("warning: {omission}")),
            }
            writer.add(item).map_err(failed)
        };
        self.read((0..).zip(self.title.partitions.iter().copied()), add).await?;
        let written = writer.end().and_then(|_| file.sync_all());
        written.and_then(|()| fs::rename(&partial, path)).map_err(failed)?;
        // The directory may be new too.
        for dir in fs::canonicalize(dir).map_err(failed)?.ancestors().take(2) {
            File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
        }
        match self.count(path).map_err(failed)? {
            read if read == records => Ok(records),
            read => Err(failed(io::Error::other(format!("it has {read} of {records} records")))),
        }
    }

    async fn read(
        &self,
        ranges: impl Iterator<Item = (PartitionIndex, (Offset, Offset))>,
        mut take: impl FnMut(&Item) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let topic = &self.title.topic;
        let mut origin = Origin::open(self.client, topic, ranges).await?;
        let mut progressed_at = Instant::now();
        while let Some(items) = origin.next().await? {
            if !items.is_empty() {
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() > STALL_TIMEOUT {
                return Err(CliError::error(format!("cannot export {topic}: no record arrives"))
                    .with_hint("see `tidemark txn hanging` and `tidemark cluster health`"));
            }
            items.iter().try_for_each(&mut take)?;
        }
        Ok(())
    }

    /// Reads the file, which checks every batch.
    fn count(&self, path: &Path) -> io::Result<u64> {
        let mut reader =
            Reader::open(BufReader::new(File::open(path)?)).map_err(io::Error::other)?;
        if reader.title != self.title {
            return Err(io::Error::other("it has another title"));
        }
        let mut records = 0;
        while let Some(item) = reader.next().map_err(io::Error::other)? {
            if let Item::Portion(portion) = item {
                records += u64::from(portion.batch.header.record_count);
            }
        }
        Ok(records)
    }
}
