//! `tidemark bucket list`: the clusters and topics in a bucket.

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use tidemark_bucket::Manifest;
use tidemark_protocol::{TimestampMs, is_internal_topic};

use super::{PARTITIONS_IN_FLIGHT, Source};
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows, Tone},
        progress, quantity,
    },
    session::{self, Session},
};

/// List the clusters and topics in a bucket, including deleted topics that can be restored
///
/// A deleted topic is shown with its id, which `tidemark topic restore` accepts in place of the name.
/// Exits with 1 if a manifest, the catalog or the cut is missing or corrupt.
#[derive(Debug, Args)]
#[command(
    visible_alias = "ls",
    after_help = "\
Examples:
  tidemark bucket list s3://acme/tidemark
  tidemark bucket list s3://acme/tidemark -o json"
)]
pub(crate) struct ListArgs {
    /// The brokers' `bucket_url`; append `/CLUSTER_ID` for one cluster
    url: String,
}

#[derive(Default, Serialize)]
struct Listing {
    topics: Vec<Topic>,
    clusters: Vec<Cluster>,
    problems: Vec<String>,
    uncataloged: Vec<Uncataloged>,
}

/// A topic with records that no catalog names.
#[derive(Serialize)]
struct Uncataloged {
    cluster_id: String,
    name: String,
    id: String,
}

#[derive(Serialize)]
struct Cluster {
    id: String,
    /// When it last wrote its metadata.
    written_ms: TimestampMs,
    /// The time of its newest cut.
    cut_ms: Option<TimestampMs>,
}

#[derive(Default, Serialize)]
struct Topic {
    cluster_id: String,
    name: String,
    id: String,
    partitions: u32,
    /// Counted by offsets.
    records: u64,
    size_bytes: u64,
    /// When records were last copied.
    copied_ms: Option<TimestampMs>,
    deleted_ms: Option<TimestampMs>,
}

impl Report for Listing {
    const SCHEMA: &'static str = "tidemark/bucket.list/1";

    fn page(&self, page: &mut Page) {
        let now_ms = session::now_ms();
        let ago =
            |ms: Option<TimestampMs>| ms.map_or("-".to_owned(), |ms| quantity::ago(ms, now_ms));
        for Cluster { id, written_ms, .. } in &self.clusters {
            page.title(&format!("Cluster {id}, last seen {}", ago(Some(*written_ms))));
            let topics: Vec<_> =
                self.topics.iter().filter(|topic| topic.cluster_id == *id).collect();
            let shows_ids = topics.iter().any(|topic| topic.deleted_ms.is_some());
            let mut columns =
                vec!["TOPIC", ">PARTITIONS", ">RECORDS", ">SIZE", "COPIED", "DELETED"];
            columns.extend(shows_ids.then_some("ID"));
            let mut rows = Rows::new(&columns);
            for topic in &topics {
                let mut cells = vec![
                    topic.name.clone(),
                    topic.partitions.to_string(),
                    quantity::count(topic.records),
                    quantity::bytes(topic.size_bytes),
                    ago(topic.copied_ms),
                    ago(topic.deleted_ms),
                ];
                cells.extend(shows_ids.then(|| topic.id.clone()));
                rows.push(cells);
            }
            if topics.is_empty() { page.line("no topics", Tone::Plain) } else { page.table(&rows) }
        }
        for Uncataloged { cluster_id, name, id } in &self.uncataloged {
            let warning = format!(
                "warning: no catalog names topic {name:?}, so it cannot be restored; read its records \
                 with `tidemark consume {id} --from URL/{cluster_id}`"
            );
            page.line(&warning, Tone::Plain);
        }
        self.problems.iter().for_each(|problem| page.line(problem, Tone::Bad));
    }

    fn names(&self) -> Vec<String> {
        self.clusters.iter().map(|cluster| cluster.id.clone()).collect()
    }
}

pub(super) async fn run(session: &Session, args: &ListArgs) -> Result<Exit, CliError> {
    let Source { bucket, clusters, .. } = &Source::open(&args.url).await?;
    let (mut listing, mut partitions) = (Listing::default(), Vec::new());
    for cluster in clusters {
        for topic in &cluster.backup.catalog.topics {
            if topic.is_expired || is_internal_topic(&topic.name) {
                continue;
            }
            let at = listing.topics.len();
            partitions.extend((0..topic.partitions).map(|index| (at, cluster, topic, index)));
            listing.topics.push(Topic {
                cluster_id: cluster.id.clone(),
                id: topic.id.to_string(),
                name: topic.name.clone(),
                partitions: topic.partitions,
                deleted_ms: topic.deleted_ms,
                ..Topic::default()
            });
        }
        if cluster.backup.has_catalog() {
            let (id, written_ms) = (cluster.id.clone(), cluster.backup.catalog.written_ms);
            let cut_ms = cluster.backup.cut_ms();
            listing.clusters.push(Cluster { id, written_ms, cut_ms });
        }
        listing.problems.extend(cluster.problems());
        for topic in cluster.backup.uncataloged.iter().map(|it| &it.topic) {
            let (cluster_id, id) = (cluster.id.clone(), topic.id.to_string());
            listing.uncataloged.push(Uncataloged { cluster_id, name: topic.name.clone(), id });
        }
    }
    let total = partitions.len();
    let reading = stream::iter(partitions).map(async |(at, cluster, topic, partition)| {
        cluster.manifest(bucket, topic, partition).await.map(|read| (at, read))
    });
    let mut manifests = reading.buffered(PARTITIONS_IN_FLIGHT);
    let (waiting, mut count) = (progress::Status::new(), 0);
    while let Some((at, (manifest, problem))) = manifests.try_next().await? {
        let topic = &mut listing.topics[at];
        topic.records = topic.records.saturating_add(records(&manifest));
        topic.size_bytes = topic.size_bytes.saturating_add(manifest.size_bytes());
        topic.copied_ms = topic.copied_ms.max(manifest.entries.last().map(|last| last.copied_ms));
        listing.problems.extend(problem);
        count += 1;
        waiting.show(format!("reading manifests: {count} of {total}"));
    }
    drop(waiting);
    session.output.print(&listing)?;
    Ok(if listing.problems.is_empty() { Exit::Success } else { Exit::Error })
}

/// The offsets from the start on, without those that were deleted before they were copied.
fn records(manifest: &Manifest) -> u64 {
    let copied = manifest.spans().filter(|span| !span.is_gap);
    copied.map(|span| span.end.saturating_sub(span.base.max(manifest.start))).sum()
}
