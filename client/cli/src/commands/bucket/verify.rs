//! `tidemark bucket verify`: whether a backup is complete and intact.

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use tidemark_bucket::verify;

use super::{Cluster, PARTITIONS_IN_FLIGHT, Source};
use crate::{
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Tone},
        progress, quantity,
    },
    session::Session,
};

/// Partitions whose objects are downloaded at the same time.
const DEEP_IN_FLIGHT: usize = 8;

/// Check that every object of a backup exists with its size
///
/// Exits with 1 if a data object, a manifest, the catalog or the cut is missing or corrupt, if the
/// first backup is not complete, or if a topic with records is newer than the catalog. It changes
/// nothing, and can run beside the cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark bucket verify s3://acme/tidemark
  tidemark bucket verify s3://acme/tidemark --deep")]
pub(crate) struct VerifyArgs {
    /// The brokers' `bucket_url`; append `/CLUSTER_ID` for one cluster
    url: String,

    /// Also download every object and verify its checksums
    #[arg(long)]
    deep: bool,
}

#[derive(Default, Serialize)]
struct Verified {
    deep: bool,
    partitions: u64,
    objects: u64,
    size_bytes: u64,
    problems: Vec<String>,
    /// The topics with records that no catalog names. They are not verified.
    uncataloged_topics: u64,
}

impl Verified {
    fn amount(&self) -> String {
        let (objects, size) =
            (quantity::counted(self.objects, "object"), quantity::bytes(self.size_bytes));
        format!("{objects}, {size}")
    }
}

impl Report for Verified {
    const SCHEMA: &'static str = "tidemark/bucket.verify/1";

    fn page(&self, page: &mut Page) {
        self.problems.iter().for_each(|problem| page.line(problem, Tone::Bad));
        if self.uncataloged_topics > 0 {
            let topics = quantity::counted(self.uncataloged_topics, "topic");
            let warning = format!(
                "warning: the records of {topics} without a catalog are not verified, and no restore has \
                 them; see `tidemark bucket list`"
            );
            page.line(&warning, Tone::Plain);
        }
        let (verdict, tone) = match self.problems.len() as u64 {
            0 if self.deep => ("intact".to_owned(), Tone::Good),
            0 => ("complete".to_owned(), Tone::Good),
            count => (quantity::counted(count, "problem"), Tone::Bad),
        };
        let partitions = quantity::counted(self.partitions, "partition");
        page.line(&format!("{verdict}: {partitions}, {}", self.amount()), tone);
    }

    fn names(&self) -> Vec<String> {
        self.problems.clone()
    }
}

pub(super) async fn run(session: &Session, args: &VerifyArgs) -> Result<Exit, CliError> {
    let Source { bucket, clusters, .. } = &Source::open(&args.url).await?;
    if clusters.iter().all(|cluster| cluster.backup.is_cleaned()) {
        return Err(CliError::new(
            Exit::NotFound,
            "`tidemark bucket clean` has deleted this backup",
        )
        .with_hint(
            "verify the clusters that were restored from it, which use its remaining objects",
        ));
    }
    let partitions =
        clusters.iter().flat_map(|cluster| cluster.partitions().map(move |it| (cluster, it)));
    let total = partitions.clone().count();
    let verifying = stream::iter(partitions).map(async |(cluster, (topic, partition))| {
        let dir = cluster.dir(topic, partition);
        let number_min = cluster.expected_manifest(topic, partition);
        let verified = verify::partition(bucket, &dir, number_min, args.deep).await;
        verified.map(|verified| (format!("{}/{partition}", topic.name), verified))
    });
    let mut verifying =
        verifying.buffered(if args.deep { DEEP_IN_FLIGHT } else { PARTITIONS_IN_FLIGHT });
    let (mut report, waiting) =
        (Verified { deep: args.deep, ..Verified::default() }, progress::Status::new());
    report.problems.extend(clusters.iter().flat_map(Cluster::doubts));
    for cluster in clusters {
        report.uncataloged_topics += cluster.backup.uncataloged.len() as u64;
    }
    while let Some((name, verified)) = verifying.try_next().await? {
        report.partitions += 1;
        report.objects += verified.objects;
        report.size_bytes += verified.bytes;
        report.problems.extend(verified.problems.iter().map(|it| format!("{name}: {it}")));
        waiting.show(format!("{} of {total} partitions: {}", report.partitions, report.amount()));
    }
    drop(waiting);
    session.output.print(&report)?;
    Ok(if report.problems.is_empty() { Exit::Success } else { Exit::Error })
}
