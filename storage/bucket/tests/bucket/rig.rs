//! A store in memory with faults and Tokio's clock, and a leader that writes to it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_bucket::{
    Bucket, BucketError, Entry, Listed, Manifest, Moment, ObjectBuilder, Store, Sweeper, Writer,
    layout,
    restore::{Plan, Wanted, plan},
};
use tidemark_protocol::{
    LeaderEpoch, Offset, TimestampMs,
    batch::{BatchBuilder, BatchError, Compression, stamp},
    messages::AbortedRecords,
};
use tokio::time::Instant;

pub(crate) const DIR: &str = "old/topics/a/0";
pub(crate) const GRACE_MS: u64 = 10_000;
pub(crate) const PAGE_ENTRIES: usize = 4;
const EPOCH_MS: TimestampMs = 1_700_000_000_000;

/// What happens to one conditional write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// It is applied, and the response is lost.
    Lost,
    /// It is applied, and the client's retry finds the object.
    Retried,
    /// It is refused although nothing exists, like S3's status 409.
    Busy,
    /// It fails, and is applied at [`Memory::apply_late`].
    Late,
    /// It overwrites what exists.
    Unconditional,
    /// It is applied after the grace period.
    Slow,
}

#[derive(Debug)]
pub(crate) struct Memory {
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<String, (Bytes, TimestampMs)>,
    faults: VecDeque<Fault>,
    late: Vec<(String, Bytes)>,
    /// A name cannot be written again for this long.
    write_interval_ms: TimestampMs,
    read_latency_ms: u64,
}

type Reply<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

/// A bucket with small pages, and its store.
pub(crate) fn bucket() -> (Bucket, Arc<Memory>) {
    let memory = Arc::new(Memory { began: Instant::now(), state: Mutex::default() });
    let count = AtomicU64::new(0);
    let random = move || count.fetch_add(1, Ordering::Relaxed);
    (Bucket::new(memory.clone()).scaled_down(random, 1 << 20, PAGE_ENTRIES), memory)
}

impl Memory {
    pub(crate) fn now_ms(&self) -> TimestampMs {
        EPOCH_MS + TimestampMs::try_from(self.began.elapsed().as_millis()).unwrap()
    }

    /// For the next writes, in order.
    pub(crate) fn inject(&self, faults: &[Fault]) {
        self.state().faults.extend(faults);
    }

    /// Refuses a second write to a name within a second, as Google Cloud Storage and R2 do.
    pub(crate) fn limit_writes(&self) {
        self.state().write_interval_ms = 1_000;
    }

    pub(crate) fn delay_reads(&self, latency_ms: u64) {
        self.state().read_latency_ms = latency_ms;
    }

    fn admit(&self, name: &str) -> Result<(), BucketError> {
        let state = self.state();
        let age_ms = state.objects.get(name).map(|(_, written_ms)| self.now_ms() - written_ms);
        if age_ms.is_some_and(|age_ms| age_ms < state.write_interval_ms) {
            return Err(BucketError::request("write", name, "429 Too Many Requests"));
        }
        Ok(())
    }

    pub(crate) fn remove(&self, name: &str) {
        self.state().objects.remove(name).unwrap();
    }

    pub(crate) fn apply_late(&self) {
        let late = std::mem::take(&mut self.state().late);
        for (name, content) in late {
            self.insert(name, content);
        }
    }

    pub(crate) fn names(&self, dir: &str) -> BTreeSet<String> {
        self.state().objects.keys().filter(|name| layout::is_in(name, dir)).cloned().collect()
    }

    pub(crate) fn edit(&self, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        let (content, _) = state.objects.get_mut(name).unwrap();
        let mut edited = content.to_vec();
        edit(&mut edited);
        *content = edited.into();
    }

    fn insert(&self, name: String, content: Bytes) -> bool {
        let objects = &mut self.state().objects;
        !objects.contains_key(&name) && objects.insert(name, (content, self.now_ms())).is_none()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Store for Memory {
    fn create(&self, name: String, content: Bytes) -> Reply<'_, bool> {
        let fault = self.state().faults.pop_front();
        let timeout = Err(BucketError::request("create", &name, "it timed out"));
        async move {
            self.admit(&name)?;
            match fault {
                Some(Fault::Busy) => return Ok(false),
                Some(Fault::Late) => {
                    self.state().late.push((name, content));
                    return timeout;
                }
                Some(Fault::Unconditional) => drop(self.state().objects.remove(&name)),
                Some(Fault::Slow) => pass(GRACE_MS).await,
                Some(Fault::Lost | Fault::Retried) | None => {}
            }
            let is_created = self.insert(name, content);
            match fault {
                Some(Fault::Lost) => timeout,
                Some(Fault::Retried) => Ok(false),
                _ => Ok(is_created),
            }
        }
        .boxed()
    }

    fn get(&self, name: String, _: u64) -> Reply<'_, Option<Bytes>> {
        let latency_ms = self.state().read_latency_ms;
        async move {
            if latency_ms > 0 {
                tokio::time::sleep(Duration::from_millis(latency_ms)).await;
            }
            Ok(self.state().objects.get(&name).map(|it| it.0.clone()))
        }
        .boxed()
    }

    fn list(&self, dir: String) -> Reply<'_, Vec<Listed>> {
        let state = self.state();
        let below = state.objects.iter().rev().filter(|(name, _)| layout::is_in(name, &dir));
        let listed = below.map(|(name, it)| Listed::new(name.clone(), it.0.len() as u64, it.1));
        std::future::ready(Ok(listed.collect())).boxed()
    }

    fn list_dirs(&self, dir: String) -> Reply<'_, Vec<String>> {
        let prefix = if dir.is_empty() { dir } else { format!("{dir}/") };
        let dir_of =
            |name: &String| Some(name.strip_prefix(&prefix)?.split_once('/')?.0.to_owned());
        let dirs: BTreeSet<_> = self.state().objects.keys().filter_map(dir_of).collect();
        Box::pin(std::future::ready(Ok(dirs.into_iter().collect())))
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        let admitted = names.iter().try_for_each(|name| self.admit(name));
        self.state().objects.retain(|name, _| admitted.is_err() || !names.contains(name));
        std::future::ready(admitted).boxed()
    }
}

/// Advances the paused clock.
pub(crate) async fn pass(ms: u64) {
    tokio::time::advance(Duration::from_millis(ms)).await;
}

/// A batch of one record, whose value is its offset.
pub(crate) fn batch(offset: Offset, timestamp_ms: TimestampMs, producer: Option<i64>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    if let Some(producer) = producer {
        builder.set_producer(producer, 0, 0);
        builder.set_transactional();
    }
    builder.push(timestamp_ms, None, Some(&offset.to_be_bytes()), &[]);
    let mut bytes = BytesMut::from(builder.build().unwrap());
    stamp(&mut bytes, offset, 3);
    bytes.freeze()
}

pub(crate) fn object(
    base: Offset,
    batches: &[Bytes],
    aborted: &[AbortedRecords],
    (since_ms, copied_ms): (TimestampMs, TimestampMs),
) -> (Entry, Bytes) {
    let (mut builder, content) = (ObjectBuilder::new(base, 0), batches.concat());
    let copy = |to: &mut [u8]| {
        to.copy_from_slice(&content);
        Ok::<_, BatchError>(())
    };
    builder.extend(0, content.len(), copy, aborted).unwrap();
    builder.finish(since_ms, copied_ms)
}

pub(crate) async fn lead(bucket: &Bucket, dir: &str, epoch: LeaderEpoch) -> Writer {
    let mut writer = Writer::load(bucket, dir.to_owned(), epoch).await.unwrap();
    writer.take_over("orders", GRACE_MS).await.unwrap();
    writer
}

/// Uploads a record for each timestamp in one object, and returns the manifest to commit.
pub(crate) async fn upload(bucket: &Bucket, writer: &Writer, times: &[TimestampMs]) -> Manifest {
    let (mut next, now_ms) = (Manifest::clone(writer.manifest()), writer.now_ms());
    let since_ms = next.entries.last().map_or(0, |last| last.copied_ms);
    let batches: Vec<_> = (next.end..).zip(times).map(|(at, ms)| batch(at, *ms, None)).collect();
    let (entry, content) = object(next.end, &batches, &[], (since_ms, now_ms));
    next.push(bucket.put_object(writer.dir(), entry, content).await.unwrap());
    next
}

/// Commits objects of two records, which are dated 5 s apart, one object every 10 s.
pub(crate) async fn append(bucket: &Bucket, writer: &mut Writer, objects: usize) {
    for _ in 0..objects {
        pass(10_000).await;
        let next = upload(bucket, writer, &[writer.now_ms() - 5_000, writer.now_ms()]).await;
        writer.commit(next).await.unwrap();
    }
}

/// The restore that `edit` makes of the default one.
pub(crate) async fn planned<'a>(bucket: &Bucket, edit: impl FnOnce(&mut Wanted<'a>)) -> Plan {
    let mut wanted = Wanted::default();
    edit(&mut wanted);
    plan(bucket, DIR, wanted).await.unwrap()
}

/// The records of a partition as of a time, or else all that were copied.
pub(crate) async fn state_at(
    bucket: &Bucket,
    dir: &str,
    at_ms: Option<TimestampMs>,
) -> Result<Manifest, BucketError> {
    let Plan { state, damage, .. } = plan(bucket, dir, Wanted::at(at_ms)).await?;
    damage.map_or(Ok(state), Err)
}

/// Deletes the records below `start`.
pub(crate) async fn trim(writer: &mut Writer, start: Offset) {
    let mut next = Manifest::clone(writer.manifest());
    next.delete_below(start, Moment::new(writer.now_ms(), 0), false);
    writer.commit(next).await.unwrap();
}

/// Forgets all that has been deleted.
pub(crate) async fn expire(bucket: &Bucket, writer: &mut Writer) {
    let mut next = Manifest::clone(writer.manifest());
    let before = Moment::new(writer.now_ms(), TimestampMs::MAX);
    next.expire_history(bucket, writer.dir(), before).await.unwrap();
    writer.commit(next).await.unwrap();
}

/// Sweeps by a new listing.
pub(crate) async fn sweep_once(
    sweeper: &mut Sweeper,
    bucket: &Bucket,
    writer: &mut Writer,
) -> Result<(), BucketError> {
    let listed = bucket.list(writer.dir()).await?;
    sweeper.sweep(bucket, writer, listed, &[]).await
}

/// Sweeps often enough to delete all that can be.
pub(crate) async fn sweep(bucket: &Bucket, writer: &mut Writer) {
    let mut sweeper = Sweeper::default();
    for _ in 0..3 {
        sweep_once(&mut sweeper, bucket, writer).await.unwrap();
        pass(GRACE_MS).await;
    }
}

/// Fails unless the manifest's objects hold exactly these offsets, each with its record.
pub(crate) async fn assert_reads(
    bucket: &Bucket,
    dir: &str,
    manifest: &Manifest,
    expected: std::ops::Range<Offset>,
) {
    let mut offsets = Vec::new();
    for entry in bucket.entries(manifest).await.unwrap() {
        let object = bucket.object(dir, &entry).await.unwrap();
        for batch in object.batches(entry.base.max(manifest.start), entry.end) {
            for record in batch.records().unwrap() {
                assert_eq!(record.value.unwrap()[..], record.offset.to_be_bytes());
                offsets.push(record.offset);
            }
        }
    }
    assert_eq!((manifest.start, manifest.end), (expected.start, expected.end));
    assert_eq!(offsets, expected.collect::<Vec<_>>());
}

/// Like [`assert_reads`], for the newest manifest.
pub(crate) async fn assert_holds(bucket: &Bucket, dir: &str, expected: std::ops::Range<Offset>) {
    assert_reads(bucket, dir, &bucket.manifest(dir).await.unwrap().unwrap(), expected).await;
}
