//! `tidemark bucket clean`: deletes the backup of a cluster that is gone.
//!
//! Invariant: it deletes only in a directory that has a readable catalog, or nothing but the objects of a backup.

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidemark_bucket::{Bucket, Listed, Sweeper, layout, verify};
use tidemark_protocol::{PartitionIndex, TopicId};

use super::{Cluster, Source};
use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Tone},
        progress, quantity,
    },
    session::{self, Session},
};

/// See [`Sweeper::purge`].
const PURGE_PASSES: usize = 3;
/// A cluster counts as running until it has missed this many catalogs.
const CATALOGS_MISSED: u64 = 2;

/// Permanently delete the backup of a cluster that is gone
///
/// Objects that restored topics still use are kept; run it again when their retention has passed. Do
/// not run it during a restore from that backup. Topics that no catalog names are deleted too.
///
/// It refuses if manifests or the catalog are missing, because a restore has then left out records
/// that the bucket still has.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark bucket clean s3://acme/tidemark/CLUSTER_ID --dry-run
  tidemark bucket clean s3://acme/tidemark/CLUSTER_ID")]
pub(crate) struct CleanArgs {
    /// The `bucket_url`, followed by `/CLUSTER_ID`
    url: String,

    /// Delete although the cluster wrote to the bucket so recently that it may be running, or
    /// although manifests or the catalog are missing
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Cleaned {
    dry_run: bool,
    cluster_id: String,
    /// The size of the backup before.
    size_bytes: u64,
    /// What restored topics still use.
    kept_objects: u64,
    kept_bytes: u64,
}

impl Report for Cleaned {
    const SCHEMA: &'static str = "tidemark/bucket.clean/1";

    fn page(&self, page: &mut Page) {
        let size = quantity::bytes(self.size_bytes.saturating_sub(self.kept_bytes));
        let verb = if self.dry_run { "would delete up to" } else { "deleted" };
        page.line(&format!("{verb} {size} of cluster {}", self.cluster_id), Tone::Plain);
        if self.kept_objects > 0 {
            let kept = quantity::bytes(self.kept_bytes);
            page.line(&format!("kept {kept} that restored topics still use"), Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.cluster_id.clone()]
    }
}

pub(super) async fn run(session: &Session, args: &CleanArgs) -> Result<Exit, CliError> {
    let source = Source::open(&args.url).await?;
    if !source.is_named {
        return Err(CliError::usage("the URL must end with the id of the cluster to delete")
            .with_hint("`tidemark bucket list` shows the clusters"));
    }
    let (bucket, cluster) = (&source.bucket, source.one_cluster()?);
    let (cluster_id, catalog) = (cluster.id.as_str(), &cluster.backup.catalog);
    let listed = bucket.list(cluster_id).await?;
    if !cluster.backup.has_catalog()
        && let Some(Listed { name, .. }) = listed.iter().find(|it| !is_of_backup(&it.name))
    {
        let message = format!("{name:?} is no part of a cluster's backup; nothing was deleted");
        return Err(CliError::new(Exit::Conflict, message)
            .with_hint("check that the URL is a `bucket_url` followed by a cluster's id"));
    }
    if let Some(loss) = unlisted_records(cluster, &listed) {
        if !args.force {
            return Err(CliError::new(Exit::Conflict, format!("{loss}; nothing was deleted"))
                .with_hint(
                    "`tidemark bucket verify` names what is missing; put it back and restore those \
                     topics again, or add --force to delete their records",
                ));
        }
        output::note(format_args!("warning: {loss}"));
    }
    let (now_ms, quiet_ms) =
        (session::now_ms(), catalog.interval_ms.saturating_mul(CATALOGS_MISSED));
    if now_ms < catalog.written_ms.saturating_add_unsigned(quiet_ms) && !args.force {
        let (ago, quiet) =
            (quantity::ago(catalog.written_ms, now_ms), Duration::from_millis(quiet_ms));
        return Err(CliError::new(
            Exit::Conflict,
            format!("cluster {cluster_id} may be running: it wrote to the bucket {ago}"),
        )
        .with_hint(format!(
            "wait until that is {}, or add --force if it is gone",
            quantity::period(quiet)
        )));
    }
    let size_bytes = listed.iter().map(|listed| listed.bytes).sum();
    let (dry_run, id) = (args.consent.dry_run, cluster_id.to_owned());
    let mut report =
        Cleaned { dry_run, cluster_id: id, size_bytes, kept_objects: 0, kept_bytes: 0 };
    if !dry_run {
        let size = quantity::bytes(size_bytes);
        let question = Question::about(format!("cluster {cluster_id}"), "Delete?")
            .after(format!("This permanently deletes the backup of cluster {cluster_id}, {size}."));
        args.consent.obtain(&question)?;
        delete(bucket, cluster_id, catalog.clone()).await?;
        if bucket.list(&layout::topics(cluster_id)).await?.is_empty() {
            delete_documents(bucket, cluster_id).await?;
        }
        bucket.store().delete_unfinished(cluster_id.to_owned()).await?;
        (report.kept_objects, report.kept_bytes) = measure(bucket, cluster_id).await?;
    }
    session.output.print(&report)?;
    Ok(Exit::Success)
}

/// Whether an object in a cluster's directory is where the [`layout`] has one.
fn is_of_backup(name: &str) -> bool {
    match name.split('/').skip(1).collect::<Vec<_>>()[..] {
        ["in-use"] => true,
        ["restored", _, _, receipt] => receipt.strip_suffix(".json").is_some(),
        ["catalog" | "claims" | "cuts" | "consistent-cuts", _] => layout::number_of(name).is_some(),
        ["topics", topic, "closed.json"] => TopicId::parse(topic).is_some(),
        ["topics", topic, partition, _, ..] => {
            TopicId::parse(topic).is_some() && partition.parse::<PartitionIndex>().is_ok()
        }
        _ => false,
    }
}

/// Says which data objects a restore cannot have found. `listed` is the sorted listing of the cluster.
fn unlisted_records(cluster: &Cluster, listed: &[Listed]) -> Option<String> {
    if !cluster.backup.has_catalog() {
        return Some(format!("the backup of cluster {} has no readable catalog", cluster.id));
    }
    if let Some(problem) = cluster.backup.damage().next() {
        return Some(format!("a restore may have left out topics or records, because {problem}"));
    }
    if let Some(missing) = cluster.backup.missing_topics().next() {
        let dir = layout::topic(&cluster.id, missing.topic.id);
        return Some(format!(
            "no catalog names the topic in {dir}, so a restore lacks its records"
        ));
    }
    let mut lost = cluster.partitions().filter(|(topic, partition)| {
        let number_min = cluster.expected_manifest(topic, *partition);
        lacks_manifest(&cluster.dir(topic, *partition), number_min, listed)
    });
    let (topic, partition) = lost.next()?;
    let more = match lost.count() as u64 {
        0 => String::new(),
        count => format!(" and of {}", quantity::counted(count, "more partition")),
    };
    Some(format!(
        "manifests of {}/{partition}{more} are missing, so a restore lacks records that the bucket \
         still has",
        topic.name
    ))
}

/// Whether a partition has data objects, but not the manifest that it should have.
fn lacks_manifest(dir: &str, number_min: u64, listed: &[Listed]) -> bool {
    let prefix = format!("{dir}/");
    let own = &listed[listed.partition_point(|it| it.name < prefix)..];
    let own = &own[..own.partition_point(|it| it.name.starts_with(&prefix))];
    let manifests = own.iter().filter(|it| layout::is_manifest(&it.name));
    let number = manifests.filter_map(|it| layout::number_of(&it.name)).max().unwrap_or(0);
    own.iter().any(|it| layout::is_data(&it.name))
        && verify::lost_manifest(dir, (number, number_min), own).is_some()
}

/// The number and the size of the objects in a directory.
async fn measure(bucket: &Bucket, dir: &str) -> Result<(u64, u64), CliError> {
    let listed = bucket.list(dir).await?;
    Ok((listed.len() as u64, listed.iter().map(|listed| listed.bytes).sum()))
}

async fn delete(
    bucket: &Bucket,
    cluster_id: &str,
    mut catalog: tidemark_bucket::Catalog,
) -> Result<(), CliError> {
    // First, so that no restore takes a topic without manifests for an empty one.
    catalog.topics.clear();
    catalog.interval_ms = 0;
    // Readers skip a catalog without metadata, and this one may have to replace a lost one.
    catalog.metadata_index = catalog.metadata_index.max(1);
    tidemark_bucket::CatalogWriter::load(bucket, cluster_id).await?.commit(catalog).await?;
    let (mut sweeper, waiting) = (Sweeper::default(), progress::Status::new());
    for pass in 1..=PURGE_PASSES {
        waiting.show(format!("deleting: pass {pass} of {PURGE_PASSES}"));
        sweeper.purge(bucket, &layout::topics(cluster_id)).await?;
    }
    Ok(())
}

/// Deletes what is left once no topic seems to be. That listing may have been incomplete, so this spares the
/// topics, and the register for as long as it has claims.
async fn delete_documents(bucket: &Bucket, cluster_id: &str) -> Result<(), CliError> {
    let is_claimed = bucket.claims(cluster_id).await?.held(cluster_id).next().is_some();
    let is_spared = |name: &String| {
        layout::is_in(name, &layout::topics(cluster_id))
            || is_claimed && layout::is_in(name, &layout::claims(cluster_id))
    };
    let names = bucket.list(cluster_id).await?.into_iter().map(|listed| listed.name);
    Ok(bucket.store().delete(names.filter(|name| !is_spared(name)).collect()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_objects_without_their_manifest_are_found() {
        let names = [
            "c/topics/t/1/0-a.log",
            "c/topics/t/10/0-b.log",
            "c/topics/t/10/manifests/00000000000000000004.json",
        ];
        let listed = names.map(|name| Listed::new(name.to_owned(), 1, 0));
        assert!(lacks_manifest("c/topics/t/1", 0, &listed));
        assert!(!lacks_manifest("c/topics/t/10", 4, &listed));
        assert!(lacks_manifest("c/topics/t/10", 5, &listed));
        assert!(!lacks_manifest("c/topics/t/2", 1, &listed), "it has nothing to lose");
    }
}
