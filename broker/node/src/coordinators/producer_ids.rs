//! Assigns producer ids from blocks that the controller has allocated exclusively to this broker.
//!
//! The controller counts from 0, as Kafka and earlier releases do. A producer that survives a failover
//! brings its id to another cluster, where a second producer with that id would have its batches taken
//! for duplicates. So each cluster adds its own base to the controller's numbers.

use std::{ops::Range, time::Duration};

use tidemark_controller::{Answer, BrokerRun, Command, Image};
use tidemark_coordinator::{ProducerId, ProducerIds};
use tidemark_protocol::{ErrorCode, Failure, batch::crc32c};
use tokio::sync::Mutex;

use crate::Node;

/// The lowest base. Clusters that count from 0 stay below it, even with the jumps after a recovery.
const BASE_MIN: ProducerId = 1 << 50;
/// Bases are this many bits apart, which keeps ids below 2^53, where JSON numbers are exact.
const BASE_SHIFT: u32 = 20;

fn base(cluster_id: &str) -> ProducerId {
    BASE_MIN + (ProducerId::from(crc32c(cluster_id.as_bytes())) << BASE_SHIFT)
}

/// From this id on, no producer of this cluster shares its id with one of another. An upgraded cluster
/// may still have producers that were counted from 0.
pub fn unambiguous_from(image: &Image) -> ProducerId {
    if image.founding_level().is_some() { 0 } else { BASE_MIN }
}

/// Whether this cluster has given out the id, in a release that adds a base.
pub fn is_own(node: &Node, id: ProducerId) -> bool {
    let number = id.checked_sub(base(&node.cluster_id)).and_then(|it| u64::try_from(it).ok());
    number.is_some_and(|number| number < node.image().next_producer_id())
}

/// What is left of the blocks so far.
#[derive(Debug, Default)]
pub struct ProducerIdBlocks {
    /// Held while a block is asked for, so that one asks for all who wait.
    left: Mutex<ProducerIds>,
}

impl ProducerIdBlocks {
    /// An id that was never given out before. Asks the controller, for at most `wait`, when none is
    /// left.
    pub async fn take(&self, node: &Node, wait: Duration) -> Result<ProducerId, Failure> {
        let mut left = self.left.lock().await;
        if left.left() == 0 {
            left.add(block(node, wait).await?);
        }
        left.take().ok_or_else(|| {
            Failure::new(
                ErrorCode::Internal,
                "the controller allocated an empty block of producer ids",
            )
        })
    }
}

/// A block that is this broker's alone.
pub(crate) async fn block(node: &Node, wait: Duration) -> Result<Range<ProducerId>, Failure> {
    let broker_epoch = node.registered_epoch().await?;
    let run = BrokerRun { broker_id: node.id, broker_epoch };
    let committed = node.control.command(Command::AllocateProducerIds(run), wait).await?;
    let Answer::ProducerIdsAllocated { first, end } = committed.answer else {
        tracing::error!(answer = ?committed.answer, "unexpected response from the controller");
        return Err(Failure::new(ErrorCode::Internal, "unexpected response from the controller"));
    };
    let id = |id: u64| {
        base(&node.cluster_id).checked_add_unsigned(id).ok_or_else(|| {
            Failure::new(ErrorCode::Internal, "the controller allocated an invalid producer id")
        })
    };
    let (first, end) = (id(first)?, id(end)?);
    Ok(first..end.max(first))
}
