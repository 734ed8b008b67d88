//! Membership of a share group, kept up by heartbeats.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tidemark_protocol::{
    ErrorCode,
    batch::crc32c,
    messages::{QueueHeartbeatRequest, QueueHeartbeatResponse},
    queue::SHARED_MEMBER_PREFIX,
};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Shared;
use crate::{coordinator::ATTEMPT_TIMEOUT, error::RequestError, tasks};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// Longest wait of a call for the heartbeat of the shared member, which then goes on in the background.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);
/// For how long it is repeated there. It must outlast a failover, since the worker may not call again soon.
const RENEWAL_TIMEOUT: Duration = Duration::from_mins(1);
/// The pause after it has failed.
const RENEWAL_PAUSE: Duration = Duration::from_secs(2);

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
            let deadline = Instant::now() + ATTEMPT_TIMEOUT;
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

/// When the member of a queue with `is_shared_member` is to be renewed. `None` means at once.
#[derive(Debug, Default)]
pub(super) struct Renewal(Mutex<Option<Instant>>);

impl Renewal {
    fn due_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Renews the shared member if that is due, and returns when it is due again. The delivery does not
    /// depend on it, as it does not on the heartbeats of other members.
    pub(super) async fn renew_shared_member(self: &Arc<Self>) -> Option<Instant> {
        if !self.config.is_shared_member {
            return None;
        }
        let began = Instant::now();
        {
            let mut due_at = self.renewal.due_at();
            if due_at.is_some_and(|at| at > began) {
                return *due_at;
            }
            *due_at = Some(began + RENEWAL_TIMEOUT);
        }
        let queue = Arc::clone(self);
        let heartbeat = tasks::spawn("queue-member", &self.config.group, async move {
            let request = queue.starting_heartbeat();
            let asked = queue.coordinator.ask_idempotent(&request, began + RENEWAL_TIMEOUT).await;
            let asked =
                asked.inspect_err(|error| tracing::debug!(%error, "a heartbeat has failed"));
            let pause = asked
                .map_or(RENEWAL_PAUSE, |it| Duration::from_millis(it.heartbeat_interval_ms.into()));
            *queue.renewal.due_at() = Some(Instant::now() + pause);
        });
        let _ended = timeout(RENEWAL_WAIT, heartbeat).await;
        *self.renewal.due_at()
    }

    /// Starts the group in its topics, and joins it as the shared member if this queue has one.
    pub(super) fn starting_heartbeat(&self) -> QueueHeartbeatRequest {
        let mut request = self.heartbeat(None);
        if self.config.is_shared_member {
            // Users who may not see the topic can see the id.
            let topics = crc32c(self.config.topics.join(",").as_bytes());
            request.member = Some(format!("{SHARED_MEMBER_PREFIX}{topics:08x}"));
            request.epoch = JOIN_EPOCH;
        }
        request
    }

    /// Without an epoch, it only starts the group in its topics.
    fn heartbeat(&self, epoch: Option<i32>) -> QueueHeartbeatRequest {
        let (group, topics) = (self.config.group.clone(), self.config.topics.clone());
        let mut request = QueueHeartbeatRequest::new(group, topics);
        request.starts_at_end = self.config.starts_at_end;
        request.member = epoch.map(|_| self.id.clone());
        request.epoch = epoch.unwrap_or_default();
        request.client_id.clone_from(&self.cluster.config().client_id);
        request
    }
}
