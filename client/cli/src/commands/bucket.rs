//! `tidemark bucket`: the backup in object storage. Except for `status`, the verbs read the bucket
//! directly and need no broker.

mod check;
mod clean;
mod list;
mod status;
mod verify;

use std::sync::Arc;

use clap::{Args, Subcommand};
use tidemark_bucket::{Bucket, BucketError, BucketUrl, Catalog, CloudStore};
use tidemark_protocol::is_internal_topic;

use crate::{
    exit::{CliError, Exit},
    session::Session,
};

/// Partitions whose manifests are read at the same time.
const PARTITIONS_IN_FLIGHT: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct BucketArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Status(status::StatusArgs),
    Check(check::CheckArgs),
    List(list::ListArgs),
    Verify(verify::VerifyArgs),
    Clean(clean::CleanArgs),
}

pub(crate) async fn run(session: &Session, args: BucketArgs) -> Result<Exit, CliError> {
    match args.verb {
        Verb::Status(args) => status::run(session, &args).await,
        Verb::Check(args) => check::run(session, &args).await,
        Verb::List(args) => list::run(session, &args).await,
        Verb::Verify(args) => verify::run(session, &args).await,
        Verb::Clean(args) => clean::run(session, &args).await,
    }
}

impl From<BucketError> for CliError {
    fn from(error: BucketError) -> Self {
        Self::error(error.to_string())
    }
}

/// Arguments are text, because the parser's own error would repeat a URL with credentials.
fn parse(text: &str) -> Result<BucketUrl, CliError> {
    text.parse().map_err(|error| CliError::usage(format!("the bucket's URL {error}")))
}

fn open(url: &BucketUrl) -> Result<Bucket, CliError> {
    Ok(Bucket::new(Arc::new(CloudStore::open(url)?)))
}

/// The backups that a URL names: all of a bucket, or that of one cluster.
pub(crate) struct Source {
    pub(crate) bucket: Bucket,
    /// Whether the URL ends with a cluster's id.
    is_named: bool,
    /// By cluster id. Never empty.
    clusters: Vec<(String, Catalog)>,
}

impl Source {
    pub(crate) async fn open(text: &str) -> Result<Self, CliError> {
        let url = parse(text)?;
        let bucket = open(&url)?;
        let ids = bucket.clusters().await?;
        let of_cluster = url.split_last().filter(|_| ids.iter().any(|dir| dir == "catalog"));
        let is_named = of_cluster.is_some();
        let (bucket, ids) = match of_cluster {
            Some((parent, id)) => (open(&parent)?, vec![id.to_owned()]),
            None => (bucket, ids),
        };
        let mut clusters = Vec::new();
        for id in ids {
            clusters.extend(Catalog::load(&bucket, &id).await?.map(|catalog| (id, catalog)));
        }
        if clusters.is_empty() {
            return Err(CliError::new(Exit::NotFound, format!("{url} has no backup"))
                .with_hint("use the brokers' `bucket_url`, which `tidemark bucket status` shows"));
        }
        Ok(Self { bucket, is_named, clusters })
    }

    /// The cluster that the URL names, or the only one with topics.
    pub(crate) fn one_cluster(&self) -> Result<(&str, &Catalog), CliError> {
        let has_topics = |it: &Catalog| it.topics.iter().any(|it| !is_internal_topic(&it.name));
        let is_only = self.clusters.len() == 1;
        let mut found = self.clusters.iter().filter(|(_, catalog)| is_only || has_topics(catalog));
        if let (Some((id, catalog)), None) = (found.next(), found.next()) {
            return Ok((id, catalog));
        }
        let ids: Vec<_> = self.clusters.iter().map(|(id, _)| id.as_str()).collect();
        Err(CliError::usage(format!("the bucket has several clusters: {}", ids.join(", ")))
            .with_hint("append one to the URL; `tidemark bucket list` describes them"))
    }
}
