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

use crate::node::{self, Node};

/// Shorter than the 30 s for which clients wait by default.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(20);

/// At most `wanted`, and at most one for each registered broker. Brokers that are down count, so that
/// a short outage does not cost a topic a replica for good.
pub(crate) fn possible_replicas(image: &Image, wanted: u32) -> u16 {
    let brokers = image.brokers().filter(|broker| !broker.draining).count();
    u16::try_from(brokers.min(wanted as usize).max(1)).expect("replication factors are bounded")
}

impl Node {
    /// Called when the node first has current metadata. A cluster without users' topics counts as new.
    pub(crate) fn note_joined(&self) {
        if self.image().topics().all(|topic| is_internal_topic(&topic.name)) {
            self.joined_new_cluster_at.get_or_init(|| self.clock.now());
        }
    }

    /// The default replication factor with the brokers that have registered so far.
    pub(crate) fn default_replicas(&self) -> u16 {
        possible_replicas(&self.image(), self.config.default_replication_factor)
    }

    /// Waits until the registered brokers may decide a replication factor. After `timeout_ms` it refuses
    /// with an error that clients retry.
    pub(crate) async fn await_formed(&self, timeout_ms: u32) -> Result<(), Failure> {
        let began = self.clock.now();
        self.await_current(timeout_ms).await?;
        let Some(joined_at) = self.joined_new_cluster_at.get() else { return Ok(()) };
        let remaining = FORMATION_TIMEOUT.saturating_sub(self.clock.since(*joined_at));
        let patience = node::timeout(timeout_ms).saturating_sub(self.clock.since(began));
        let expected =
            self.config.controllers.len().min(self.config.default_replication_factor as usize);
        let mut images = self.images.clone();
        let formed = images.wait_for(|it| remaining.is_zero() || it.brokers().count() >= expected);
        match timeout(remaining.min(patience), formed).await {
            Ok(Ok(_)) => return Ok(()),
            Err(_) if remaining <= patience => return Ok(()),
            Ok(Err(_)) | Err(_) => {}
        }
        let message = format!(
            "the cluster is new, and only {} of {expected} brokers have registered; start the others, \
             give a replication factor, or retry in {} s",
            self.image().brokers().count(),
            remaining.saturating_sub(patience).as_secs() + 1
        );
        Err(Failure::new(ErrorCode::NotReady, message))
    }
}
