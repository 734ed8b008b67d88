//! Finds the backup that a restore reads, and its cut.

use tidemark_bucket::{
    Bucket, BucketError, BucketUrl, CatalogTopic, Intact, backup::Backup,
    consistent::ConsistentCut, layout,
};
use tidemark_controller::names::quote;
use tidemark_node::Node;
use tidemark_protocol::{
    ErrorCode, Failure,
    ids::REGISTRY_TOPIC,
    is_internal_topic,
    messages::{RestoreRequest, RestoreStep, RestoredState},
};

use super::{
    plan::{Choice, Plan},
    report::Report,
    verdict::{self, Shortfall},
};

/// Most clusters that an error lists.
const NAMED_MAX: usize = 20;

/// The id of the source, and the plan for its newest intact documents.
pub(super) async fn find(
    node: &Node,
    bucket: &Bucket,
    request: &RestoreRequest,
    report: &Report,
) -> Result<(String, Plan), Failure> {
    let (cluster_id, mut backup) = choose(node, bucket, request).await?;
    if !backup.has_catalog() {
        return Err(backup.catalog_damage.expect("a backup without a catalog is damaged").into());
    }
    note_deletions(bucket, &cluster_id, &mut backup, &request.step).await?;
    let choice = Choice {
        is_consistent: matches!(request.state, RestoredState::Consistent { .. }),
        at_ms: request.at_ms,
        is_own: cluster_id == node.cluster_id,
    };
    let (cut, damage) = find_cut(bucket, &cluster_id, &backup, request).await?;
    if cut.is_none() && choice.is_consistent {
        let why = match (damage, request.at_ms) {
            (Some(damage), _) => damage.to_string(),
            (None, Some(_)) => "all that it still has are later than that time".to_owned(),
            (None, None) => {
                "an earlier release wrote it, or its partitions were never all available".to_owned()
            }
        };
        return Err(needs_latest(&format!(
            "the backup of cluster {cluster_id} has no consistent cut: {why}"
        )));
    }
    if backup.catalog.lag_ms.is_none() && !choice.is_own {
        report.warn(
            "an earlier release wrote this backup, so it has no cut; a group's offsets may be newer \
             than the records that it had written to other topics",
        );
    }
    let plan = Plan::new(backup, cut, choice);
    report.add_all(&verdict::of_backup(&plan))?;
    damage.map_or(Ok(()), |damage| report.add(&Shortfall::DamagedCut(damage)))?;
    Ok((cluster_id, plan))
}

/// A topic's own cut shows its deletion before the next catalog does. Only a step about one topic looks for it.
async fn note_deletions(
    bucket: &Bucket,
    cluster_id: &str,
    backup: &mut Backup,
    step: &RestoreStep,
) -> Result<(), BucketError> {
    let is_meant = |topic: &CatalogTopic| match step {
        RestoreStep::PlanTopic { name } => *name == topic.name || *name == topic.id.to_string(),
        RestoreStep::Survey { topics } | RestoreStep::Topics { topics } => {
            matches!(topics[..], [(id, _)] if id == topic.id)
        }
        RestoreStep::Groups { topic: id, .. } | RestoreStep::SurveyGroups { topic: id, .. } => {
            *id == Some(topic.id)
        }
        _ => false,
    };
    for topic in
        backup.catalog.topics.iter_mut().filter(|it| it.deleted_ms.is_none() && is_meant(it))
    {
        if let Some(cut) = ConsistentCut::of_deleted(bucket, cluster_id, topic.id).await? {
            (topic.deleted_ms, topic.deleted_wall_ms) = (Some(cut.at_ms), cut.at_ms);
        }
    }
    Ok(())
}

/// The cut that an earlier step has used, or else the newest up to the wanted time, with why a later one cannot be read.
async fn find_cut(
    bucket: &Bucket,
    cluster_id: &str,
    backup: &Backup,
    request: &RestoreRequest,
) -> Result<(Option<ConsistentCut>, Option<BucketError>), Failure> {
    let used = match request.state {
        RestoredState::Consistent { number } => number,
        _ => request.base_cut,
    };
    let is_wanted = |cut: &&ConsistentCut| match used {
        Some(number) => cut.number == number,
        None => request.at_ms.is_none_or(|at_ms| cut.at_ms <= at_ms),
    };
    match (backup.cut.as_ref().filter(is_wanted), used) {
        (Some(newest), _) => Ok((Some(newest.clone()), None)),
        (None, Some(0)) => Ok((None, None)),
        (None, Some(number)) => match ConsistentCut::numbered(bucket, cluster_id, number).await {
            Err(BucketError::Missing { name }) => {
                let message = format!(
                    "{name} has been deleted during the restore, probably because it has expired; \
                     delete the restored topics, and run the command again"
                );
                Err(Failure::new(ErrorCode::InvalidRequest, message))
            }
            found => Ok((Some(found?), None)),
        },
        (None, None) => {
            let Intact { document, damage, .. } =
                ConsistentCut::newest(bucket, cluster_id, request.at_ms).await?;
            Ok((document.map(|(cut, _)| cut), damage))
        }
    }
}

pub(super) fn needs_latest(problem: &str) -> Failure {
    let message = format!(
        "{problem}; `--latest` restores every record that the backup has, which can split transactions"
    );
    Failure::new(ErrorCode::OffsetOutOfRange, message)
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
