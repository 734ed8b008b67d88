//! `tidemark consume --from URL`: reads topics from their backup, one partition after the other.

use std::{pin::pin, sync::Arc};

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use tidemark_bucket::{
    Bucket, BucketError, CatalogTopic, Entry, Manifest, Object, restore::is_visible,
};
use tidemark_client::ConsumedBatch;
use tidemark_protocol::{Offset, PartitionIndex, TimestampMs, TopicId};

use super::{
    ConsumeArgs, Pace,
    print::{Printed, Printer},
    slices::Slice,
};
use crate::{
    backups::{Cluster, Source},
    exit::{CliError, Exit},
    format::{output, progress::Progress},
    pattern,
    position::{Extent, Point, Range},
};

const DOWNLOADS_IN_FLIGHT: usize = 4;

/// The backup of one partition.
struct Backup<'a> {
    bucket: &'a Bucket,
    topic: Arc<str>,
    partition: PartitionIndex,
    is_cataloged: bool,
    dir: String,
    manifest: Manifest,
    entries: Vec<Entry>,
}

pub(super) async fn run(
    url: &str,
    args: &ConsumeArgs,
    range: Range,
    printer: &mut Printer,
) -> Result<Exit, CliError> {
    let source = Source::open(url).await?;
    let bucket = &source.bucket;
    let cluster = source.one_cluster()?;
    let mut problems = cluster.doubts();
    // A topic that is not found may be among what is lost.
    let explain = |error| conclude(&cluster.doubts()).err().unwrap_or(error);
    let topics = cluster.backup.catalog.topics_at(None, true);
    let names: Vec<_> = topics.keys().map(ToString::to_string).collect();
    let pace = Pace::new(args.rate);
    let mut progress = Progress::new(args.num);
    for name in pattern::expand_among(&names, &args.topics).map_err(explain)? {
        let not_found = |what| {
            CliError::new(Exit::NotFound, format!("the backup has no {what}"))
                .with_hint("`tidemark bucket list` shows its topics")
        };
        let topic = topics.get(name.as_str()).copied().or_else(|| by_id(cluster, &name));
        let topic = topic.ok_or_else(|| explain(not_found(format!("topic `{name}`"))))?;
        let is_cataloged = cluster.backup.catalog.topics.iter().any(|it| it.id == topic.id);
        if !is_cataloged {
            let problem = format!(
                "no catalog names topic {name}, so its newest records may be absent, and those of its \
                 last trim present"
            );
            output::note(format_args!("warning: {problem}; `tidemark bucket verify` skips it"));
            problems.push(problem);
        }
        if let Some(missing) = args.partition.iter().find(|it| **it >= topic.partitions) {
            return Err(not_found(format!("partition {name}/{missing}")));
        }
        let is_wanted = |it: &u32| args.partition.is_empty() || args.partition.contains(it);
        for partition in (0..topic.partitions).filter(is_wanted).filter(|_| args.num != Some(0)) {
            let dir = cluster.dir(topic, partition);
            let (manifest, problem) = cluster.manifest(bucket, topic, partition).await?;
            problems.extend(problem);
            let entries = bucket.entries(&manifest).await;
            let entries = entries.map_err(|error| unreadable(error, is_cataloged))?;
            let topic = topic.name.as_str().into();
            let backup = Backup { bucket, topic, partition, is_cataloged, dir, manifest, entries };
            let mut slice = backup.slice(range).await?;
            let printed = backup.print(args, &mut slice, printer, &mut progress, pace).await;
            problems.extend(backup.passed_gaps(&slice));
            printer.flush()?;
            if printed? == Printed::Enough {
                return conclude(&problems);
            }
        }
    }
    conclude(&problems)
}

/// The topic whose id is `text`, also if the catalog lacks it.
fn by_id<'a>(cluster: &'a Cluster, text: &str) -> Option<&'a CatalogTopic> {
    let id = TopicId::parse(text)?;
    let backup = &cluster.backup;
    let mut all = backup.catalog.topics.iter().chain(backup.uncataloged.iter().map(|it| &it.topic));
    all.find(|topic| topic.id == id && !topic.is_expired)
}

/// The usual message for a corrupt object names `bucket verify`, which checks only the topics of the catalog.
fn unreadable(error: BucketError, is_cataloged: bool) -> CliError {
    match error {
        BucketError::Corrupt { name, problem } if !is_cataloged => CliError::error(format!(
            "{name} in the bucket is corrupt: {problem}"
        ))
        .with_hint("read the other partitions with --partition, and later records with --offset"),
        other => other.into(),
    }
}

/// Fails if records may have been left out.
fn conclude(problems: &[String]) -> Result<Exit, CliError> {
    if problems.is_empty() {
        return Ok(Exit::Success);
    }
    let problems = problems.join("\n  ");
    Err(CliError::error(format!(
        "the backup is damaged or incomplete, so records may be missing:\n  {problems}"
    )))
}

impl Backup<'_> {
    async fn slice(&self, range: Range) -> Result<Slice, CliError> {
        let start = self.manifest.start;
        let end = self.manifest.end;
        let from_time = self.offset_of(range.from.and_then(Point::time)).await?;
        let to_time = self.offset_of(range.to.and_then(Point::time)).await?;
        let (from, to) = range.resolve(&Extent { start, end, from_time, to_time });
        Ok(Slice { from, to: Some(to.map_or(end, |to| to.min(end))), next: from })
    }

    /// Names the offsets that the read has passed, and that were deleted before they were copied.
    fn passed_gaps(&self, slice: &Slice) -> impl Iterator<Item = String> {
        let Self { topic, partition, .. } = self;
        let is_passed = |it: &&Entry| it.is_gap && slice.from.max(it.base) < slice.next.min(it.end);
        self.entries.iter().filter(is_passed).map(move |gap| {
            format!(
                "offsets {} to {} of {topic}/{partition} were deleted before they were copied",
                gap.base,
                gap.end - 1
            )
        })
    }

    async fn print(
        &self,
        args: &ConsumeArgs,
        slice: &mut Slice,
        printer: &mut Printer,
        progress: &mut Progress,
        pace: Pace,
    ) -> Result<Printed, CliError> {
        let end = self.manifest.end;
        let from = slice.from;
        let to = slice.to.unwrap_or(end);
        let has_records = |it: &&Entry| from.max(it.base) < to.min(it.end) && !it.is_gap;
        let mut objects = pin!(self.objects(has_records));
        while let Some((entry, object)) = objects.try_next().await? {
            slice.next = slice.next.max(entry.base);
            let batches = object.batches(from.max(entry.base), to.min(entry.end));
            for batch in batches.filter(|batch| args.read_uncommitted || is_visible(entry, batch)) {
                let topic = Arc::clone(&self.topic);
                let partition = self.partition;
                let batch =
                    ConsumedBatch { topic, partition, batch, position: from, high_watermark: end };
                if printer.print(&batch, slice, args.num).await? == Printed::Enough {
                    return Ok(Printed::Enough);
                }
                if args.rate.is_some() {
                    printer.finish()?;
                    pace.wait(printer.records()).await;
                }
            }
            if !printer.is_terminal() {
                progress.update(printer.records(), printer.records(), printer.bytes());
            }
        }
        slice.next = to;
        Ok(Printed::More)
    }

    /// The first record with this timestamp or a later one, or else the end.
    async fn offset_of(&self, time: Option<TimestampMs>) -> Result<Option<Offset>, CliError> {
        let (Some(time), start) = (time, self.manifest.start) else { return Ok(None) };
        let may_have = |it: &&Entry| it.end > start && it.max_timestamp >= time && !it.is_gap;
        for entry in self.entries.iter().filter(may_have) {
            let object = self.object(entry).await?;
            let found = object.offset_for_timestamp(start..entry.end, time);
            let corrupt = |error| CliError::error(format!("{} is corrupt: {error}", entry.object));
            if let Some((offset, _)) = found.map_err(corrupt)? {
                return Ok(Some(offset));
            }
        }
        Ok(Some(self.manifest.end))
    }

    async fn object(&self, entry: &Entry) -> Result<Object, CliError> {
        let downloaded = self.bucket.object(&self.dir, entry).await;
        downloaded.map_err(|error| unreadable(error, self.is_cataloged))
    }

    fn objects(
        &self,
        is_wanted: impl Fn(&&Entry) -> bool,
    ) -> impl Stream<Item = Result<(&Entry, Object), CliError>> {
        let download = async |entry| Ok((entry, self.object(entry).await?));
        stream::iter(self.entries.iter().filter(is_wanted))
            .map(download)
            .buffered(DOWNLOADS_IN_FLIGHT)
    }
}
