//! Group commit of the queues' progress.
//!
//! One request is in flight for each partition of `__groups`. Changes that are made meanwhile, in any
//! queue of its groups, go together into the next. A request that fails is repeated until each of its
//! writes is committed or refused.

use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    sync::{Arc, Mutex, Weak},
};

use tidemark_cluster::peers::pause;
use tidemark_protocol::{PartitionIndex, messages::WriteQueuesRequest};
use tokio::time::sleep;

use super::{Queue, Shared, lock, store};

/// Bounds on one request. With them it fits a frame's header, and one decision of the coordinator.
const WRITES_MAX: usize = 512;
const PAGES_MAX: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Writer {
    /// The queues that wait for a write, each at most once. A partition is listed while its task runs.
    waiting: Mutex<BTreeMap<PartitionIndex, VecDeque<Weak<Queue>>>>,
}

impl Shared {
    pub(super) fn enqueue_write(self: &Arc<Self>, coordinator: PartitionIndex, queue: &Arc<Queue>) {
        match lock(&self.writer.waiting).entry(coordinator) {
            Entry::Occupied(waiting) => waiting.into_mut().push_back(Arc::downgrade(queue)),
            Entry::Vacant(waiting) => {
                waiting.insert([Arc::downgrade(queue)].into());
                self.spawn("queue-write", run(Arc::clone(self), coordinator));
            }
        }
    }
}

impl Writer {
    /// The next queue that waits. If there is none and `may_end`, the caller's task must end.
    fn next(&self, coordinator: PartitionIndex, may_end: bool) -> Option<Weak<Queue>> {
        let mut waiting = lock(&self.waiting);
        let next = waiting.get_mut(&coordinator)?.pop_front();
        if next.is_none() && may_end {
            waiting.remove(&coordinator);
        }
        next
    }

    fn gather(&self, coordinator: PartitionIndex) -> (Vec<Arc<Queue>>, WriteQueuesRequest) {
        let (mut queues, mut request, mut pages) = (Vec::new(), WriteQueuesRequest::default(), 0);
        while pages < PAGES_MAX
            && queues.len() < WRITES_MAX
            && let Some(queue) = self.next(coordinator, queues.is_empty())
        {
            if let Some(queue) = queue.upgrade()
                && let Some(write) = queue.begin_write(PAGES_MAX - pages)
            {
                pages += write.pages.len();
                request.writes.push(write);
                queues.push(queue);
            }
        }
        (queues, request)
    }
}

/// Writes until no queue waits.
async fn run(shared: Arc<Shared>, coordinator: PartitionIndex) {
    let mut failures = 0;
    loop {
        let (queues, request) = shared.writer.gather(coordinator);
        if queues.is_empty() {
            return;
        }
        let sent_ms = shared.now().mono_ms;
        match store::write_anywhere(&shared, coordinator, request).await {
            Ok(response) => {
                failures = 0;
                let mut outcomes = response.writes.into_iter();
                for queue in queues {
                    if let Some(Ok(())) = outcomes.next() {
                        queue.written(sent_ms);
                    } else {
                        let (group, partition) = (&*queue.group, queue.view.name());
                        tracing::info!(group, %partition, "a queue was reset or opened elsewhere");
                        queue.close();
                    }
                }
            }
            Err(failure) => {
                for queue in &queues {
                    let message = format!("progress cannot be stored: {}", failure.message);
                    queue.report("coordinator", message);
                    shared.enqueue_write(coordinator, queue);
                }
                failures += 1;
                sleep(pause(failures, shared.node.id)).await;
            }
        }
    }
}
