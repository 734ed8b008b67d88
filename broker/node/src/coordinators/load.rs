//! Replays a coordinator's whole log before it serves any request.

use std::time::Duration;

use tidemark_coordinator::{LoadError, Now, Record};
use tidemark_partitions::reads::{self, ColdReads};
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    batch::{Batch, BatchError, batches},
};
use tidemark_runtime::metrics::Metrics;

use super::{Coordinator, DecisionOf, Start, active, host::Load};

/// Bytes read at once.
const STEP_BYTES: usize = 1 << 20;

/// A coordinator that has read its log.
pub struct Loaded<C: Coordinator> {
    pub(super) machine: C,
    /// What the machine decides first.
    pub(super) first: DecisionOf<C>,
    pub(super) records: u64,
    pub(super) took: Duration,
}

/// A log that is being read, committed or not: the machine decides on all of it, and answers when
/// it is committed.
pub struct Replay<C: Coordinator> {
    load: Load,
    pub loader: C::Loader,
    /// Everything below has been read.
    pub next_offset: Offset,
    records: u64,
}

impl<C: Coordinator> Replay<C> {
    pub fn new(load: Load) -> Self {
        let next_offset = load.view.reader.log_start_offset();
        Self { load, loader: C::Loader::default(), next_offset, records: 0 }
    }

    /// Reads on. `false`: that was everything.
    pub async fn step(&mut self, reads: &ColdReads, metrics: &Metrics) -> Result<bool, Unloadable> {
        let Load { view, leader_epoch } = &self.load;
        // Before the read: an append of the coordinator before may come even now, and what it
        // writes has not been read then.
        let log_end_offset = view.reader.log_end_offset();
        let read = reads::read_for_replica(
            reads,
            view,
            *leader_epoch,
            self.next_offset,
            STEP_BYTES,
            metrics,
        );
        let read = read.await?;
        if read.bytes.is_empty() {
            self.next_offset = self.next_offset.max(log_end_offset);
            return Ok(false);
        }
        // This takes longer than the read. The threads of the network have heartbeats to send
        // meanwhile.
        let (mut loader, from) = (std::mem::take(&mut self.loader), self.next_offset);
        let replaying = reads.run(move || {
            let records = batches(read.bytes.into()).try_fold(0, |records, batch| {
                Ok::<_, Unloadable>(records + replay::<C>(&mut loader, batch, from)?)
            });
            (loader, records)
        });
        let (loader, records) = replaying.await?;
        self.loader = loader;
        self.records += records?;
        self.next_offset = read.next_offset;
        Ok(true)
    }

    /// The machine, once everything has been read in `took`.
    pub fn finish(
        self,
        config: &C::Config,
        metadata_view: &C::MetadataView,
        now: Now,
        took: Duration,
    ) -> Result<Loaded<C>, Unloadable> {
        let Load { view, leader_epoch } = self.load;
        view.leader_epoch(Some(leader_epoch))?;
        let first_offset = active::first_offset(self.next_offset);
        let unconfirmed_end = view.unconfirmed.end();
        let start =
            Start { config, leader_epoch, unconfirmed_end, first_offset, metadata_view, now };
        let (machine, first) = C::finish(self.loader, start)?;
        Ok(Loaded { machine, first, records: self.records, took })
    }
}

/// Why there is no coordinator.
#[derive(Debug)]
pub enum Unloadable {
    /// Trying again may help, or leadership has ended.
    ForNow(Failure),
    /// The log is damaged on this broker's disk. Nothing is served from it here.
    Damaged(String),
    /// The log is whole and says what no coordinator writes. Nothing is served from it.
    Invalid(String),
}

impl From<LoadError> for Unloadable {
    fn from(error: LoadError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<Failure> for Unloadable {
    fn from(failure: Failure) -> Self {
        match failure.code {
            ErrorCode::CorruptData => Self::Damaged(failure.message),
            _ => Self::ForNow(failure),
        }
    }
}

/// Replays the records of a batch from `from` on; says how many they were.
fn replay<C: Coordinator>(
    loader: &mut C::Loader,
    batch: Result<Batch, BatchError>,
    from: Offset,
) -> Result<u64, Unloadable> {
    let damaged = |error: BatchError| Unloadable::Damaged(error.to_string());
    let invalid = |error: BatchError| Unloadable::Invalid(error.to_string());
    let batch = batch.map_err(damaged)?;
    // Reading does not check it: a disk that has failed a flush may show what a page held before,
    // and that may well decode.
    batch.verify_crc().map_err(damaged)?;
    if batch.header.is_control() {
        let offset = batch.header.base_offset;
        return Err(Unloadable::Invalid(format!("unexpected control batch at offset {offset}")));
    }
    let mut count = 0;
    for record in batch.iter_records().map_err(invalid)? {
        let record = record.map_err(invalid)?;
        if record.offset < from {
            continue;
        }
        let key = record.key.map_or_default(|key| key.to_vec());
        let value = record.value.map(|value| value.to_vec());
        let replayed = Record { key, value };
        if !replayed.is_opening() {
            C::replay(loader, record.offset, &replayed)?;
            count += 1;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use tidemark_coordinator::{GroupCoordinator, GroupLoader, TransactionCoordinator};
    use tidemark_protocol::batch::{Batch, BatchBuilder, Compression};

    use super::*;

    /// A batch whose checksums hold.
    fn batch(key: &[u8], value: Option<&[u8]>, is_control: bool) -> Batch {
        let builder = BatchBuilder::new(Compression::None);
        let mut builder = if is_control { builder.into_control() } else { builder };
        builder.push(0, Some(key), value, &[]);
        Batch::parse(&mut builder.build().unwrap()).unwrap()
    }

    fn why<C: Coordinator>(batch: Batch) -> String {
        match replay::<C>(&mut C::Loader::default(), Ok(batch), 0) {
            Err(Unloadable::Damaged(why) | Unloadable::Invalid(why)) => why,
            other => panic!("it is replayed: {other:?}"),
        }
    }

    #[test]
    fn a_record_that_says_nothing_known_is_not_skipped() {
        for (key, value) in [(&b""[..], None), (b"\xc1", None), (b"key", Some(&b"value"[..]))] {
            let told = why::<GroupCoordinator>(batch(key, value, false));
            assert!(told.contains("record 0"), "{told}");
            let told = why::<TransactionCoordinator>(batch(key, value, false));
            assert!(told.contains("record 0"), "{told}");
        }
    }

    #[test]
    fn a_batch_that_is_damaged_is_not_believed() {
        let mut bytes = batch(b"\xc1", None, false).bytes().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        let damaged = Batch::parse(&mut bytes.into()).unwrap();
        let error = damaged.verify_crc().unwrap_err().to_string();
        assert_eq!(why::<GroupCoordinator>(damaged), error);
    }

    #[test]
    fn control_batches_do_not_belong_there() {
        let told = why::<GroupCoordinator>(batch(b"key", None, true));
        assert!(told.contains("control batch"), "{told}");
    }

    /// A batch that begins in front of where reading begins.
    #[test]
    fn what_was_read_already_is_not_replayed() {
        let count = replay::<GroupCoordinator>(
            &mut GroupLoader::default(),
            Ok(batch(b"\xc1", None, false)),
            1,
        );
        assert_eq!(count.unwrap(), 0);
    }
}
