//! The follower's side of replication: `replication_connections` streams to each broker that leads something we
//! hold. Each sends our positions as they change, and hands the leader's answers to the shards.
//!
//! Invariant: the streams to one leader end together. Only when all have ended are they opened again, and every
//! partition that follows that leader then reports its position again, so no lost message is waited for.

use std::{
    collections::HashMap,
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use tidemark_cluster::{peer::Peer, peers::pause};
use tidemark_partitions::shard::{Command, LeaderAnswer, OwnPosition, ShardBatch, Urgency};
use tidemark_protocol::{
    BrokerEpoch, BrokerId, Failure, TopicPartition,
    frame::Frame,
    messages::{ReplicaPosition, ReplicaPositionsRequest, ReplicateRequest},
};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{
    outbox::Outbox,
    push::{Push, PushedAnswer},
    routes::Routes,
    throttle::Throttle,
};
use crate::Node;

/// Positions in one frame.
const POSITIONS_PER_FRAME_MAX: usize = 4096;
/// How often a stream asks for a sign of life, and how long it does without.
const PING_INTERVAL: Duration = Duration::from_millis(500);
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a leader may take to accept a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The streams of this broker, by leader.
#[derive(Debug, Default)]
pub struct Streams {
    by_leader: Mutex<HashMap<BrokerId, Arc<Routes>>>,
    throttle: Arc<Throttle>,
    /// Set once, when the broker is put together.
    node: std::sync::OnceLock<Weak<Node>>,
}

impl Streams {
    /// From now on streams are opened for positions that come in.
    pub fn start(self: &Arc<Self>, node: &Arc<Node>) {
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
    pub fn position(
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
            self.routes(&node, leader).put(urgency, partition, position, |_, _| false);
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
        let is_newer = |there: &_, kept: &_| age(there) > age(kept);
        self.routes(node, leader).put(Urgency::Now, partition, kept, is_newer);
    }

    /// What waits to be sent to a leader, over streams that are opened for it if need be.
    fn routes(&self, node: &Arc<Node>, leader: BrokerId) -> Arc<Routes> {
        let mut streams = self.lock();
        let open = || {
            let routes = Arc::new(Routes::new(node.config.replication_connections as usize));
            let throttle = Arc::clone(&self.throttle);
            let link = Link { leader, routes: Arc::clone(&routes), throttle };
            let (shutdown, alive) = (node.tasks.shutdown().clone(), Arc::clone(node));
            node.tasks.spawn("follow", async move {
                shutdown.or_stop(link.run(&alive)).await;
            });
            routes
        };
        Arc::clone(streams.entry(leader).or_insert_with(open))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<BrokerId, Arc<Routes>>> {
        self.by_leader.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_in_sync(node: &Node, partition: TopicPartition) -> bool {
    let image = node.images.borrow();
    image.partition(partition).is_some_and(|partition| partition.isr.contains(&node.id))
}

/// The streams to one leader, for as long as this broker runs.
#[derive(Clone)]
struct Link {
    leader: BrokerId,
    routes: Arc<Routes>,
    throttle: Arc<Throttle>,
}

/// An open stream.
struct Connected {
    peer: Peer,
    pushes: mpsc::Receiver<Frame>,
    correlation: u32,
    /// What the leader knows us by.
    broker_epoch: BrokerEpoch,
    streams_max: u16,
}

impl Link {
    async fn run(self, node: &Arc<Node>) {
        let mut failures = 0;
        loop {
            // Connects only when there is a position to send.
            self.routes.outboxes[0].filled().await;
            match self.connect_all(node).await {
                Ok(streams) => {
                    failures = 0;
                    tracing::debug!(leader = self.leader, streams = streams.len(), "following");
                    self.start_over(node, streams.len()).await;
                    self.follow_all(node, streams).await;
                    // What was sent may be lost, and a replica that waits for an answer sends nothing by itself.
                    self.start_over(node, 0).await;
                }
                Err(failure) => {
                    failures += 1;
                    tracing::debug!(leader = self.leader, %failure, "cannot follow");
                }
            }
            sleep(pause(failures, node.id)).await;
        }
    }

    /// Fails only if the first stream cannot be opened. Fewer streams are better than none.
    async fn connect_all(&self, node: &Node) -> Result<Vec<Connected>, Failure> {
        let first = self.connect(node, 0).await?;
        let indexes = (1..first.streams_max).take(self.routes.outboxes.len() - 1);
        let mut streams = vec![first];
        for outcome in join_all(indexes.map(|index| self.connect(node, index))).await {
            match outcome {
                Ok(stream) => streams.push(stream),
                Err(failure) => {
                    tracing::warn!(leader = self.leader, %failure, "replicating over fewer connections");
                }
            }
        }
        Ok(streams)
    }

    async fn connect(&self, node: &Node, index: u16) -> Result<Connected, Failure> {
        let broker_epoch = node.registered_epoch().await?;
        let (peer, pushes) =
            node.control.peers().addresses().connect_to_leader(&node.tasks, self.leader).await?;
        let request = ReplicateRequest {
            cluster_id: node.cluster_id.clone(),
            broker_id: node.id,
            broker_epoch,
            leader_id: self.leader,
            index,
        };
        let (correlation, answer) = peer.begin(&request).await?;
        let opened = peer.finish::<ReplicateRequest>(answer, OPEN_TIMEOUT).await?.0;
        Ok(Connected { peer, pushes, correlation, broker_epoch, streams_max: opened.streams_max })
    }

    /// Makes every partition that follows this leader report its position again, over so many streams.
    async fn start_over(&self, node: &Node, streams: usize) {
        self.routes.reset(streams);
        for shard in &node.shards {
            // A shard that has ended follows no leader.
            shard.send(Command::LeaderConnected { leader: self.leader }).await.ok();
        }
    }

    /// Each stream has its own task, because it verifies and appends its batches itself.
    async fn follow_all(&self, node: &Arc<Node>, streams: Vec<Connected>) {
        let ended = node.tasks.shutdown().child();
        let (running, mut all_ended) = mpsc::channel::<Infallible>(1);
        for (index, stream) in streams.into_iter().enumerate() {
            let (link, alive, ended) = (self.clone(), Arc::clone(node), ended.clone());
            let running = running.clone();
            node.tasks.spawn("stream", async move {
                let _running = running;
                ended.or_stop(link.follow(&alive, &link.routes.outboxes[index], stream)).await;
                ended.start();
            });
        }
        drop(running);
        all_ended.recv().await;
    }

    async fn follow(&self, node: &Node, outbox: &Outbox<OwnPosition>, mut connected: Connected) {
        let mut ping = interval(PING_INTERVAL);
        ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut heard = Instant::now();
        let leaders_rack =
            || node.rack_bytes(node.image().rack_of(self.leader).unwrap_or_default());
        let mut rack = leaders_rack();
        let mut superseded = pin!(node.registration_ended(connected.broker_epoch));
        let mut deferrals = pin!(outbox.expire_deferrals());
        loop {
            tokio::select! {
                biased;
                positions = outbox.take(POSITIONS_PER_FRAME_MAX) => {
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
                    self.routes.forget_removed(&node.partitions);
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
            let PushedAnswer {
                push,
                batches: bytes,
                headers_crc,
                deleted_below,
                deleted_markers,
                ..
            } = answer;
            // Only replicas that catch up count against the bound on copying.
            if is_throttled && !bytes.is_empty() && !is_in_sync(node, push.partition) {
                self.throttle.budget.spend(bytes.len());
            }
            // Not by way of the partition's view, which is shown only after the shard serves it,
            // and asks: an answer that was faster would be lost, and there is only one to each
            // question.
            let shard = node.shard_of(push.partition);
            let answer = LeaderAnswer::new(self.leader, push, bytes.into(), headers_crc)
                .explained(deleted_below, deleted_markers);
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
        let request = ReplicaPositionsRequest::new(self.correlation, sent.collect(), awaited)
            .with_unconfirmed_ends(positions.iter().map(|(_, own)| own.unconfirmed_end));
        self.peer.tell(&request).await
    }
}
