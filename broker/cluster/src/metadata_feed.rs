//! The metadata feed of a non-voting node: fetches committed metadata from a voter, applies it in
//! order, and publishes it.
//!
//! A prospective controller, or one whose disk was replaced, uses the feed until it becomes a
//! voter. A controller that can no longer write its log falls back to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tidemark_controller::Image;
use tidemark_protocol::{
    NodeId,
    messages::{FetchMetadataResponse, QuorumHelloRequest, VoterId},
};
use tidemark_runtime::tasks::{Shutdown, Tasks};
use tokio::{sync::watch, time::sleep};

use crate::{
    addresses::Addresses,
    controller::{ControllerHandle, Outlets, publish},
    metadata_exchange::FetchedMetadata,
    peers::pause,
    snapshot_chunks::SnapshotChunks,
};

/// How long a controller may hold a metadata fetch while it has no new entries.
const METADATA_WAIT: Duration = Duration::from_millis(500);
/// How often a node that votes is looked at, in case it does no more.
const VOTE_LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Looks after which a node that votes and knows no leader asks whether it has been removed.
const LEADERLESS_LOOKS: u32 = 3;
/// How long a controller may take to say who the voters are.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// How much longer than that a broker waits for the response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Failures in a row, a few seconds' worth, after which their reasons are logged as warnings.
const FAILURES_TOLERATED: u32 = 10;

/// The task that follows the metadata.
pub struct MetadataFeed {
    me: VoterId,
    cluster_id: String,
    tasks: Tasks,
    addresses: Addresses,
    /// The controller of this node, which may come to vote.
    local: Option<ControllerHandle>,
    /// Who votes, as far as it knows.
    voters: Vec<NodeId>,
    /// Looks in a row that found no leader.
    leaderless: u32,
    /// This node takes itself for a voter, and the others do not.
    is_removed: bool,
    fetched: FetchedMetadata,
    images: watch::Sender<Arc<Image>>,
    leader: watch::Sender<Option<NodeId>>,
}

impl MetadataFeed {
    /// What it learns goes to `images` and `leader`.
    pub fn new(
        me: VoterId,
        cluster_id: String,
        tasks: Tasks,
        local: Option<ControllerHandle>,
        Outlets { images, leader, peers }: Outlets,
    ) -> Self {
        let fetched = FetchedMetadata::new(cluster_id.clone());
        let (leaderless, is_removed) = (0, false);
        Self {
            me,
            cluster_id,
            tasks,
            addresses: peers.addresses().clone(),
            local,
            voters: Vec::new(),
            leaderless,
            is_removed,
            fetched,
            images,
            leader,
        }
    }

    /// Follows until `shutdown`.
    pub async fn run(mut self, shutdown: Shutdown) {
        shutdown.or_stop(self.follow()).await;
    }

    async fn follow(&mut self) {
        let mut failures: u32 = 0;
        let mut logged = BTreeMap::new();
        loop {
            // Also without other controllers: a cluster of one node names none.
            while self.has_vote().await || self.others().is_empty() {
                sleep(VOTE_LOOK_INTERVAL).await;
            }
            for controller in self.others() {
                match self.follow_one(controller).await {
                    Ok(()) => {
                        failures = 0;
                        logged.clear();
                    }
                    Err(problem) => {
                        failures = failures.saturating_add(1);
                        if failures > FAILURES_TOLERATED
                            && logged.get(&controller) != Some(&problem)
                        {
                            tracing::warn!(controller, problem, "cannot fetch metadata; retrying");
                            logged.insert(controller, problem);
                        } else {
                            tracing::debug!(controller, problem, "cannot fetch metadata; retrying");
                        }
                    }
                }
                sleep(pause(failures, self.me.node)).await;
            }
        }
    }

    /// The controllers on other nodes: those that the cluster began with, and those that came
    /// later.
    fn others(&self) -> BTreeSet<NodeId> {
        let known = self.addresses.controllers().chain(self.voters.iter().copied());
        known.filter(|node| *node != self.me.node).collect()
    }

    /// Whether the quorum of this node hears of everything itself.
    ///
    /// A voter that is removed while it is away never learns it: the others send it nothing any
    /// more. It would know no leader for good, and its broker would take no part; so it asks the
    /// others, and follows them like any other node.
    async fn has_vote(&mut self) -> bool {
        let Some(local) = &self.local else { return false };
        let Ok(status) = local.status().await else { return false };
        self.voters = status.voters.iter().map(|voter| voter.id.node).collect();
        let votes = !status.has_failed && status.voters.iter().any(|voter| voter.id == status.me);
        self.me = status.me;
        if votes && status.leader.is_some() {
            // The controller publishes only changes, and a late response may have replaced its last one.
            self.publish_leader(status.leader);
        }
        if !votes || status.leader.is_some() {
            (self.leaderless, self.is_removed) = (0, false);
            return votes;
        }
        if !self.is_removed {
            self.leaderless += 1;
            self.is_removed = self.leaderless >= LEADERLESS_LOOKS && self.was_removed().await;
            if self.is_removed {
                tracing::warn!(
                    "this data directory is no longer a voter of the quorum; the node continues \
                     without a vote"
                );
            }
        }
        !self.is_removed
    }

    /// Whether other controllers answer, and all that do name voters without this node.
    async fn was_removed(&self) -> bool {
        let request = QuorumHelloRequest {
            node: self.me.node,
            directory: self.me.directory,
            cluster_id: self.cluster_id.clone(),
            controllers: self.addresses.controllers().collect(),
        };
        let asked = self.others().into_iter().map(|node| self.ask_voters(node, &request));
        let answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        !answers.is_empty() && answers.iter().all(|voters| !voters.contains(&self.me))
    }

    /// The voters as a controller of this cluster knows them. One without metadata knows none.
    async fn ask_voters(
        &self,
        controller: NodeId,
        request: &QuorumHelloRequest,
    ) -> Option<Vec<VoterId>> {
        let (peer, _pushes) = self.addresses.connect(&self.tasks, controller).await.ok()?;
        let answer = peer.ask(request, HELLO_TIMEOUT).await;
        let (answer, _payload) = answer.inspect_err(|it| self.addresses.note_refusal(it)).ok()?;
        answer.voters.filter(|voters| !voters.is_empty() && answer.cluster_id == self.cluster_id)
    }

    /// Follows one controller for as long as it answers. `Ok`: it answered at least once.
    async fn follow_one(&mut self, controller: NodeId) -> Result<(), String> {
        let connected = self.addresses.connect(&self.tasks, controller).await;
        let (peer, _pushes) = connected.map_err(|failure| failure.message)?;
        let mut answered = false;
        let mut chunks = SnapshotChunks::default();
        loop {
            if self.has_vote().await {
                return Ok(());
            }
            let request = chunks.request(&self.fetched.request(self.me.node, METADATA_WAIT));
            match peer.ask(&request, METADATA_WAIT + ANSWER_TIMEOUT).await {
                Ok((page, chunk)) => {
                    if let Some((response, payload)) = chunks.add(page, chunk)? {
                        self.take_in(&response, payload)?;
                    }
                }
                Err(failure) if answered => {
                    tracing::debug!(%failure, "metadata is followed elsewhere");
                    return Ok(());
                }
                Err(failure) => {
                    self.addresses.note_refusal(&failure);
                    return Err(failure.message);
                }
            }
            answered = true;
        }
    }

    fn take_in(&mut self, response: &FetchMetadataResponse, payload: Bytes) -> Result<(), String> {
        if let Some(image) = self.fetched.take_in(response, payload)? {
            publish(&self.images, image);
        }
        self.publish_leader(response.leader);
        Ok(())
    }

    fn publish_leader(&self, leader: Option<NodeId>) {
        self.leader.send_if_modified(|known| std::mem::replace(known, leader) != leader);
    }
}
