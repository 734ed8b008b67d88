//! Saves the newest records of a topic that is about to be deleted, in the format of `topic export`.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter},
    path::Path,
    time::{Duration, Instant},
};

use tidemark_client::Client;
use tidemark_protocol::Offset;

use super::{
    copy,
    transfer::{
        archive::{Reader, Title, Writer},
        origin::Origin,
    },
};
use crate::{exit::CliError, session};

/// How long no record may arrive, as when a transaction stays open.
const STALL_TIMEOUT: Duration = Duration::from_mins(2);

/// The offsets to save in each partition.
pub(crate) struct Tail(Title);

impl Tail {
    /// At first it is the whole topic.
    pub(crate) async fn of(client: &Client, topic: &str) -> Result<Self, CliError> {
        let origin = copy::describe(client, topic).await?;
        let id = format!("{}@{}", origin.id, session::now_ms());
        Ok(Self(Title::new(topic, id, origin.settings, origin.partitions)))
    }

    /// The first offset of each partition, which the caller may raise.
    pub(crate) fn starts(&mut self) -> impl Iterator<Item = &mut Offset> {
        self.0.partitions.iter_mut().map(|(start, _)| start)
    }

    /// Returns the number of records, once the file and its name are durable and it has been read back.
    pub(crate) async fn save(mut self, client: &Client, path: &Path) -> Result<u64, CliError> {
        let failed =
            |error: io::Error| CliError::error(format!("cannot write {}: {error}", path.display()));
        self.0.partitions.iter_mut().for_each(|(start, end)| *start = (*start).min(*end));
        let (dir, partial) =
            (path.parent().unwrap_or(Path::new(".")), path.with_extension("partial"));
        fs::create_dir_all(dir).map_err(failed)?;
        let file = File::create(&partial).map_err(failed)?;
        let mut writer = Writer::begin(BufWriter::new(&file), &self.0).map_err(failed)?;
        let ranges = (0..).zip(self.0.partitions.iter().copied());
        let mut origin = Origin::open(client, &self.0.topic, ranges).await?;
        let (mut records, mut progressed_at) = (0, Instant::now());
        while let Some(portions) = origin.next().await? {
            if !portions.is_empty() {
                progressed_at = Instant::now();
            } else if progressed_at.elapsed() > STALL_TIMEOUT {
                return Err(CliError::error(format!(
                    "cannot export {}: no record arrives",
                    self.0.topic
                ))
                .with_hint("see `tidemark txn hanging` and `tidemark cluster health`"));
            }
            for portion in portions {
                records += u64::from(portion.batch.header.record_count);
                writer.add(&portion).map_err(failed)?;
            }
        }
        copy::tell_lost(origin.lost);
        writer
            .end()
            .and_then(|_| file.sync_all())
            .and_then(|()| fs::rename(&partial, path))
            .map_err(failed)?;
        // The directory may be new too.
        for dir in fs::canonicalize(dir).map_err(failed)?.ancestors().take(2) {
            File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
        }
        match self.count(path) {
            Ok(read) if read == records => Ok(records),
            Ok(read) => {
                Err(failed(io::Error::other(format!("it has {read} of {records} records"))))
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// Reads the file, which checks every batch.
    fn count(&self, path: &Path) -> io::Result<u64> {
        let mut reader =
            Reader::open(BufReader::new(File::open(path)?)).map_err(io::Error::other)?;
        if reader.title != self.0 {
            return Err(io::Error::other("it has another title"));
        }
        let mut records = 0;
        while let Some(portion) = reader.next().map_err(io::Error::other)? {
            records += u64::from(portion.batch.header.record_count);
        }
        Ok(records)
    }
}
