//! Asks the brokers for damage that is not repaired yet.
//!
//! It also finds partitions whose in-sync replicas are all corrupt. Their metadata looks healthy, but
//! they may commit nothing.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use tidemark_protocol::{
    BrokerId, ErrorCode, TopicPartition,
    messages::{DescribeDamageResponse, MetadataResponse, PartitionReplicas},
};

use crate::{
    admin::Admin,
    error::AdminError,
    placement::{self, Partition},
    quantity,
};

/// Time limit for each of the two rounds of questions.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Topics that brokers are asked about at the same time.
const QUESTIONS_IN_FLIGHT: usize = 16;

/// Most problems that are shown for one broker.
const SHOWN_MAX: usize = 10;

/// The damage that a broker reports. One of an earlier release cannot be asked.
pub(super) async fn reported(admin: &Admin, id: BrokerId) -> Result<Vec<String>, AdminError> {
    match admin.describe_damage(id).await {
        Ok(response) => Ok(describe(id, &response)),
        Err(error) if error.code() == Some(ErrorCode::UnsupportedApi) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

fn describe(id: BrokerId, response: &DescribeDamageResponse) -> Vec<String> {
    let shown = response.problems.iter().take(SHOWN_MAX);
    let mut lines: Vec<_> = shown
        .map(|it| format!("broker {id}: {}/{}: {}", it.topic, it.partition, it.message))
        .collect();
    if let hidden @ 1.. = response.count.saturating_sub(lines.len() as u64) {
        let noun = if lines.is_empty() { "problem" } else { "more problem" };
        lines.push(format!(
            "broker {id}: {} with damaged replicas",
            quantity::counted(hidden, noun)
        ));
    }
    lines
}

/// Names the partitions whose in-sync replicas are all corrupt, if there are any.
pub(super) async fn problem(admin: &Admin, metadata: &MetadataResponse) -> Option<String> {
    let suspects = with_silent_followers(&admin.begin_step(TIMEOUT), metadata).await;
    let troubled = troubled_logs(&admin.begin_step(TIMEOUT), &suspects).await;
    let is_stuck = |it: &&Partition| {
        it.metadata.isr.iter().all(|broker| troubled.contains(&(*broker, it.id())))
    };
    let stuck: Vec<_> = suspects.iter().filter(is_stuck).collect();
    let first = stuck.first()?;
    Some(format!(
        "{} rejecting writes with acks=all, because all in-sync replicas are corrupt: {}; back \
         up the files on each broker, then keep one replica, as with `tidemark partition move \
         {first} --to {}`",
        quantity::counted(stuck.len() as u64, "partition"),
        placement::named(&stuck),
        first.metadata.isr[0],
    ))
}

/// Partitions in which a replica in sync has not reported to the leader, as a damaged one never does. One request to each
/// leader finds them, whereas the logs have to be asked for topic by topic.
async fn with_silent_followers(admin: &Admin, metadata: &MetadataResponse) -> Vec<Partition> {
    let mut partitions = placement::partitions(&metadata.topics);
    // A broker that lists hidden topics also counts their damage.
    partitions.retain(|it| it.metadata.isr.len() > 1 && !it.is_hidden());
    let named: Vec<_> = partitions.iter().map(|it| (&it.topic, it.index)).collect();
    let seen = admin.describe_replicas(&named).await.unwrap_or_default();
    let have_reported = |seen: PartitionReplicas| {
        seen.replicas.iter().all(|replica| !replica.in_sync || replica.log_end_offset.is_some())
    };
    // A leader that is handing over may not answer.
    let silent = partitions.into_iter().zip(seen);
    silent.filter_map(|(it, seen)| (!seen.is_ok_and(have_reported)).then_some(it)).collect()
}

/// The logs of these partitions' topics with which something is wrong.
async fn troubled_logs(
    admin: &Admin,
    partitions: &[Partition],
) -> HashSet<(BrokerId, TopicPartition)> {
    let mut questions = BTreeSet::new();
    for partition in partitions {
        questions.extend(partition.metadata.isr.iter().map(|id| (partition.topic.clone(), *id)));
    }
    let ask = |(topic, broker): (String, BrokerId)| async move {
        let Ok(answer) = admin.describe_topic_on(broker, &topic).await else { return Vec::new() };
        let topic_id = answer.topic.id;
        let troubled = answer.logs.iter().filter(|log| log.trouble.is_some());
        troubled
            .map(|log| (broker, TopicPartition { topic_id, partition: log.partition }))
            .collect()
    };
    let answers = stream::iter(questions).map(ask).buffer_unordered(QUESTIONS_IN_FLIGHT);
    answers
        .take_until(tokio::time::sleep_until(admin.deadline()))
        .flat_map(stream::iter)
        .collect()
        .await
}
