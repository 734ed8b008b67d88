//! The properties that can be checked on the store alone, after each of its changes. B1: manifests
//! form one chain. B2: their entries are contiguous. B7: the objects that they list exist, and stay
//! for a grace period. B8: a dropped object is never listed again. B10: no cluster deletes the
//! objects of another cluster, or of a topic that can still be restored.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use serde::{Deserialize, de::DeserializeOwned};
use tidemark_bucket::{Catalog, Entry, Manifest, consistent::ConsistentCut, layout};
use tidemark_controller::Image;
use tidemark_protocol::{Offset, TimestampMs, TopicId, TopicPartition};

use crate::{
    oracle::{Verdict, Violation, require, violation},
    sim::bucket::store::Objects,
};

/// A manifest together with all of its entries, including those in its chapters.
#[derive(Debug, Default)]
pub struct Link {
    pub manifest: Manifest,
    pub entries: Vec<Entry>,
    history: History,
    /// The names of all objects that the manifest needs, including its own.
    names: BTreeSet<String>,
    /// The leader epoch in which the start offset last changed.
    pub(super) start_epoch: u32,
}

/// The fields of a manifest that serve restores by time.
#[derive(Debug, Default, Deserialize)]
struct History {
    starts: Vec<PastStart>,
    superseded: Vec<Superseded>,
}

#[derive(Debug, Deserialize)]
struct PastStart {
    start: Offset,
    until_ms: TimestampMs,
}

#[derive(Debug, Deserialize)]
struct Superseded {
    number: u64,
    at_ms: TimestampMs,
}

/// A new manifest of a partition that exists.
#[derive(Debug)]
pub struct Commit {
    pub(super) partition: TopicPartition,
    pub(super) before: Arc<Link>,
    pub(super) after: Arc<Link>,
}

impl fmt::Display for Commit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Manifest { number, epoch, start, end, .. } = self.after.manifest;
        write!(out, "manifest {number} of {} in epoch {epoch} with {start}..{end}", self.partition)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Chains {
    cluster_id: &'static str,
    grace_ms: i64,
    keep_deleted_ms: i64,
    image: Arc<Image>,
    /// When each topic was deleted. All times in this struct are by the store's clock.
    gone: BTreeMap<TopicId, TimestampMs>,
    newest: BTreeMap<TopicPartition, Arc<Link>>,
    /// The time at which a partition's manifests stopped listing each object.
    dropped: BTreeMap<String, (TopicPartition, TimestampMs)>,
    chapters: BTreeMap<String, Arc<[Entry]>>,
    /// The highest floor for which each partition has had a snapshot of its producers.
    snapshot_floors: BTreeMap<TopicPartition, Offset>,
    /// By number.
    pub cuts: BTreeMap<u64, Arc<ConsistentCut>>,
}

impl Chains {
    pub fn new(cluster_id: &'static str, grace_ms: u64, keep_deleted_ms: u64) -> Self {
        let (grace_ms, keep_deleted_ms) = (grace_ms.cast_signed(), keep_deleted_ms.cast_signed());
        Self { cluster_id, grace_ms, keep_deleted_ms, ..Self::default() }
    }

    /// Creates the state for another cluster that uses the same bucket.
    #[must_use]
    pub fn succeeded_by(&self, cluster_id: &'static str) -> Self {
        Self::new(cluster_id, self.grace_ms.cast_unsigned(), self.keep_deleted_ms.cast_unsigned())
    }

    /// Adopts the image if it is newer than the current one, and returns whether it was.
    pub fn follow(&mut self, image: &Arc<Image>, now_ms: TimestampMs) -> bool {
        let is_newer = image.metadata_index() > self.image.metadata_index();
        if is_newer {
            let gone = self.image.topics().filter(|it| image.topic_by_id(it.id).is_none());
            self.gone.extend(gone.map(|topic| (topic.id, now_ms)));
            self.image = Arc::clone(image);
        }
        is_newer
    }

    pub fn image(&self) -> &Image {
        &self.image
    }

    pub fn newest(&self, partition: TopicPartition) -> Option<&Link> {
        self.newest.get(&partition).map(|link| &**link)
    }

    pub fn snapshot_floor(&self, partition: TopicPartition) -> Offset {
        self.snapshot_floors.get(&partition).copied().unwrap_or(0)
    }

    /// The newest cut up to a time.
    pub fn cut_at(&self, at_ms: Option<TimestampMs>) -> Option<&Arc<ConsistentCut>> {
        self.cuts.values().rfind(|cut| at_ms.is_none_or(|at_ms| cut.at_ms <= at_ms))
    }

    /// Handles a new object, and returns it decoded if it is a consistent cut.
    pub fn consistent_created(
        &mut self,
        name: &str,
        objects: &Objects,
    ) -> Option<Arc<ConsistentCut>> {
        let is_cut = layout::is_in(name, &format!("{}/consistent-cuts", self.cluster_id));
        let cut = is_cut.then(|| ConsistentCut::decode(name, &objects[name].0))?;
        let cut = Arc::new(cut.expect("the store keeps what a broker has encoded"));
        self.cuts.insert(cut.number, Arc::clone(&cut));
        Some(cut)
    }

    /// The entry of a data object in its partition's newest manifest, unless its records have been
    /// deleted.
    pub fn entry_of(&self, name: &str) -> Option<(TopicPartition, &Entry)> {
        let id = partition_of(name)?;
        let link = self.newest(id)?;
        let live = Entry::from_offset(&link.entries, link.manifest.start);
        Some((id, live.iter().find(|entry| entry.object == name)?))
    }

    pub fn catalog(&self, objects: &Objects) -> Option<Catalog> {
        let dir = layout::catalog(self.cluster_id);
        let (name, (content, _)) =
            objects.range(format!("{dir}/")..format!("{dir}0")).next_back()?;
        Some(Catalog::decode(name, content).expect("the store keeps what a broker has encoded"))
    }

    /// Handles a new object. Returns the commit if the object is the newest manifest of an existing
    /// partition.
    pub fn created(
        &mut self,
        name: &str,
        objects: &Objects,
        now_ms: TimestampMs,
    ) -> Result<Option<Commit>, Violation> {
        if let Some((partition, floor)) = partition_of(name).zip(floor_of_snapshot(name)) {
            self.snapshot_floors.insert(partition, self.snapshot_floor(partition).max(floor));
        }
        let Some(partition) = partition_of(name).filter(|_| layout::is_manifest(name)) else {
            return Ok(None);
        };
        let before = self.newest.get(&partition).cloned().unwrap_or_default();
        // A stalled writer has created a manifest again whose number had been deleted in the
        // meantime.
        if layout::number_of(name) <= Some(before.manifest.number) {
            return Ok(None);
        }
        let exists = self.image.partition(partition).is_some();
        let mut after = match self.read_all(name, objects) {
            Ok(after) => after,
            Err(violation) => return if exists { Err(violation) } else { Ok(None) },
        };
        let Manifest { start, epoch, .. } = after.manifest;
        after.start_epoch = if start == before.manifest.start { before.start_epoch } else { epoch };
        let commit = Commit { partition, before, after: Arc::new(after) };
        self.newest.insert(partition, Arc::clone(&commit.after));
        if !exists {
            return Ok(None);
        }
        self.check(&commit, objects, now_ms)?;
        let dropped = commit.before.names.difference(&commit.after.names);
        let dropped = dropped.filter(|name| !layout::is_manifest(name));
        self.dropped.extend(dropped.map(|name| (name.clone(), (partition, now_ms))));
        Ok(Some(commit))
    }

    fn read(&mut self, name: &str, objects: &Objects) -> Result<Link, Violation> {
        let manifest = Manifest::decode(name, content(name, objects)?);
        let manifest = manifest.map_err(|error| violation("B2", error.to_string()))?;
        let mut entries = Vec::new();
        for Entry { object, .. } in &manifest.chapters {
            if !self.chapters.contains_key(object) {
                self.chapters.insert(object.clone(), parse::<Vec<Entry>>(object, objects)?.into());
            }
            entries.extend_from_slice(&self.chapters[object]);
        }
        entries.extend_from_slice(&manifest.entries);
        let listed = entries.iter().chain(&manifest.chapters).map(|entry| entry.object.clone());
        let names = listed.chain([name.to_owned()]).collect();
        Ok(Link { manifest, entries, history: parse(name, objects)?, names, ..Link::default() })
    }

    /// Like [`Self::read`], but also collects the objects that the manifest's superseded manifests
    /// need.
    fn read_all(&mut self, name: &str, objects: &Objects) -> Result<Link, Violation> {
        let (mut link, (dir, _)) =
            (self.read(name, objects)?, name.rsplit_once('/').unwrap_or_default());
        for Superseded { number, .. } in &link.history.superseded {
            link.names.append(&mut self.read(&format!("{dir}/{number:020}.json"), objects)?.names);
        }
        Ok(link)
    }

    fn check(&self, commit: &Commit, objects: &Objects, now_ms: TimestampMs) -> Verdict {
        let (before, after) = (&*commit.before, &*commit.after);
        let Manifest { number, epoch, .. } = before.manifest;
        require(
            after.manifest.number == number + 1 && after.manifest.epoch >= epoch,
            "B1",
            || format!("{commit} follows manifest {number} of epoch {epoch}"),
        )?;
        let touch = after.entries.windows(2).all(|pair| pair[0].end == pair[1].base);
        require(touch, "B2", || format!("{commit} has a gap or an overlap"))?;
        for name in after.names.difference(&before.names) {
            content(name, objects)?;
            let was_dropped = self.dropped.get(name).is_some_and(|(of, _)| *of == commit.partition);
            require(!was_dropped, "B8", || format!("{commit} lists {name} again"))?;
        }
        let is_kept = |number| after.history.superseded.iter().any(|it| it.number == number);
        let is_recent = |ms: TimestampMs| ms > now_ms - self.keep_deleted_ms;
        let first = after.entries.first().map_or(after.manifest.end, |first| first.base);
        let mut starts = before.history.starts.iter().filter(|_| !before.entries.is_empty());
        let forgets = starts.any(|it| is_recent(it.until_ms) && it.start < first)
            && !is_kept(number)
            || before
                .history
                .superseded
                .iter()
                .any(|it| is_recent(it.at_ms) && !is_kept(it.number));
        require(!forgets, "B7", || {
            format!("{commit} at {now_ms} drops history too early from {:?}", before.history)
        })
    }

    pub fn deleted(&mut self, name: &str, objects: &Objects, now_ms: TimestampMs) -> Verdict {
        let is_own = layout::is_in(name, self.cluster_id) || layout::is_in(name, "checks");
        require(is_own, "B10", || format!("cluster {} deletes {name}", self.cluster_id))?;
        let exists = |id: &TopicPartition| self.image.partition(*id).is_some();
        if let Some((of, at_ms)) = self.dropped.get(name).filter(|(of, _)| exists(of)) {
            require(at_ms + self.grace_ms <= now_ms, "B7", || {
                format!("{name} is deleted {} ms after {of} dropped it", now_ms - at_ms)
            })?;
        }
        let needing = self.newest.iter().filter(|(_, link)| link.names.contains(name));
        for (id, link) in needing {
            require(!exists(id), "B7", || {
                format!("{name} is deleted, but manifest {} of {id} needs it", link.manifest.number)
            })?;
            let topics = self.catalog(objects).unwrap_or_default().topics;
            let is_expired = topics.iter().any(|it| it.id == id.topic_id && it.is_expired);
            let is_old =
                self.gone.get(&id.topic_id).is_none_or(|at| at + self.keep_deleted_ms <= now_ms);
            require(is_expired || is_old, "B10", || {
                format!("{name} is deleted before its topic expired")
            })?;
        }
        Ok(())
    }

    /// Finds an object that should have been deleted: it belongs to a deleted topic, or to one of
    /// the `swept` partitions whose manifest does not need it. Each of those comes with the number of the last
    /// manifest that counts.
    pub fn garbage<'a>(
        &self,
        objects: &'a Objects,
        swept: &BTreeMap<TopicPartition, u64>,
    ) -> Option<&'a str> {
        objects.keys().map(String::as_str).find(|name| {
            let Some(id) = partition_of(name) else { return false };
            let is_needed = self.newest(id).is_some_and(|link| {
                link.names.contains(*name) || is_newest_snapshot(name, objects, link.manifest.start)
            });
            let counts = |last| !layout::is_manifest(name) || layout::number_of(name) <= Some(last);
            self.image.partition(id).is_none()
                || (swept.get(&id).is_some_and(|last| counts(*last)) && !is_needed)
        })
    }
}

/// Whether it is the newest snapshot of a partition's producers whose floor is above `start`.
fn is_newest_snapshot(name: &str, objects: &Objects, start: Offset) -> bool {
    let Some((dir, _)) = name.split_once("/producers/") else { return false };
    let mut all = objects.range(format!("{dir}/producers/")..format!("{dir}/producers0"));
    all.rfind(|(it, _)| floor_of_snapshot(it) > Some(start))
        .is_some_and(|(newest, _)| newest == name)
}

fn floor_of_snapshot(name: &str) -> Option<Offset> {
    name.split_once("/producers/")?.1.split_once('-')?.1.parse().ok()
}

pub(super) fn partition_of(name: &str) -> Option<TopicPartition> {
    let mut segments = name.split_once("/topics/")?.1.split('/');
    let topic_id = TopicId::parse(segments.next()?)?;
    Some(TopicPartition { topic_id, partition: segments.next()?.parse().ok()? })
}

fn content<'a>(name: &str, objects: &'a Objects) -> Result<&'a [u8], Violation> {
    let found = objects.get(name).map(|(content, _)| &content[..]);
    found.ok_or_else(|| violation("B7", format!("{name} is listed, but missing")))
}

fn parse<T: DeserializeOwned>(name: &str, objects: &Objects) -> Result<T, Violation> {
    #[derive(Deserialize)]
    struct Document<T> {
        content: T,
    }
    let document = serde_json::from_slice::<Document<T>>(content(name, objects)?);
    Ok(document.map_err(|error| violation("B2", format!("{name}: {error}")))?.content)
}
