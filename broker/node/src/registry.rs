//! This broker's access to the schema registry: it sends calls to the coordinator, wherever that is, and
//! caches schemas. See `docs/design/schema-registry.md`.

mod cache;
mod candidate;

use std::{sync::Arc, time::Duration};

use tidemark_cluster::peers::pause;
use tidemark_controller::Image;
use tidemark_coordinator::registry::RegistryState;
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    ids::REGISTRY_TOPIC,
    messages::{
        CatalogEntry, CatalogPage, RegistryCall, RegistryResponse, RegistryStoreRequest, StoreCall,
    },
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::cache::Cached;
pub use self::{
    cache::{Admission, Freshness, Relation},
    candidate::Candidate,
};
use crate::{
    Node,
    coordinators::{Coordinators, topics::ensure},
};

/// The registry has one partition, because ids are unique across subjects.
const PARTITION: u32 = 0;
/// The index is then asked for again, because a new active controller may have truncated the log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Registry {
    node: Arc<Node>,
    coordinators: Arc<Coordinators>,
    cached: std::sync::Mutex<Cached>,
}

impl Registry {
    pub fn new(coordinators: Arc<Coordinators>) -> Self {
        let node = Arc::clone(&coordinators.node);
        let cached = Cached::new(&node.memory.schemas).into();
        Self { node, coordinators, cached }
    }

    pub async fn call(
        &self,
        call: RegistryCall,
        deadline: Instant,
    ) -> Result<RegistryResponse, Failure> {
        self.store(StoreCall::Direct(call), deadline).await
    }

    /// A page of the listing, or `None` if the registry still has the `known` revision.
    pub async fn catalog(
        &self,
        known: Option<u64>,
        after: Option<CatalogEntry>,
        deadline: Instant,
    ) -> Result<Option<CatalogPage>, Failure> {
        // Mirrors keep asking, and each proof that there is no registry costs an entry of the metadata log.
        if known == Some(0) && self.node.image().topic(REGISTRY_TOPIC).is_none() {
            return Ok(None);
        }
        Ok(self.store(StoreCall::Catalog { known, after }, deadline).await?.catalog)
    }

    /// Asks the coordinator until it responds or the deadline passes. The error is then `NotReady`, or
    /// `Timeout` if the call is a write that may have taken effect; never one that denies a schema.
    pub async fn store(
        &self,
        call: StoreCall,
        deadline: Instant,
    ) -> Result<RegistryResponse, Failure> {
        let is_idempotent = !matches!(&call, StoreCall::Direct(call) if !call.is_idempotent());
        let (mut failures, mut was_sent) = (0, false);
        let mut why = "its coordinator does not respond".to_owned();
        let asking = async {
            loop {
                match Box::pin(self.attempt(&call, deadline, &mut was_sent)).await {
                    Err(failure) if is_transient(failure.code) => why = failure.message,
                    outcome => return Some(outcome),
                }
                if was_sent && !is_idempotent {
                    return None;
                }
                failures += 1;
                sleep(pause(failures, self.node.id)).await;
            }
        };
        let outcome = self.node.tasks.shutdown().or_stop(timeout_at(deadline, asking)).await;
        outcome.and_then(Result::ok).flatten().unwrap_or_else(|| {
            Err(if was_sent && is_write(&call) {
                let message =
                    format!("the change to the schema registry may or may not be stored: {why}");
                Failure::new(ErrorCode::Timeout, message)
            } else {
                Failure::new(
                    ErrorCode::NotReady,
                    format!("the schema registry is unavailable: {why}"),
                )
            })
        })
    }

    /// Serves a call if the coordinator is on this broker.
    pub async fn store_here(&self, call: StoreCall) -> Result<RegistryResponse, Failure> {
        self.coordinators.registry.ask(PARTITION, call).await
    }

    async fn attempt(
        &self,
        call: &StoreCall,
        deadline: Instant,
        was_sent: &mut bool,
    ) -> Result<RegistryResponse, Failure> {
        let (node, wait) = (&*self.node, deadline.saturating_duration_since(Instant::now()));
        if node.image().topic(REGISTRY_TOPIC).is_none() {
            if is_write(call) {
                let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
                ensure(node, REGISTRY_TOPIC, wait_ms).await?;
            } else {
                // Another broker may just have created the topic.
                catch_up(node).await?;
                if node.image().topic(REGISTRY_TOPIC).is_none() {
                    return RegistryState::default().read(call);
                }
            }
        }
        let not_ready = |message| Failure::new(ErrorCode::NotReady, message);
        let leader =
            leader(&node.image()).ok_or_else(|| not_ready("its partition has no leader"))?;
        *was_sent = true;
        if leader == node.id {
            return self.store_here(call.clone()).await;
        }
        let (request, mut images) = (RegistryStoreRequest::new(call.clone()), node.images.clone());
        let is_replaced = images.wait_for(|image| self::leader(image) != Some(leader));
        tokio::select! {
            biased;
            outcome = node.control.peers().call(leader, &request, wait) => outcome,
            _ = is_replaced => Err(not_ready("its coordinator has moved")),
        }
    }
}

/// Returns once this node has all metadata that was committed before the call.
async fn catch_up(node: &Node) -> Result<(), Failure> {
    let not_ready = |message| Failure::new(ErrorCode::NotReady, message);
    let index = node.control.read_index().await.map_err(|failure| not_ready(failure.message))?;
    let caught_up = timeout(CATCH_UP_TIMEOUT, node.image_from(index)).await;
    caught_up.map_err(|_| not_ready("this node's metadata is behind".to_owned()))?.map(drop)
}

fn leader(image: &Image) -> Option<BrokerId> {
    image.topic(REGISTRY_TOPIC)?.partition(PARTITION)?.leader
}

fn is_write(call: &StoreCall) -> bool {
    use RegistryCall::{Configure, Delete, ReserveIds};
    matches!(
        call,
        StoreCall::Add { .. }
            | StoreCall::Follow { .. }
            | StoreCall::Direct(Configure { .. } | Delete { .. } | ReserveIds { .. })
    )
}

fn is_transient(code: ErrorCode) -> bool {
    code.is_retriable() && code != ErrorCode::RegistryChanged
}
