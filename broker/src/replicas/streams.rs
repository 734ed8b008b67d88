//! The follower's side of replication: one stream to each broker that leads something we hold. It
//! sends our positions as they change, and hands the leader's answers to the shards.
//!
//! A stream that breaks is opened again, and every partition that follows through it reports its position again.

use std::{
    collections::HashMap,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use tidemark_protocol::{
    BrokerEpoch, BrokerId, Failure, TopicPartition,
    frame::Frame,
    messages::{AwaitedPositionsRequest, ReplicaPosition, ReplicateRequest, ReplicateResponse},
};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{
    outbox::Outbox,
    push::{Push, PushedAnswer},
    throttle::Throttle,
};
use crate::{
    cluster::{peer::Peer, peers::pause},
    node::Node,
    partitions::shard::{Command, LeaderAnswer, OwnPosition, ShardBatch, Urgency},
};

/// Positions in one frame.
const POSITIONS_PER_FRAME_MAX: usize = 4096;
/// How often a stream asks for a sign of life, and how long it does without.
const PING_INTERVAL: Duration = Duration::from_millis(500);
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a leader may take to accept a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The streams of this broker, by leader.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    by_leader: Mutex<HashMap<BrokerId, Arc<Outbox<OwnPosition>>>>,
    throttle: Arc<Throttle>,
    /// Set once, when the broker is put together.
    node: std::sync::OnceLock<Weak<Node>>,
}

impl Streams {
    /// From now on streams are opened for positions that come in.
    pub(crate) fn start(self: &Arc<Self>, node: &Arc<Node>) {
        self.node.set(Arc::downgrade(node)).expect("a broker starts its streams once");
        let (tasks, mut images) = (node.tasks.clone(), node.images.clone());
        let (streams, node) = (Arc::clone(self), Arc::downgrade(node));
        let shutdown = tasks.shutdown().clone();
        tasks.spawn("throttle", async move {
            let releasing = streams.throttle.release(|leader, partition, position| {
                if let Some(node) = node.upgrade() {
                    streams.send_kept(&node, leader, partition, position);
                }
            });
            let following = async {
                loop {
                    let bound = images.borrow_and_update().replication_throttle();
                    streams.throttle.budget.set_bound(bound);
                    if let Some(node) = node.upgrade() {
                        streams.send_in_sync(&node);
                    }
                    if images.changed().await.is_err() {
                        return;
                    }
                }
            };
            shutdown.or_stop(async { tokio::join!(releasing, following) }).await;
        });
    }

    /// Sends a position to its leader, as soon as there is a stream, and room for the answer if the
    /// replica is not in sync.
    pub(crate) fn position(
        &self,
        leader: BrokerId,
        partition: TopicPartition,
        position: OwnPosition,
        urgency: Urgency,
    ) {
        let Some(node) = self.node.get().and_then(Weak::upgrade) else { return };
        if self.throttle.budget.is_spent() && !is_in_sync(&node, partition) {
            self.throttle.keep(leader, partition, position);
        } else {
            // An older one must not follow it.
            self.throttle.forget(partition);
            self.outbox(&node, leader).put_with(urgency, partition, position, |_, _| false);
        }
    }

    /// Sends what was kept of replicas that are in sync by now: their leaders wait for it with
    /// every acknowledgement.
    fn send_in_sync(&self, node: &Arc<Node>) {
        let kept = self.throttle.take_back(|partition| is_in_sync(node, *partition));
        for (partition, (leader, position)) in kept {
            self.send_kept(node, leader, partition, position);
        }
    }

    /// Sends a position that was kept for a while: a newer one may be on its way.
    fn send_kept(
        &self,
        node: &Arc<Node>,
        leader: BrokerId,
        partition: TopicPartition,
        kept: OwnPosition,
    ) {
        let age = |&OwnPosition { position: one, .. }: &_| {
            (one.leader_epoch, one.round, one.flushed_offset)
        };
        self.outbox(node, leader).put(partition, kept, |there, kept| age(there) > age(kept));
    }

    /// What waits to be sent to a leader, over a stream that is opened for it if need be.
    fn outbox(&self, node: &Arc<Node>, leader: BrokerId) -> Arc<Outbox<OwnPosition>> {
        let mut streams = self.lock();
        let open = || {
            let outbox = Arc::<Outbox<OwnPosition>>::default();
            let throttle = Arc::clone(&self.throttle);
            let stream = Stream { leader, outbox: Arc::clone(&outbox), throttle };
            spawn(node, stream);
            outbox
        };
        Arc::clone(streams.entry(leader).or_insert_with(open))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<BrokerId, Arc<Outbox<OwnPosition>>>> {
        self.by_leader.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn spawn(node: &Arc<Node>, stream: Stream) {
    let (shutdown, alive) = (node.tasks.shutdown().clone(), Arc::clone(node));
    node.tasks.spawn("follow", async move {
        shutdown.or_stop(stream.run(&alive)).await;
    });
}

fn is_in_sync(node: &Node, partition: TopicPartition) -> bool {
    let image = node.images.borrow();
    image.partition(partition).is_some_and(|partition| partition.isr.contains(&node.id))
}

/// One stream, over any number of connections.
struct Stream {
    leader: BrokerId,
    outbox: Arc<Outbox<OwnPosition>>,
    throttle: Arc<Throttle>,
}

/// One connection of a stream.
struct Connected {
    peer: Peer,
    pushes: mpsc::Receiver<Frame>,
    correlation: u32,
    /// What the leader knows us by.
    broker_epoch: BrokerEpoch,
}

impl Stream {
    async fn run(self, node: &Arc<Node>) {
        let mut failures = 0;
        loop {
            // Connects only when there is a position to send.
            self.outbox.filled().await;
            match self.connect(node).await {
                Ok(connected) => {
                    failures = 0;
                    tracing::debug!(leader = self.leader, "following");
                    self.follow(node, connected).await;
                    // What was sent over it may be lost, and a replica that waits for an answer
                    // sends nothing by itself.
                    self.ask_positions(node).await;
                }
                Err(failure) => {
                    failures += 1;
                    tracing::debug!(leader = self.leader, %failure, "cannot follow");
                }
            }
            sleep(pause(failures, node.id)).await;
        }
    }

    async fn connect(&self, node: &Node) -> Result<Connected, Failure> {
        let broker_epoch = node.registered_epoch().await?;
        let (peer, pushes) =
            node.control.peers().addresses().connect_to_leader(&node.tasks, self.leader).await?;
        let request = ReplicateRequest {
            cluster_id: node.cluster_id.clone(),
            broker_id: node.id,
            broker_epoch,
            leader_id: self.leader,
        };
        let (correlation, answer) = peer.begin(&request).await?;
        let _opened: ReplicateResponse =
            peer.finish::<ReplicateRequest>(answer, OPEN_TIMEOUT).await?.0;
        Ok(Connected { peer, pushes, correlation, broker_epoch })
    }

    /// Makes every partition that follows this leader report its position again.
    async fn ask_positions(&self, node: &Node) {
        for shard in &node.shards {
            // A shard that has ended follows no leader.
            shard.send(Command::LeaderConnected { leader: self.leader }).await.ok();
        }
    }

    async fn follow(&self, node: &Node, mut connected: Connected) {
        // Positions queued for the previous connection are dropped, because every partition reports again.
        self.outbox.clear();
        self.ask_positions(node).await;
        let mut ping = interval(PING_INTERVAL);
        ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        let leaders_rack =
            || node.rack_bytes(node.image().rack_of(self.leader).unwrap_or_default());
        let mut rack = leaders_rack();
        let mut superseded = pin!(node.registration_ended(connected.broker_epoch));
        let mut deferrals = pin!(self.outbox.expire_deferrals());
        loop {
            tokio::select! {
                biased;
                positions = self.outbox.take(POSITIONS_PER_FRAME_MAX) => {
                    if connected.send(node, positions).await.is_err() {
                        return;
                    }
                }
                push = connected.pushes.recv() => {
                    heard = Instant::now();
                    let Some(frame) = push else { return };
                    rack.replicated(frame.payload.len());
                    if let Err(problem) = self.deal_out(node, &frame).await {
                        tracing::warn!(leader = self.leader, problem, "a push cannot be used");
                        return;
                    }
                }
                _ = ping.tick() => {
                    // The leader may have restarted in another rack before this broker knew that.
                    rack = leaders_rack();
                    if heard.elapsed() > SILENCE_MAX || connected.send(node, Vec::new()).await.is_err() {
                        return;
                    }
                }
                never = &mut deferrals => match never {},
                () = connected.peer.closed() => return,
                // What a broker says in another run than the metadata knows counts for nothing.
                () = &mut superseded => return,
            }
        }
    }

    /// Cuts a push into the partitions' answers and sends each to its shard.
    async fn deal_out(&self, node: &Node, frame: &Frame) -> Result<(), String> {
        let header = frame.message().map_err(|error| error.to_string())?;
        let payload = node.memory.hold_replicated(frame.payload.clone()).await;
        node.metrics.cluster().received(payload.len() as u64);
        let (mut batch, is_throttled) = (ShardBatch::default(), self.throttle.budget.is_bounded());
        for answer in Push::answers(header, payload)? {
            let PushedAnswer { push, batches: bytes, headers_crc, deleted_below } = answer;
            // Only replicas that catch up count against the bound on copying.
            if is_throttled && !bytes.is_empty() && !is_in_sync(node, push.partition) {
                self.throttle.budget.spend(bytes.len());
            }
            // Not by way of the partition's view, which is shown only after the shard serves it,
            // and asks: an answer that was faster would be lost, and there is only one to each
            // question.
            let shard = node.shard_of(push.partition);
            let answer = LeaderAnswer::new(self.leader, push, bytes.into(), headers_crc)
                .explained(deleted_below);
            if batch.add(shard, Command::LeaderAnswer(Box::new(answer))).await.is_err() {
                return Err("the broker is stopping".to_owned());
            }
        }
        Ok(())
    }
}

impl Connected {
    async fn send(
        &self,
        node: &Node,
        positions: Vec<(TopicPartition, OwnPosition)>,
    ) -> Result<(), Failure> {
        let is_awaited = |id| node.partitions.get(id).is_some_and(|view| view.take_watched());
        // No consumer is sent to a follower without a rack.
        let awaited = match node.config.rack {
            Some(_) => positions.iter().map(|(id, _)| is_awaited(*id)).collect(),
            None => Vec::new(),
        };
        let sent = positions.iter().map(|&(partition, OwnPosition { position, .. })| {
            ReplicaPosition { partition, position }
        });
        let request = AwaitedPositionsRequest::new(self.correlation, sent.collect(), awaited)
            .with_unconfirmed_ends(positions.iter().map(|(_, own)| own.unconfirmed_end));
        self.peer.tell(&request).await
    }
}
