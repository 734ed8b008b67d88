//! Finds the backup that a restore reads.

use tidemark_bucket::{Bucket, BucketUrl, Catalog, Cut, backup::Backup, layout};
use tidemark_controller::names::quote;
use tidemark_node::Node;
use tidemark_protocol::{
    ErrorCode, Failure,
    ids::REGISTRY_TOPIC,
    is_internal_topic,
    messages::{RestoreRequest, RestoreStep, RestoredState},
};

use super::report::Report;

/// Most clusters that an error lists.
const NAMED_MAX: usize = 20;

/// The backup of one cluster.
pub(super) struct Source {
    pub(super) cluster_id: String,
    pub(super) catalog: Catalog,
    pub(super) cut: Cut,
}

/// The source with its newest intact catalog and cut.
pub(super) async fn find(
    node: &Node,
    bucket: &Bucket,
    request: &RestoreRequest,
    report: &Report,
) -> Result<Source, Failure> {
    let (cluster_id, backup) = choose(node, bucket, request).await?;
    let Backup { catalog, catalog_damage, cut, cut_damage, unlisted, .. } = backup;
    let Some(mut catalog) = catalog else {
        return Err(catalog_damage.expect("a backup without a catalog is damaged").into());
    };
    if let Some(damage) = catalog_damage {
        report.shortfall("the newest topics, settings and ACLs may be missing", damage)?;
    }
    let is_own = cluster_id == node.cluster_id;
    if let Some(dir) = unlisted.filter(|_| !is_own) {
        report.doubt(format!(
            "the newest topics are missing: {dir} has records, but the catalog that names it was lost or never written"
        ));
    }
    match (cut_damage, cut.at_ms) {
        (Some(damage), _) => report.shortfall("topics, settings, offsets and log starts may be older ones", damage)?,
        (None, None) if !is_own => report.warn(
            "an earlier release wrote this backup, so it has no cut; a group's offsets may be newer \
             than the records that it had written to other topics",
        ),
        (None, Some(0)) => report.doubt(
            "the source had not completed its first backup, so partitions may lack any number of \
             their newest records".to_owned(),
        ),
        _ => {}
    }
    if cut.is_ahead && !is_own && !matches!(request.state, RestoredState::Consistent { .. }) {
        report.doubt(
            "groups may skip input whose output is missing: the source's clock was set back after its last \
             cut; a restore without `--latest` does not depend on clocks"
                .to_owned(),
        );
    }
    if catalog.lag_ms.is_none() && request.at_ms.is_some() {
        report
            .warn("an earlier release wrote this backup, so it has only the topics' last settings");
    }
    if is_own {
        add_recent_deletions(node, &mut catalog);
    }
    Ok(Source { cluster_id, catalog, cut })
}

/// The tombstones of a deleted topic's offsets can reach the bucket before the catalog records the
/// deletion. The restore would then take them for deletions by the groups, and restore no offsets.
fn add_recent_deletions(node: &Node, catalog: &mut Catalog) {
    let (image, now_ms) = (node.image(), node.clock.wall_ms());
    let cut_ms = node.bucket.as_ref().map_or(0, |handle| handle.state().cut_ms);
    // A newer catalog has all deletions that this node knows, and may have topics that it does not know.
    if catalog.metadata_index < image.metadata_index() {
        for topic in catalog.topics.iter_mut().filter(|it| image.topic_by_id(it.id).is_none()) {
            if topic.deleted_ms.is_none() {
                topic.deleted_ms = Some(now_ms);
                topic.set_deletion(cut_ms, now_ms);
            }
        }
    }
}

async fn choose(
    node: &Node,
    bucket: &Bucket,
    request: &RestoreRequest,
) -> Result<(String, Backup), Failure> {
    let named = match &request.source {
        Some(source) => cluster_of(node, source)?,
        None => {
            matches!(request.step, RestoreStep::PlanTopic { .. }).then(|| node.cluster_id.clone())
        }
    };
    if let Some(id) = named.as_ref().filter(|id| layout::is_valid(id))
        && let Some(backup) = Backup::load(bucket, id).await?
        && !backup.is_cleaned()
    {
        return Ok((id.clone(), backup));
    }
    let is_data = |name: &str| !is_internal_topic(name) || name == REGISTRY_TOPIC;
    let mut others = Vec::new();
    for id in bucket.clusters().await?.into_iter().filter(|id| *id != node.cluster_id) {
        if let Some(backup) = Backup::load(bucket, &id).await?.filter(|it| it.may_have(is_data)) {
            others.push((id, backup));
        }
        if others.len() == NAMED_MAX {
            break;
        }
    }
    if named.is_none() && others.len() == 1 {
        return Ok(others.remove(0));
    }
    let ids: Vec<_> = others.iter().map(|(id, _)| id.as_str()).collect();
    let problem = match named {
        Some(id) => format!("the bucket has no backup of cluster {}", quote(&id)),
        None if ids.is_empty() => "the bucket has no backup of another cluster".to_owned(),
        None => "the bucket has backups of several clusters".to_owned(),
    };
    let cure = if ids.is_empty() {
        "check `bucket_url`, and see `tidemark bucket list`".to_owned()
    } else {
        format!("name one of {}, which `tidemark bucket list` describes", ids.join(", "))
    };
    Err(Failure::new(ErrorCode::InvalidRequest, format!("{problem}; {cure}")))
}

/// The cluster that an id or a URL names. `None`: it is the URL of the whole bucket.
fn cluster_of(node: &Node, source: &str) -> Result<Option<String>, Failure> {
    if !source.contains(':') {
        return Ok(Some(source.to_owned()));
    }
    let invalid = |message| Failure::new(ErrorCode::InvalidRequest, message);
    let url: BucketUrl = source.parse().map_err(|error| invalid(format!("the source {error}")))?;
    let own = node.config.bucket_url.as_ref();
    match url.split_last() {
        _ if own == Some(&url) => Ok(None),
        Some((parent, id)) if own == Some(&parent) => Ok(Some(id.to_owned())),
        _ => Err(invalid(format!(
            "{url} is not in this cluster's bucket, {}; a restore moves no data, so start the \
             cluster with the backup's `bucket_url`, or copy the objects first",
            own.map_or_default(ToString::to_string)
        ))),
    }
}
