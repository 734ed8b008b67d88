//! Assigns producer ids from blocks that the controller has allocated exclusively to this broker.

use std::{ops::Range, time::Duration};

use tidemark_controller::{Answer, BrokerRun, Command};
use tidemark_coordinator::{ProducerId, ProducerIds};
use tidemark_protocol::{ErrorCode, Failure};
use tokio::sync::Mutex;

use crate::node::Node;

/// What is left of the blocks so far.
#[derive(Debug, Default)]
pub(crate) struct ProducerIdBlocks {
    /// Held while a block is asked for, so that one asks for all who wait.
    left: Mutex<ProducerIds>,
}

impl ProducerIdBlocks {
    /// An id that was never given out before. Asks the controller, for at most `wait`, when none is
    /// left.
    pub(crate) async fn take(&self, node: &Node, wait: Duration) -> Result<ProducerId, Failure> {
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
        ProducerId::try_from(id).map_err(|_| {
            Failure::new(ErrorCode::Internal, "the controller allocated an invalid producer id")
        })
    };
    let (first, end) = (id(first)?, id(end)?);
    Ok(first..end.max(first))
}
