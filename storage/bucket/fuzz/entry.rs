//! What the fuzz targets run. No input may cause a panic, a hang or a large allocation.
//!
//! Each function supplies the checksums itself, so that the input reaches the code behind them, and
//! returns whether the input was accepted.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use tidemark_bucket::{
    BackupKey, Bucket, BucketError, Catalog, Entry, Listed, Manifest, Moment, Object, Retention,
    Store, Sweeper, TimeCut, Writer,
    consistent::ConsistentCut,
    import, layout,
    restore::{self, End, Start, Wanted},
    verify,
};
use tidemark_protocol::{
    Offset, TopicId, TopicPartition, batch::crc32c, messages::AbortedRecords, messages::CutPosition,
};

const DIR: &str = "c/topics/t/0";
/// The names of the documents in an input of [`manifest`], which has one in each line.
const NAMES: [&str; 4] = [
    "c/topics/t/0/manifests/00000000000000000009.json",
    "c/topics/t/0/chapters/a.json",
    "c/topics/t/0/chapters/b.json",
    "c/topics/t/0/manifests/00000000000000000001.json",
];
const NOW_MS: i64 = 100_000;
const TIMES: [i64; 5] = [i64::MIN, 0, 15_000, NOW_MS, i64::MAX];

/// Puts the content of a document into its envelope.
pub fn sealed(content: &[u8]) -> Bytes {
    let head = format!(r#"{{"version":1,"crc32c":{},"content":"#, crc32c(content));
    [head.as_bytes(), content, b"}"].concat().into()
}

/// A manifest, two pages and an earlier manifest, as readers and a new leader use them.
pub fn manifest(data: &[u8]) -> bool {
    drop(Manifest::decode(NAMES[0], data));
    let documents = data.split(|byte| *byte == b'\n').map(sealed);
    let objects = NAMES.map(String::from).into_iter().zip(documents).collect();
    let bucket = Bucket::new(Arc::new(Objects(Mutex::new(objects))));
    let bucket = bucket.clone().scaled_down(counter(), bucket.object_bytes(), 1);
    let Ok(Some(manifest)) = now(bucket.manifest(DIR)) else { return false };
    now(read(&bucket, &manifest));
    drop(now(lead(&bucket, data.len() % 4)));
    true
}

async fn read(bucket: &Bucket, manifest: &Manifest) {
    std::hint::black_box((manifest.size_bytes(), manifest.max_timestamp()));
    drop(bucket.referenced(DIR, manifest).await);
    drop(verify::partition(bucket, DIR, 0, true).await);
    for offset in [0, manifest.start, manifest.end, Offset::MAX] {
        drop(bucket.entries_from(manifest, offset).await);
    }
    for (index, at_ms) in TIMES.into_iter().enumerate() {
        for retention in [Retention::new(Some(1), None), Retention::new(None, Some(150))] {
            drop(retention.last_expired(bucket, manifest, manifest.start, at_ms).await);
        }
        let to = format!("d/topics/t{index}/0");
        drop(restore::borrow(bucket, DIR, &to, Some(at_ms)).await);
        drop(bucket.manifest(&to).await);
        let start = Start::Time { at_ms, trims: &[(10_000, 15), (50_000, 1_000)] };
        drop(restore::plan(bucket, DIR, Wanted { start, ..Wanted::default() }).await);
        let cut = ConsistentCut::default();
        let mut position = CutPosition::default();
        (position.start, position.end, position.manifest) = (3, 9, 1);
        for start in [Start::Cut(&cut, Some(&position)), Start::Cut(&cut, None)] {
            drop(
                restore::plan(bucket, DIR, Wanted { start, end: End::Time(at_ms), number_min: 0 })
                    .await,
            );
        }
    }
}

/// Commits each kind of edit. A writer asserts that what it commits is valid.
async fn lead(bucket: &Bucket, first_edit: usize) -> Result<(), BucketError> {
    let mut writer = Writer::load(bucket, DIR.to_owned(), u32::MAX).await?;
    writer.take_over("topic", 1).await?;
    for edit in first_edit..first_edit + 4 {
        let mut next = Manifest::clone(writer.manifest());
        let middle = next.start.midpoint(next.end);
        match edit % 4 {
            0 => {
                next.forget_damaged_history(bucket, DIR).await?;
                next.expire_history(bucket, DIR, Moment::new(15_000, i64::MAX)).await?;
            }
            1 => next.delete_below(middle, Moment::new(NOW_MS, 0), false),
            2 => {
                next.supersede(Moment::new(NOW_MS, 0));
                next.truncate(bucket, middle).await?;
            }
            _ if next.end < i64::MAX.cast_unsigned() => {
                next.take_small(100, 1_000, 0);
                let mut entry = Entry::default();
                (entry.object, entry.bytes) = (format!("{DIR}/new.log"), 1 << 20);
                (entry.base, entry.end) = (next.end, next.end + 1);
                next.push(entry);
            }
            _ => {}
        }
        writer.commit(next).await?;
    }
    let listed = bucket.list(DIR).await?;
    Sweeper::default().sweep(bucket, &mut writer, listed, &[]).await
}

/// The content of a catalog.
pub fn catalog(data: &[u8]) -> bool {
    drop(Catalog::decode("catalog", data));
    let Ok(catalog) = Catalog::decode("catalog", &sealed(data)) else { return false };
    for at_ms in TIMES.map(Some).into_iter().chain([None]) {
        assert!(catalog.topics_at(at_ms, false).len() <= catalog.topics_at(at_ms, true).len());
    }
    let key = BackupKey::new(&[b'k'; 32]).expect("it is long enough");
    assert_eq!(catalog.credentials.and_then(|text| key.decrypt("c", &text)), None);
    true
}

/// The content of a cut of either kind, as a restore uses it.
pub fn cut(data: &[u8]) -> bool {
    drop((TimeCut::decode("cut", data), ConsistentCut::decode("cut", data)));
    if let Ok(cut) = ConsistentCut::decode("cut", &sealed(data)) {
        for (position, end) in
            cut.topics.values().flatten().flat_map(|it| [(it, End::Cut), (it, End::Time(NOW_MS))])
        {
            let wanted = Wanted { start: Start::Cut(&cut, Some(position)), end, number_min: 0 };
            let bucket = Bucket::new(Arc::new(Objects(Mutex::default())));
            let plan = now(restore::plan(&bucket, DIR, wanted)).expect("this store never fails");
            assert!(plan.damage.is_some() || position.start == position.end, "no record is there");
        }
        return true;
    }
    let Ok(cut) = TimeCut::decode("cut", &sealed(data)) else { return false };
    // The corpus has this topic.
    for topic_id in
        TopicId::parse("00000001-0000-4000-8000-000000000000").into_iter().chain([TopicId::ZERO])
    {
        for partition in [0, 1, u32::MAX] {
            let id = TopicPartition { topic_id, partition };
            let start = Start::Time { at_ms: cut.at_ms().unwrap_or(0), trims: cut.trims(id) };
            let wanted = Wanted {
                start,
                end: End::Newest,
                number_min: cut.manifest_number(id).unwrap_or(0),
            };
            let bucket = Bucket::new(Arc::new(Objects(Mutex::default())));
            let plan = now(restore::plan(&bucket, DIR, wanted)).expect("this store never fails");
            now(plan.commit(&bucket, DIR, "d/topics/t/0")).expect("it has no objects to lose");
            now(bucket.manifest("d/topics/t/0")).expect("a restore writes a valid manifest");
        }
    }
    true
}

/// A data object, whose entry claims all the offsets that its batches reach.
pub fn object(data: &[u8]) -> bool {
    let content = Bytes::copy_from_slice(data);
    let batches = tidemark_protocol::batch::batches(content.clone()).map_while(Result::ok);
    let mut entry = Entry::default();
    (entry.bytes, entry.crc32c) = (data.len() as u64, crc32c(data));
    entry.end = batches.last().map_or(1, |last| last.header.next_offset());
    entry.aborted.push(AbortedRecords { producer_id: 7, first_offset: 1, last_offset: 4 });
    let Ok(object) = Object::parse(&entry, content, data.len().is_multiple_of(2)) else {
        return false;
    };
    for from in [0, entry.end / 2, entry.end - 1] {
        let (bytes, next) = object.slice(from, entry.end, 100);
        assert!(bytes.is_empty() || next > from, "a reader makes progress");
        let mut expected = from;
        for batch in import::batches(&entry, &object, (from, entry.end), 1) {
            assert_eq!(batch.header.base_offset, expected, "an import leaves no gap");
            expected = batch.header.next_offset();
        }
        assert_eq!(expected, entry.end);
    }
    object.batches(0, entry.end).for_each(|batch| drop(batch.verify_crc()));
    true
}

fn counter() -> impl Fn() -> u64 + Send + Sync {
    let count = std::sync::atomic::AtomicU64::new(0);
    move || count.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
}

fn now<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("this store never waits")
}

#[derive(Debug)]
struct Objects(Mutex<BTreeMap<String, Bytes>>);

type Reply<'a, T> = BoxFuture<'a, Result<T, BucketError>>;

impl Objects {
    fn with<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T,
    ) -> Reply<'_, T> {
        std::future::ready(Ok(operation(&mut self.0.lock().expect("no holder panics")))).boxed()
    }
}

impl Store for Objects {
    fn create(&self, name: String, content: Bytes) -> Reply<'_, bool> {
        self.with(|all| !all.contains_key(&name) && all.insert(name, content).is_none())
    }

    fn get(&self, name: String, _: u64) -> Reply<'_, Option<Bytes>> {
        assert!(layout::is_valid(&name), "{name} may be outside the bucket");
        self.with(|all| all.get(&name).cloned())
    }

    fn list(&self, dir: String) -> Reply<'_, Vec<Listed>> {
        self.with(|all| {
            let below = all.iter().filter(|(name, _)| layout::is_in(name, &dir));
            below
                .map(|(name, content)| Listed::new(name.clone(), content.len() as u64, NOW_MS))
                .collect()
        })
    }

    fn list_dirs(&self, _: String) -> Reply<'_, Vec<String>> {
        self.with(|_| Vec::new())
    }

    fn delete(&self, names: Vec<String>) -> Reply<'_, ()> {
        self.with(|all| all.retain(|name, _| !names.contains(name)))
    }
}
