//! Planned changes of leader: preferred elections, transfers, moves and shutdowns. Only the leader can make
//! one without losing records, so any other node asks it to. See `docs/design/elections.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tidemark_cluster::{controller::ControllerHandle, peers::pause};
use tidemark_controller::{Image, Succession};
use tidemark_partitions::shard::{Command, HandoverTerms};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure, Offset, TopicPartition,
    messages::{DescribeLogsRequest, ElectLeadersRequest, Election},
    quantity::millis,
};
use tidemark_replication::FollowerStatus;
use tidemark_runtime::tasks::Shutdown;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{Node, elections};

/// How long writes wait before a handover is abandoned.
const WRITES_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a node waits for handovers that no client has asked for.
pub const TIMEOUT: Duration = Duration::from_secs(4);
/// How much longer than the leader a node waits, so that it gets the leader's reasons.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// How long a broker that stops waits for a sign of life from its followers.
const FOLLOWER_RESPONSE_MAX: Duration = Duration::from_millis(500);
/// How often a broker that stops compares its logs with their leaders'.
const COPY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The new leader of each partition, or the reason why it has none.
pub type Outcomes = BTreeMap<TopicPartition, Result<BrokerId, Failure>>;

/// Makes the handovers that this node wants as the active controller, until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let Some(mut wanted) = node.control.local().map(ControllerHandle::successions) else { return };
    let following = async {
        while wanted.changed().await.is_ok() {
            let successions = wanted.borrow_and_update().clone();
            log_failures(&request(&node, &successions, Instant::now() + TIMEOUT).await);
        }
    };
    shutdown.or_stop(following).await;
}

pub(crate) fn log_failures(outcomes: &Outcomes) {
    let mut failures = outcomes.values().filter_map(|outcome| outcome.as_ref().err());
    if let Some(first) = failures.next() {
        let partitions = 1 + failures.count();
        tracing::info!(partitions, "planned changes of leader are postponed: {}", first.message);
    }
}

/// Asks the leaders to hand over. A leader of release 0.5.0 has its successor elected at once instead.
pub async fn request(node: &Node, successions: &[Succession], deadline: Instant) -> Outcomes {
    let image = node.image();
    let mut outcomes = Outcomes::new();
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for &Succession { partition, successor } in successions {
        match image.partition(partition).and_then(|state| state.leader) {
            Some(leader) if leader != successor => {
                groups.entry((leader, successor)).or_default().push(partition);
            }
            _ => drop(outcomes.insert(partition, outcome(&image, partition, successor))),
        }
    }
    let asking = groups.iter().map(async |(&(leader, successor), partitions)| {
        let asked = ask(node, leader, successor, partitions, deadline).await;
        asked.unwrap_or_else(|failure| {
            partitions.iter().map(|id| (*id, Err(failure.clone()))).collect()
        })
    });
    outcomes.extend(join_all(asking).await.into_iter().flatten());
    outcomes
}

async fn ask(
    node: &Node,
    leader: BrokerId,
    successor: BrokerId,
    partitions: &[TopicPartition],
    deadline: Instant,
) -> Result<Outcomes, Failure> {
    if leader == node.id {
        return hand_over(node, successor, partitions, deadline).await;
    }
    let wait = deadline.saturating_duration_since(Instant::now());
    let request = ElectLeadersRequest {
        election: Election::Transfer,
        partitions: partitions.to_vec(),
        to: Some(successor),
        timeout_ms: u32::try_from(millis(wait)).unwrap_or(u32::MAX),
    };
    let response = node.control.peers().call(leader, &request, wait + RESPONSE_GRACE).await;
    let response = response.map_err(|Failure { code, message }| {
        Failure::new(code, format!("its leader, broker {leader}, has not handed over: {message}"))
    })?;
    Ok(response.partitions.into_iter().collect())
}

/// Hands over partitions that this broker leads.
pub async fn hand_over(
    node: &Node,
    successor: BrokerId,
    partitions: &[TopicPartition],
    deadline: Instant,
) -> Result<Outcomes, Failure> {
    // The sender's metadata may be newer. This also keeps writes from waiting while no controller can decide.
    catch_up(node, deadline).await?;
    let mut by_shard = BTreeMap::<_, Vec<_>>::new();
    for &partition in partitions {
        let shard = node.shard_of(partition).index;
        by_shard.entry(shard).or_default().push(Succession { partition, successor });
    }
    let (waiter, mut ended) = mpsc::channel(1);
    let terms = HandoverTerms { limit: WRITES_WAIT_MAX, waiter };
    let image = node.image();
    let is_in_sync = |id| image.partition(id).is_some_and(|it| it.isr.contains(&successor));
    let may_succeed = partitions.iter().copied().any(is_in_sync);
    let handing_over = async move {
        // In an idle partition, nothing else would show that the successor hangs.
        if !may_succeed || !responds(node, successor, WRITES_WAIT_MAX).await {
            return;
        }
        for (shard, successions) in by_shard {
            let command = Command::HandOver { successions, terms: terms.clone() };
            // An error means that the broker is stopping.
            node.shards[shard].send(command).await.ok();
        }
        drop(terms);
        ended.recv().await;
    };
    // The metadata tells what has happened in time.
    timeout_at(deadline, handing_over).await.ok();
    let image = node.image();
    Ok(partitions.iter().map(|id| (*id, outcome(&image, *id, successor))).collect())
}

/// Whether a broker answers on a new connection within `limit`.
async fn responds(node: &Node, broker: BrokerId, limit: Duration) -> bool {
    let connecting = async {
        let mut attempt = 0;
        while Box::pin(node.connect_to(broker)).await.is_err() {
            attempt += 1;
            sleep(pause(attempt, node.id)).await;
        }
    };
    broker == node.id || timeout(limit, connecting).await.is_ok()
}

/// The brokers that could succeed this one in a partition with a choice of successors, but do not respond.
async fn unresponsive_followers(node: &Node, limit: Duration) -> Vec<BrokerId> {
    let image = node.image();
    let partitions = image.topics().flat_map(|topic| &topic.partitions);
    let with_choice = partitions.filter(|it| it.leader == Some(node.id) && it.isr.len() > 2);
    let followers: BTreeSet<_> = with_choice.flat_map(|it| it.isr.iter().copied()).collect();
    let asking =
        followers.into_iter().map(async |id| (!responds(node, id, limit).await).then_some(id));
    join_all(asking).await.into_iter().flatten().collect()
}

/// Hands over every partition that has another in-sync replica, because this broker is about to stop. Writes
/// wait for at most `limit`.
pub async fn leave(node: &Node, limit: Duration) {
    let unresponsive = unresponsive_followers(node, FOLLOWER_RESPONSE_MAX.min(limit / 4)).await;
    let (waiter, mut ended) = mpsc::channel(1);
    let terms = HandoverTerms { limit, waiter };
    let leaving = async move {
        for shard in &node.shards {
            let command =
                Command::Leave { terms: terms.clone(), unresponsive: unresponsive.clone() };
            // A shard that has ended leads nothing.
            shard.send(command).await.ok();
        }
        drop(terms);
        ended.recv().await;
    };
    // The partitions that are left are logged below.
    timeout_at(Instant::now() + limit, leaving).await.ok();
    let image = node.image();
    for view in node.partitions.all() {
        let Some(partition) = image.partition(view.id).filter(|it| it.leader == Some(node.id))
        else {
            continue;
        };
        let mut successors = partition.candidates();
        successors.retain(|id| *id != node.id);
        let copied_end = shortest_log_end(&successors, &view.followers());
        let offsets = copied_end.max(view.high_watermark())..view.reader.log_end_offset();
        if !offsets.is_empty() {
            tracing::warn!(
                partition = %view.name(),
                ?offsets,
                "stopping before the other replicas have these records; those acknowledged with acks=1 are lost \
                 if another replica is elected"
            );
        }
    }
}

/// The offset below which all of these followers have reported to have the log.
fn shortest_log_end(brokers: &[BrokerId], followers: &[FollowerStatus]) -> Offset {
    let log_end = |id: &BrokerId| {
        followers
            .iter()
            .find(|follower| follower.id == *id)
            .map_or(0, |follower| follower.log_end_offset)
    };
    brokers.iter().map(log_end).min().unwrap_or(Offset::MAX)
}

/// Once `shutdown` has ended replication, fails the requests that wait for followers.
pub async fn resign_at(node: Arc<Node>, shutdown: Shutdown) {
    shutdown.started().await;
    // A shard that has ended leads nothing.
    join_all(node.shards.iter().map(|shard| shard.send(Command::Resign))).await;
}

/// Copies the rest of each log that this broker, which is about to stop, may be elected to lead when it returns. The
/// leaders acknowledge nothing more without it, but have acknowledged records that it lacks.
pub async fn finish_copying(node: &Node) {
    let image = node.image();
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for view in node.partitions.all() {
        let partition = image.partition(view.id).filter(|it| it.candidates().contains(&node.id));
        if let Some(leader) = partition.and_then(|it| it.leader).filter(|id| *id != node.id) {
            by_leader.entry(leader).or_default().push((view, Offset::MAX));
        }
    }
    let copying = by_leader.into_iter().map(async |(leader, mut views)| {
        // The leader is asked again each time, so that the wait ends if it has failed.
        while !views.is_empty() {
            let ids = views.iter().map(|(view, _)| view.id).collect();
            let mut request = DescribeLogsRequest::new(image.metadata_index(), ids);
            request.stopping = Some(node.id);
            let Ok(logs) = elections::ask(node, &image, leader, request).await else { return };
            let lacking = views.into_iter().zip(logs).filter_map(|((view, end), log)| {
                let end = end.min(log.ok()?.log_end_offset);
                (view.reader.log_end_offset() < end).then_some((view, end))
            });
            views = lacking.collect();
            if !views.is_empty() {
                sleep(COPY_CHECK_INTERVAL).await;
            }
        }
    });
    join_all(copying).await;
}

/// Waits until this node's partitions match all metadata that the controller has decided so far.
pub async fn catch_up(node: &Node, deadline: Instant) -> Result<(), Failure> {
    let mut failure = Failure::new(ErrorCode::Timeout, "timed out waiting for the controller");
    let catching_up = async {
        let mut attempt = 0;
        let index = loop {
            match node.control.read_index().await {
                Ok(index) => break index,
                Err(last) => failure = last,
            }
            attempt += 1;
            sleep(pause(attempt, node.id)).await;
        };
        node.assigned.clone().wait_for(|assigned| *assigned >= index).await.is_ok()
    };
    if timeout_at(deadline, catching_up).await == Ok(true) { Ok(()) } else { Err(failure) }
}

fn outcome(image: &Image, id: TopicPartition, successor: BrokerId) -> Result<BrokerId, Failure> {
    match image.partition(id) {
        Some(partition) if partition.leader == Some(successor) => Ok(successor),
        Some(partition) if partition.isr.contains(&successor) => {
            let message = format!(
                "broker {successor} has not become the leader, because the in-sync replicas did not catch up \
                 within {WRITES_WAIT_MAX:?} or the controller has not decided yet; check `tidemark cluster \
                 health`, and retry"
            );
            Err(Failure::new(ErrorCode::Timeout, message))
        }
        _ => {
            let message = format!("broker {successor} is not in sync; wait until it has caught up");
            Err(Failure::new(ErrorCode::IneligibleReplica, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_at_risk_only_from_the_end_of_the_shortest_log_that_may_be_elected() {
        let follower = |id, log_end_offset| FollowerStatus {
            id,
            is_known: true,
            is_in_sync: true,
            is_proposed: false,
            log_end_offset,
            flushed_offset: 0,
            caught_up_ms: None,
        };
        let followers = [follower(2, 9), follower(3, 7), follower(4, 1)];
        assert_eq!(shortest_log_end(&[2, 3], &followers), 7);
        assert_eq!(shortest_log_end(&[2, 5], &followers), 0, "broker 5 has not reported");
        assert_eq!(shortest_log_end(&[], &followers), Offset::MAX);
    }
}
