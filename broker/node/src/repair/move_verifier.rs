//! Completes the moves that [wait](tidemark_controller::moves): it verifies the replicas that stay if none
//! is added, and has a leader that is removed hand over. Only the active controller verifies.
//! See `docs/design/corruption.md`.
//!
//! A replica repairs the corruption that it finds from the others, which all still exist.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tidemark_controller::{
    Image, Submission, Succession,
    moves::{CompleteMoves, Reduction, Scan, Scanned},
};
use tidemark_protocol::{
    BrokerId, Failure, Offset, TopicPartition,
    messages::{ReadReplicaRequest, ReadReplicaResponse},
};
use tidemark_runtime::{long_scan::long_scan, tasks::Shutdown};
use tokio::time::{Instant, sleep};

use super::read_replica::{STEP_BYTES, read_replica};
use crate::{
    Node, handover,
    repair::{OtherReplicas, pace},
};

/// Steps of one partition before the next has its turn.
const STEPS_PER_TURN: usize = 64;
/// Moves that are completed in one metadata entry.
const MOVES_PER_ENTRY: usize = 1_000;
/// The pause while every move waits for a repair or for a broker.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Longest wait for the controller to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of one move.
struct Verification {
    reduction: Reduction,
    /// How many of the replicas that stay are intact. `scan` belongs to the next one.
    intact: usize,
    scan: Scan,
    /// The corrupt offset that was logged last.
    reported: Option<Offset>,
}

/// The moves that remove replicas. If one adds none, its verification begins once the others are in sync.
type Moves = BTreeMap<TopicPartition, Option<Verification>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Verified,
    Unfinished,
    Blocked,
}

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    shutdown.or_stop(watch(&node)).await;
}

async fn watch(node: &Node) {
    let mut images = node.images.clone();
    let mut controller = node.control.leader_changes();
    let mut known = Arc::<Image>::default();
    let mut moves = Moves::new();
    loop {
        let image = Arc::clone(&images.borrow_and_update());
        let new = long_scan(image.partition_count() as usize, || image.new_removals(&known));
        for id in new {
            moves.entry(id).or_default();
        }
        moves.retain(|id, _| image.partition(*id).is_some_and(|it| !it.removing.is_empty()));
        known = image;
        if *controller.borrow_and_update() == Some(node.id) {
            if round(node, &known, &mut moves).await {
                continue;
            }
        } else {
            for verification in moves.values_mut() {
                *verification = None;
            }
            hand_over(node, &own_successions(node, &known, &moves)).await;
        }
        tokio::select! {
            biased;
            Ok(()) = controller.changed() => {}
            Ok(()) = images.changed() => {}
            () = sleep(RETRY_PAUSE), if !moves.is_empty() => {}
            else => return,
        }
    }
}

/// The handovers of this broker for which no verification is needed. It does not wait to be asked for
/// them, because a controller of release 0.5.0 would never ask.
fn own_successions(node: &Node, image: &Image, moves: &Moves) -> Vec<Succession> {
    let due = |&partition: &TopicPartition| {
        let state = image.partition(partition)?;
        let is_own = state.leader == Some(node.id) && !state.is_reducing();
        Some(Succession { partition, successor: state.successor_after_move().filter(|_| is_own)? })
    };
    moves.keys().filter_map(due).collect()
}

async fn hand_over(node: &Node, successions: &[Succession]) {
    for successions in successions.chunks(MOVES_PER_ENTRY) {
        let deadline = Instant::now() + handover::TIMEOUT;
        handover::log_failures(&handover::request(node, successions, deadline).await);
    }
}

/// Gives each move a turn, and completes those that are verified. Returns whether any can continue at
/// once.
async fn round(node: &Node, image: &Image, moves: &mut Moves) -> bool {
    let mut others = OtherReplicas::new(node);
    let mut verified = Vec::new();
    let mut has_more = false;
    let mut successions = Vec::new();
    for (id, verification) in moves {
        let successor = image.partition(*id).and_then(|it| it.successor_after_move());
        let succession = successor.map(|successor| Succession { partition: *id, successor });
        let Some(reduction) = image.reduction(*id) else {
            successions.extend(succession);
            continue;
        };
        verification.take_if(|it| it.reduction != reduction);
        let verification = verification.get_or_insert_with(|| Verification::new(reduction));
        match verification.take_turn(node, &mut others).await {
            Turn::Verified if succession.is_some() => successions.extend(succession),
            Turn::Verified => verified.push(verification.reduction.clone()),
            Turn::Unfinished => has_more = true,
            Turn::Blocked => {}
        }
    }
    hand_over(node, &successions).await;
    for verified in verified.chunks(MOVES_PER_ENTRY) {
        let submission = Submission::CompleteMoves(CompleteMoves::new(verified.to_vec()));
        let is_decided = |image: &Image| !verified.iter().any(|it| it.applies_to(image));
        let images = node.images.clone();
        if let Err(failure) =
            node.control.submit_until(&submission, images, is_decided, COMMIT_TIMEOUT).await
        {
            tracing::debug!(%failure, "cannot complete moves yet");
        }
    }
    has_more
}

impl Verification {
    fn new(reduction: Reduction) -> Self {
        Self { reduction, intact: 0, scan: Scan::default(), reported: None }
    }

    async fn take_turn(&mut self, node: &Node, others: &mut OtherReplicas<'_>) -> Turn {
        for _ in 0..STEPS_PER_TURN {
            let Some(run) = self.reduction.kept.get(self.intact) else { return Turn::Verified };
            let broker = run.broker_id;
            match self.ask(node, others, broker).await.map(|it| self.scan.step(&it)) {
                Ok(Scanned::Intact) => self.next_replica(),
                Ok(Scanned::Corrupt(offset)) => {
                    if self.reported.replace(offset) != Some(offset) {
                        tracing::warn!(
                            partition = self.name(node),
                            broker,
                            offset,
                            "a move waits for the repair of a corrupt replica that stays"
                        );
                    }
                    return Turn::Blocked;
                }
                Ok(_) => pace(STEP_BYTES).await,
                Err(failure) => {
                    tracing::debug!(broker, %failure, "cannot verify a replica yet");
                    return Turn::Blocked;
                }
            }
        }
        Turn::Unfinished
    }

    async fn ask(
        &self,
        node: &Node,
        others: &mut OtherReplicas<'_>,
        broker: BrokerId,
    ) -> Result<ReadReplicaResponse, Failure> {
        let offsets = self.scan.next_offset()..Offset::MAX;
        let request = ReadReplicaRequest::new(self.reduction.partition, offsets, true);
        let (response, _) = if broker == node.id {
            read_replica(node, request).await?
        } else {
            others.read(broker, request).await?
        };
        Ok(response)
    }

    fn next_replica(&mut self) {
        self.intact += 1;
        (self.scan, self.reported) = (Scan::default(), None);
    }

    fn name(&self, node: &Node) -> String {
        let id = self.reduction.partition;
        let name = node.image().topic_by_id(id.topic_id).map(|it| Arc::clone(&it.name));
        name.map_or_else(|| id.to_string(), |name| format!("{name}/{}", id.partition))
    }
}
