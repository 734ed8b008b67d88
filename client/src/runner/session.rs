//! One membership of a runner: polls, hands the records to their lanes, follows rebalances, and commits.
//!
//! The lanes' futures and this loop run in one task, so no handler advances between two statements without an `await`.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    OnFailure, RunError,
    committer::{Committer, Confirmation, Finished, Partition},
    handler::{Handler, Refused},
    lane::Lane,
    outputs::{Budget, Output},
};
use crate::{
    BoxError, Client, ConsumeError, ConsumedRecord, Format, GroupConfig, GroupConsumer, GroupError,
    Position, Rebalance, Record,
};

/// The longest wait for records, and for a full lane before its partition is paused.
const TICK: Duration = Duration::from_millis(100);
/// How long a stop waits for the cluster once all handlers have returned. Kubernetes kills a process after 30 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Session {
    consumer: GroupConsumer,
    committer: Committer,
    commit_interval: Option<Duration>,
    lanes: BTreeMap<Partition, OpenLane>,
    /// A lane with more waiting bytes than this is full.
    lane_bytes: usize,
    /// The partitions that the consumer has dropped without a revocation.
    lost: mpsc::UnboundedReceiver<Vec<Partition>>,
    /// The epoch in which the member has lost partitions, perhaps with uncommitted records. It
    /// stays set until the group takes the member back.
    cut_off_in: Option<i32>,
}

struct OpenLane {
    lane: Arc<Lane>,
    is_paused: bool,
}

/// How the session's loop and the lanes' futures reach each other.
struct Link<'a> {
    new_lanes: mpsc::UnboundedSender<Arc<Lane>>,
    drained: &'a Notify,
    budget: &'a Budget,
    refused: &'a Refused,
    /// The program has asked to stop, or a lane has failed.
    ending: &'a CancellationToken,
    skips_gaps: bool,
}

impl Session {
    pub(super) fn new(client: &Client, config: &GroupConfig, committer: Committer) -> Self {
        let (losses, lost) = mpsc::unbounded_channel();
        let member = client.group_consumer(GroupConfig { auto_commit: None, ..config.clone() });
        let consumer = member.holding_revocations().on_rebalance(move |rebalance| {
            if let Rebalance::Lost(partitions) = rebalance {
                // The receiver lives as long as the consumer.
                drop(losses.send(partitions.clone()));
            }
        });
        Self {
            consumer,
            commit_interval: committer.interval(config),
            committer,
            lanes: BTreeMap::new(),
            lane_bytes: config.consumer.response_bytes as usize,
            lost,
            cut_off_in: None,
        }
    }

    /// Returns when every handler has ended, and the member has left.
    pub(super) async fn run<F: Format, T>(
        self,
        handler: &Handler<F, impl AsyncFn(Record<F::Value>) -> Result<T, BoxError>, T>,
        stopping: &CancellationToken,
    ) -> Result<(), RunError> {
        let drained = &Notify::new();
        let ending = &stopping.child_token();
        let (new_lanes, mut arrivals) = mpsc::unbounded_channel::<Arc<Lane>>();
        let budget = &Budget::new();
        let overdue = &CancellationToken::new();
        let handling = async {
            let mut running = FuturesUnordered::new();
            let mut outcome = Ok(());
            let mut is_served = true;
            loop {
                let stop_timeout = async {
                    stopping.cancelled().await;
                    sleep(STOP_TIMEOUT).await;
                };
                tokio::select! {
                    lane = arrivals.recv(), if is_served => {
                        is_served = lane.is_some();
                        running.extend(lane.map(|lane| lane.run(handler, drained, budget)));
                    }
                    Some(ended) = running.next() => {
                        outcome = outcome.and(ended).inspect_err(|_| ending.cancel());
                    }
                    () = stop_timeout, if is_served && running.is_empty() => overdue.cancel(),
                    else => return outcome,
                }
            }
        };
        let skips_gaps = handler.policy.on_failure != OnFailure::Stop;
        let link =
            Link { new_lanes, drained, budget, refused: &handler.refused, ending, skips_gaps };
        let (handled, served) =
            tokio::join!(handling, overdue.run_until_cancelled(self.serve(link)));
        handled.and(served.unwrap_or(Err(RunError::Unconfirmed)))
    }

    async fn serve(mut self, link: Link<'_>) -> Result<(), RunError> {
        let outcome = self.consume(&link).await;
        let partitions: Vec<_> = self.lanes.keys().cloned().collect();
        self.halt(&partitions).await;
        let committed = match outcome {
            // A commit that has failed may have taken outputs with it.
            Err(End::Commit(_)) => Ok(()),
            _ if self.cut_off_in.is_some() => Err(RunError::Unconfirmed),
            _ => self.commit(Confirmation::Awaited, &link).await,
        };
        let closed = self.consumer.close().await.map_err(RunError::from);
        outcome.map_err(End::into_error).and(committed).and(closed)
    }

    async fn consume(&mut self, link: &Link<'_>) -> Result<(), End> {
        let mut committed_at = Instant::now();
        while !link.ending.is_cancelled() {
            self.regulate(link).await?;
            let wait = if link.budget.is_spent() { Duration::ZERO } else { TICK };
            let epoch = self.consumer.epoch();
            let polled = self.consumer.poll(wait).await;
            while let Ok(lost) = self.lost.try_recv() {
                self.cut_off_in = Some(epoch);
                self.halt(&lost).await;
                self.close_lanes(&lost, link.budget);
            }
            let is_back = |lost_in: &mut i32| {
                *lost_in != self.consumer.epoch() || !self.consumer.assignment().is_empty()
            };
            self.cut_off_in.take_if(is_back);
            match polled {
                Ok(records) => self.distribute(records, link),
                Err(gap @ GroupError::Consume(ConsumeError::Gap { .. })) if !link.skips_gaps => {
                    return Err(gap.into());
                }
                // The next session ends the run, unless the topic is back.
                Err(missing @ GroupError::MissingTopic { .. }) => return Err(missing.into()),
                Err(error) if error.is_retriable() => tracing::warn!(%error, "the group goes on"),
                Err(error) => return Err(error.into()),
            }
            let revoked = self.consumer.revoking();
            if !revoked.is_empty() {
                self.hand_over(&revoked, link).await?;
            } else if link.budget.is_spent()
                || self.commit_interval.is_some_and(|interval| committed_at.elapsed() >= interval)
            {
                committed_at = Instant::now();
                self.commit(Confirmation::Background, link).await.map_err(End::Commit)?;
            }
        }
        Ok(())
    }

    fn distribute(&mut self, records: Vec<ConsumedRecord>, link: &Link<'_>) {
        let mut records = records.into_iter().peekable();
        while let Some(first) = records.peek() {
            let partition = (first.topic.clone(), first.partition);
            let open = self.lanes.entry(partition.clone()).or_insert_with(|| {
                let lane = Arc::new(Lane::stopping_with(link.ending));
                link.new_lanes.send(lane.clone()).expect("the receiver outlives the link");
                OpenLane { lane, is_paused: false }
            });
            let is_of_lane = |record: &ConsumedRecord| {
                record.partition == partition.1 && record.topic == partition.0
            };
            open.lane.push(std::iter::from_fn(|| records.next_if(is_of_lane)));
        }
    }

    /// Bounds the memory. A pause discards what was read ahead, so a full lane first gets some time to drain.
    async fn regulate(&mut self, link: &Link<'_>) -> Result<(), GroupError> {
        let is_full =
            |open: &OpenLane| !open.is_paused && open.lane.waiting_bytes() > self.lane_bytes;
        let draining = async {
            while !link.budget.is_spent() && self.lanes.values().any(is_full) {
                link.drained.notified().await;
            }
        };
        timeout(TICK, draining).await.ok();
        for ((topic, index), open) in &mut self.lanes {
            let bytes_max = if open.is_paused { self.lane_bytes / 2 } else { self.lane_bytes };
            let is_full = open.lane.waiting_bytes() > bytes_max;
            match (std::mem::replace(&mut open.is_paused, is_full), is_full) {
                (false, true) => self.consumer.pause(topic, *index)?,
                (true, false) => self.consumer.resume(topic, *index)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Lets the next poll give up these partitions, after their last commit.
    async fn hand_over(&mut self, revoked: &[Partition], link: &Link<'_>) -> Result<(), End> {
        self.halt(revoked).await;
        self.commit(Confirmation::Awaited, link).await.map_err(End::Commit)?;
        // The group may yet take the revocation back.
        for partition @ (topic, index) in revoked {
            let unfinished = self.lanes.get(partition).and_then(|it| it.lane.first_unfinished());
            if let Some(offset) = unfinished {
                self.consumer.seek(topic, *index, Position::Offset(offset)).await?;
            }
            self.consumer.resume(topic, *index)?;
        }
        self.close_lanes(revoked, link.budget);
        self.consumer.release(revoked);
        Ok(())
    }

    /// Waits until the running handlers of these partitions have finished, and starts no others.
    async fn halt(&self, partitions: &[Partition]) {
        let lanes = || partitions.iter().filter_map(|it| self.lanes.get(it));
        lanes().for_each(|open| open.lane.stop.cancel());
        for open in lanes() {
            open.lane.ended.cancelled().await;
        }
    }

    fn close_lanes(&mut self, partitions: &[Partition], budget: &Budget) {
        for open in partitions.iter().filter_map(|partition| self.lanes.remove(partition)) {
            open.lane.take_outputs(budget);
        }
        self.committer.forget(partitions);
    }

    /// A commit that is awaited has all outputs of the halted lanes, in as many steps as the budget asks for.
    async fn commit(
        &mut self,
        confirmation: Confirmation,
        link: &Link<'_>,
    ) -> Result<(), RunError> {
        loop {
            let finished = self.take_finished(link.budget);
            let is_left = |partition| {
                let lane = self.lanes.get(partition).map(|open| &open.lane);
                lane.is_some_and(|lane| {
                    lane.stop.is_cancelled() && lane.first_with_outputs().is_some()
                })
            };
            let is_last =
                confirmation == Confirmation::Background || !finished.offsets.keys().any(is_left);
            let began = Instant::now();
            let bytes = finished.outputs.iter().map(Output::bytes).sum();
            Box::pin(self.committer.commit(
                &mut self.consumer,
                finished,
                confirmation,
                link.refused,
            ))
            .await?;
            link.budget.observe(bytes, began.elapsed());
            if is_last {
                return Ok(());
            }
        }
    }

    fn take_finished(&self, budget: &Budget) -> Finished {
        let mut finished = Finished::default();
        let mut bytes = 0;
        for partition in self.consumer.assignment() {
            let lane = self.lanes.get(&partition).map(|open| &open.lane);
            if let Some(lane) = lane.filter(|_| bytes < budget.limit_bytes()) {
                let outputs = lane.take_outputs(budget);
                bytes += outputs.iter().map(Output::bytes).sum::<usize>();
                finished.outputs.extend(outputs);
            }
            // The position is also past markers and aborted records.
            let position = self.consumer.position(&partition.0, partition.1);
            let pending = lane.and_then(|it| it.first_with_outputs().or(it.first_unfinished()));
            finished.offsets.extend(pending.or(position).map(|offset| (partition, offset)));
        }
        finished
    }
}

/// Why the loop has ended early.
enum End {
    Read(GroupError),
    Commit(RunError),
}

impl From<GroupError> for End {
    fn from(error: GroupError) -> Self {
        Self::Read(error)
    }
}

impl End {
    fn into_error(self) -> RunError {
        match self {
            Self::Read(error) => error.into(),
            Self::Commit(error) => error,
        }
    }
}
