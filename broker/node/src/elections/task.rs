//! The task that finds leaders for partitions without one, while this node is the active controller.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_cluster::peers::pause;
use tidemark_controller::Image;
use tidemark_protocol::{Failure, TopicPartition};
use tidemark_runtime::{long_scan::long_scan, tasks::Shutdown};
use tokio::time::{Instant, sleep};

use super::{Rule, elect};
use crate::Node;

/// Partitions that are compared at a time.
const PARTITIONS_PER_ROUND: usize = 2_000;
/// Longest wait for the controller to commit an election.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a partition waits before the log says why. While nodes return, waiting is normal.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// The partitions that need a comparison, each with the time at which to warn about it.
type Waiting = BTreeMap<TopicPartition, Option<Instant>>;

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    shutdown.or_stop(watch(&node)).await;
}

async fn watch(node: &Node) {
    let (mut images, mut controller) = (node.images.clone(), node.control.leader_changes());
    let (mut known, mut waiting, mut rounds) = (Arc::<Image>::default(), Waiting::new(), 0_u32);
    loop {
        let image = Arc::clone(&images.borrow_and_update());
        if *controller.borrow_and_update() == Some(node.id) {
            let new = long_scan(image.partition_count() as usize, || image.new_comparisons(&known));
            for id in new {
                waiting.entry(id).or_insert_with(|| Some(Instant::now() + WARN_AFTER));
            }
            waiting.retain(|id, _| image.needs_comparison(*id));
            known = image;
            compare(node, &mut waiting).await;
        } else {
            (known, waiting) = Default::default();
        }
        rounds = if waiting.is_empty() { 0 } else { rounds.saturating_add(1) };
        tokio::select! {
            biased;
            Ok(()) = controller.changed() => {}
            Ok(()) = images.changed() => {}
            () = sleep(pause(rounds, node.id)), if rounds > 0 => {}
            else => return,
        }
    }
}

async fn compare(node: &Node, waiting: &mut Waiting) {
    let ids: Vec<_> = waiting.keys().copied().collect();
    let mut stuck: Vec<(TopicPartition, Failure)> = Vec::new();
    for ids in ids.chunks(PARTITIONS_PER_ROUND) {
        let outcomes = match elect(node, ids, Rule::Automatic, COMMIT_TIMEOUT).await {
            Ok(outcomes) => outcomes,
            Err(failure) => return tracing::debug!(%failure, "cannot commit elections yet"),
        };
        let elected = outcomes.iter().flatten().count();
        if elected > 0 {
            tracing::info!(partitions = elected, "elected leaders by comparing logs");
        }
        for (id, outcome) in ids.iter().zip(outcomes) {
            if let (Err(failure), Some(warn_at)) = (outcome, waiting.get_mut(id))
                && warn_at.take_if(|at| *at <= Instant::now()).is_some()
            {
                stuck.push((*id, failure));
            }
        }
    }
    if let Some((id, reason)) = stuck.first()
        && let Some(topic) = node.image().topic_by_id(id.topic_id)
    {
        tracing::warn!(
            partitions = stuck.len(), first = %format_args!("{}/{}", topic.name, id.partition),
            "cannot elect a leader: {}", reason.message
        );
    }
}
