//! `tidemark bucket list`: the clusters and topics in a bucket.

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use tidemark_bucket::layout;
use tidemark_protocol::{TimestampMs, TopicPartition, is_internal_topic};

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

#[derive(Serialize)]
struct Listing {
    topics: Vec<Topic>,
    clusters: Vec<Cluster>,
}

#[derive(Serialize)]
struct Cluster {
    id: String,
    /// When it last wrote its metadata.
    written_ms: TimestampMs,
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
        for Cluster { id, written_ms } in &self.clusters {
            page.title(&format!("Cluster {id}, last seen {}", ago(Some(*written_ms))));
            let mut rows =
                Rows::new(&["TOPIC", ">PARTITIONS", ">RECORDS", ">SIZE", "COPIED", "DELETED"]);
            let topics: Vec<_> =
                self.topics.iter().filter(|topic| topic.cluster_id == *id).collect();
            for topic in &topics {
                rows.push(vec![
                    topic.name.clone(),
                    topic.partitions.to_string(),
                    quantity::count(topic.records),
                    quantity::bytes(topic.size_bytes),
                    ago(topic.copied_ms),
                    ago(topic.deleted_ms),
                ]);
            }
            if topics.is_empty() { page.line("no topics", Tone::Plain) } else { page.table(&rows) }
        }
    }

    fn names(&self) -> Vec<String> {
        self.clusters.iter().map(|cluster| cluster.id.clone()).collect()
    }
}

pub(super) async fn run(session: &Session, args: &ListArgs) -> Result<Exit, CliError> {
    let Source { bucket, clusters, .. } = Source::open(&args.url).await?;
    let (mut listing, mut dirs) =
        (Listing { topics: Vec::new(), clusters: Vec::new() }, Vec::new());
    for (cluster_id, catalog) in clusters {
        for topic in catalog.topics {
            if topic.is_expired || is_internal_topic(&topic.name) {
                continue;
            }
            let ids = (0..topic.partitions)
                .map(|partition| TopicPartition { topic_id: topic.id, partition });
            dirs.extend(ids.map(|id| (listing.topics.len(), layout::partition(&cluster_id, id))));
            listing.topics.push(Topic {
                cluster_id: cluster_id.clone(),
                id: topic.id.to_string(),
                name: topic.name,
                partitions: topic.partitions,
                deleted_ms: topic.deleted_ms,
                ..Topic::default()
            });
        }
        listing.clusters.push(Cluster { id: cluster_id, written_ms: catalog.written_ms });
    }
    let read = async |(at, dir): &(usize, String)| bucket.manifest(dir).await.map(|it| (*at, it));
    let mut manifests = stream::iter(&dirs).map(read).buffered(PARTITIONS_IN_FLIGHT);
    let (waiting, mut count) = (progress::Status::new(), 0);
    while let Some((at, manifest)) = manifests.try_next().await? {
        let (topic, manifest) = (&mut listing.topics[at], manifest.unwrap_or_default());
        topic.records = topic.records.saturating_add(manifest.end - manifest.start);
        topic.size_bytes = topic.size_bytes.saturating_add(manifest.size_bytes());
        topic.copied_ms = topic.copied_ms.max(manifest.entries.last().map(|last| last.copied_ms));
        count += 1;
        waiting.show(format!("reading manifests: {count} of {}", dirs.len()));
    }
    drop(waiting);
    session.output.print(&listing)?;
    Ok(Exit::Success)
}
