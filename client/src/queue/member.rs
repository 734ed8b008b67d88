//! Membership of a share group, kept up by heartbeats.

use std::{sync::Arc, time::Duration};

use tidemark_protocol::{
    ErrorCode,
    messages::{QueueHeartbeatRequest, QueueHeartbeatResponse},
};
use tokio::{task::JoinHandle, time::sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Shared;
use crate::{coordinator::ATTEMPT_TIMEOUT, error::RequestError, tasks};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

/// A member of a share group. Made by [`Queue::join`](super::Queue::join). Dropping it leaves the group
/// in the background.
#[derive(Debug)]
pub struct QueueMember {
    task: JoinHandle<()>,
    stop: DropGuard,
}

impl QueueMember {
    pub(super) async fn join(queue: Arc<Shared>) -> Result<Self, RequestError> {
        let (request, deadline) = (queue.heartbeat(Some(JOIN_EPOCH)), queue.cluster.deadline());
        let joined = queue.coordinator.ask_idempotent(&request, deadline).await?;
        let (stop, group) = (CancellationToken::new(), queue.config.group.clone());
        let stopped = stop.clone();
        let task = tasks::spawn("queue-member", &group, async move {
            stopped.run_until_cancelled(stay(&queue, joined)).await;
            let deadline = tokio::time::Instant::now() + ATTEMPT_TIMEOUT;
            let request = queue.heartbeat(Some(LEAVE_EPOCH));
            if let Err(error) = queue.coordinator.ask_idempotent(&request, deadline).await {
                tracing::debug!(%error, "cannot leave the group; the session will time out");
            }
        });
        Ok(Self { task, stop: stop.drop_guard() })
    }

    /// Leaves the group, and waits a few seconds at most for the coordinator to confirm it. Records
    /// stay locked.
    pub async fn leave(self) {
        drop(self.stop);
        // It fails only if the runtime is shutting down.
        let _ended = self.task.await;
    }
}

async fn stay(queue: &Shared, mut last: QueueHeartbeatResponse) {
    loop {
        sleep(Duration::from_millis(last.heartbeat_interval_ms.max(1).into())).await;
        let request = queue.heartbeat(Some(last.epoch));
        match queue.coordinator.ask_idempotent(&request, queue.cluster.deadline()).await {
            Ok(response) => last = response,
            Err(error) => {
                tracing::debug!(%error, "a heartbeat has failed");
                let codes = [ErrorCode::UnknownMember, ErrorCode::FencedMemberEpoch];
                if error.code().is_some_and(|code| codes.contains(&code)) {
                    last.epoch = JOIN_EPOCH;
                }
            }
        }
    }
}

impl Shared {
    /// Without an epoch, it only starts the group in its topics.
    pub(super) fn heartbeat(&self, epoch: Option<i32>) -> QueueHeartbeatRequest {
        let (group, topics) = (self.config.group.clone(), self.config.topics.clone());
        let mut request = QueueHeartbeatRequest::new(group, topics);
        request.starts_at_end = self.config.starts_at_end;
        request.member = epoch.map(|_| self.id.clone());
        request.epoch = epoch.unwrap_or_default();
        request.client_id.clone_from(&self.cluster.config().client_id);
        request
    }
}
