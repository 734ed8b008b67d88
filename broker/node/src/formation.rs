//! Chooses the number of replicas for a topic whose creator names none.
//!
//! A topic keeps the replicas that it is created with, and the brokers of a new cluster register one
//! after the other. So the choice waits until the cluster has as many brokers as controllers, or as the
//! default replication factor needs. The wait ends [`FORMATION_TIMEOUT`] after this node has joined,
//! because the others may never come.

use std::time::Duration;

use tidemark_controller::Image;
use tidemark_protocol::{ErrorCode, Failure, is_internal_topic};
use tokio::time::timeout;

use crate::Node;

/// Shorter than the 30 s for which Kafka's clients wait by default.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(20);

/// At most `wanted`, and at most one for each registered broker. Brokers that are down count, so that
/// a short outage does not cost a topic a replica for good.
pub(crate) fn possible_replicas(image: &Image, wanted: u32) -> u16 {
    let brokers = image.brokers().filter(|broker| !broker.draining).count();
    u16::try_from(brokers.min(wanted as usize).max(1)).expect("replication factors are bounded")
}

impl Node {
    /// Called when the node first has current metadata. A cluster without users' topics counts as new.
    pub fn note_joined(&self) {
        if self.image().topics().all(|topic| is_internal_topic(&topic.name)) {
            self.joined_new_cluster_at.get_or_init(|| self.clock.now());
        }
    }

    /// The default replication factor with the brokers that have registered so far.
    pub fn default_replicas(&self) -> u16 {
        possible_replicas(&self.image(), self.config.default_replication_factor)
    }

    /// Refuses, with an error that clients retry, while more brokers are expected.
    pub fn require_formed(&self) -> Result<(), Failure> {
        let (registered, expected) = (self.image().brokers().count(), self.expected_brokers());
        let remaining = self.formation_time_left();
        if registered >= expected || remaining.is_zero() {
            return Ok(());
        }
        let message = format!(
            "the cluster is new, and only {registered} of {expected} brokers have registered; start \
             the others, give a replication factor, or retry in {} s",
            remaining.as_secs() + 1
        );
        Err(Failure::new(ErrorCode::NotReady, message))
    }

    /// Like [`Self::require_formed`], after waiting for current metadata and for the brokers.
    pub async fn await_formed(&self, timeout_ms: u32) -> Result<(), Failure> {
        let began = self.clock.now();
        self.await_current(timeout_ms).await?;
        let patience = crate::timeout(timeout_ms).saturating_sub(self.clock.since(began));
        let (mut images, remaining) = (self.images.clone(), self.formation_time_left());
        let expected = if remaining.is_zero() { 0 } else { self.expected_brokers() };
        let formed = images.wait_for(|it| it.brokers().count() >= expected);
        // If the time is over, the check says why.
        drop(timeout(remaining.min(patience), formed).await);
        self.require_formed()
    }

    fn expected_brokers(&self) -> usize {
        self.config.controllers.len().min(self.config.default_replication_factor as usize)
    }

    fn formation_time_left(&self) -> Duration {
        let age = self.joined_new_cluster_at.get().map(|at| self.clock.since(*at));
        age.map_or(Duration::ZERO, |age| FORMATION_TIMEOUT.saturating_sub(age))
    }
}
