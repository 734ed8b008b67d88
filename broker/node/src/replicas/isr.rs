//! Sends proposed in-sync sets and successors to the controller: collects them into one command, and answers each.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_controller::{
    AlterPartition, AlterPartitions, Answer, Command, ElectLeaders, Election, IsrMember,
};
use tidemark_partitions::shard;
use tidemark_protocol::{ErrorCode, Failure, TopicPartition};
use tidemark_replication::IsrChange;
use tidemark_runtime::tasks::Shutdown;

use super::outbox::Outbox;
use crate::Node;

/// Proposals in one command.
const CHANGES_PER_COMMAND_MAX: usize = 2_000;
/// Longest wait for the controller. Partitions repeat unanswered proposals.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

/// The task that sends proposals to the controller.
#[derive(Debug)]
pub struct IsrChanges {
    pub(super) outbox: Arc<Outbox<IsrChange>>,
}

impl IsrChanges {
    /// Runs until `shutdown`.
    pub async fn run(self, node: Arc<Node>, shutdown: Shutdown) {
        let sending = async {
            loop {
                let changes = self.outbox.take(CHANGES_PER_COMMAND_MAX).await;
                send(&node, changes).await;
            }
        };
        shutdown.or_stop(sending).await;
    }
}

async fn send(node: &Node, changes: Vec<(TopicPartition, IsrChange)>) {
    let Ok(broker_epoch) = node.registered_epoch().await else { return };
    let command = Command::AlterPartitions(AlterPartitions {
        broker_id: node.id,
        broker_epoch,
        changes: changes.iter().map(|(partition, change)| wanted(*partition, change)).collect(),
    });
    let outcomes = match node.control.command(command, COMMAND_TIMEOUT).await {
        Ok(committed) => match committed.answer {
            Answer::PartitionsAltered(outcomes) => outcomes,
            other => {
                tracing::error!(answer = ?other, "unexpected response to an ISR change");
                return;
            }
        },
        Err(failure) => {
            // The command may or may not have taken effect, so the partitions repeat their
            // proposals.
            tracing::debug!(%failure, changes = changes.len(), "in-sync sets were not changed");
            return;
        }
    };
    let mut ignored = BTreeMap::<_, Vec<_>>::new();
    for ((partition, change), outcome) in changes.into_iter().zip(outcomes) {
        if let Some(successor) = change.successor
            && outcome.as_ref().is_ok_and(|state| state.leader == Some(node.id))
        {
            ignored.entry(successor).or_default().push(partition);
        }
        let answer = outcome.map(drop).map_err(|Failure { code, message }| {
            tracing::debug!(%partition, ?code, message, "an in-sync set was not changed");
            code
        });
        answered(node, partition, &change, answer).await;
    }
    // A controller of 0.5.0 ignores successors. If this fails, the partitions propose them again.
    for (to, partitions) in ignored {
        let (election, partitions) = (Election::Transfer { to }, Some(partitions));
        let command = Command::ElectLeaders(ElectLeaders { election, partitions });
        drop(node.control.command(command, COMMAND_TIMEOUT).await);
    }
}

fn wanted(id: TopicPartition, change: &IsrChange) -> AlterPartition {
    let member = |replica: &tidemark_replication::ReplicaId| IsrMember {
        id: replica.broker_id,
        broker_epoch: replica.broker_epoch,
    };
    AlterPartition {
        topic_id: id.topic_id,
        partition: id.partition,
        leader_epoch: change.leader_epoch,
        partition_epoch: change.partition_epoch,
        isr: change.isr.iter().map(member).collect(),
        successor: change.successor,
    }
}

async fn answered(
    node: &Node,
    partition: TopicPartition,
    change: &IsrChange,
    answer: Result<(), ErrorCode>,
) {
    let Some(view) = node.partitions.get(partition) else { return };
    let partition_epoch = change.partition_epoch;
    let answered = shard::Command::IsrAnswered { partition, partition_epoch, answer };
    // A shard that has ended needs no answer.
    view.shard.send(answered).await.ok();
}
