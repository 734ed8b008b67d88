//! Downloads a restored partition that must stay on local disks. Followers replicate it as usual.

use tidemark_bucket::import;
use tidemark_partitions::shard::{Command, Import};
use tidemark_protocol::{ErrorCode, Failure, batch::Batch};

use crate::copier::{Step, Stop};

/// Bytes per append, and how long its commit may take.
const APPEND_BYTES: usize = 1 << 20;
const COMMIT_TIMEOUT_MS: u64 = 30_000;

impl Step<'_> {
    /// Appends the object at the end of the log.
    pub(super) async fn import(&mut self) -> Result<(), Stop> {
        let (node, bucket) = (self.context.node, &self.context.handle.bucket);
        let (view, leader_epoch) = (self.view(), self.copier.epoch);
        let (from, import_end) = (view.reader.log_end_offset(), view.remote.import_end());
        if from >= import_end {
            return Ok(());
        }
        let entries = bucket.entries_from(self.writer.manifest(), from).await?;
        let entry = entries.into_iter().next().ok_or_else(|| {
            Failure::new(ErrorCode::StorageFailed, format!("the backup lacks offset {from}"))
        })?;
        // The object, and its converted copy.
        let bytes = usize::try_from(2 * entry.bytes).unwrap_or(usize::MAX);
        let _lease = node.memory.bucket_writes.claim(bytes).await;
        let object = bucket.object(self.writer.dir(), &entry).await;
        let problem = object.as_ref().err().filter(|error| error.is_damage());
        self.copier.lead(|it| match problem {
            Some(error) => it.note_damage(entry.base, &error.to_string(), &node.metrics),
            None => it.damaged.remove(&entry.base).is_some(),
        });
        let object = object?;
        let offsets = (from, entry.end.min(import_end));
        let convert = move || import::batches(&entry, &object, offsets, leader_epoch);
        let converted = node.tasks.blocking().run("import", convert).await;
        let mut rest = converted.ok_or(Stop::Outdated)?.into_iter().peekable();
        while rest.peek().is_some() {
            let mut bytes = 0;
            let mut fits = |batch: &Batch| {
                let is_first = bytes == 0;
                bytes += batch.bytes().len();
                is_first || bytes <= APPEND_BYTES
            };
            let batches = std::iter::from_fn(|| rest.next_if(&mut fits)).collect();
            let (partition, deadline_ms) = (view.id, node.clock.monotonic_ms() + COMMIT_TIMEOUT_MS);
            let import = |reply| Import { partition, leader_epoch, batches, deadline_ms, reply };
            view.shard.ask(|reply| Command::Import(import(reply))).await??;
        }
        self.copier.has_more = true;
        Ok(())
    }
}
