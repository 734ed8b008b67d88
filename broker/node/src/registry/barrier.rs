//! Makes this node's metadata current, before it reports that the registry is empty.
//!
//! Another broker may just have created the registry, and a controller that was deposed would not know.
//! Only a committed entry of the metadata log rules that out. Allocating producer ids is the one command
//! that always commits an entry, changes nothing else, and is known to controllers of every release.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tidemark_controller::{BrokerRun, Command};
use tidemark_protocol::Failure;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

use crate::Node;

/// Bounds the entries that readers of an unused registry add to the metadata log.
const INTERVAL: Duration = Duration::from_millis(100);

/// Callers that arrive together share one entry.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    arrivals: AtomicU64,
    /// How many callers had arrived before the last entry was proposed, and when that was.
    passed: Mutex<Option<(u64, Instant)>>,
}

impl Barrier {
    /// Returns once this node has all metadata that was committed before the call.
    pub(super) async fn pass(&self, node: &Node, wait: Duration) -> Result<(), Failure> {
        let arrival = self.arrivals.fetch_add(1, Ordering::SeqCst);
        let mut passed = self.passed.lock().await;
        match *passed {
            Some((arrivals, _)) if arrivals > arrival => return Ok(()),
            Some((_, at)) => sleep_until(at + INTERVAL).await,
            None => {}
        }
        let covered = (self.arrivals.load(Ordering::SeqCst), Instant::now());
        let run = BrokerRun { broker_id: node.id, broker_epoch: node.registered_epoch().await? };
        let committed = node.control.command(Command::AllocateProducerIds(run), wait).await;
        let committed = committed.map_err(|failure| {
            Failure::new(tidemark_protocol::ErrorCode::NotReady, failure.message)
        })?;
        node.image_from(committed.metadata_index).await?;
        *passed = Some(covered);
        Ok(())
    }
}
