//! The one task that serves all queues of a broker: it passes on changes of their logs and settings, and
//! their deadlines.

use std::{sync::Arc, time::Duration};

use tidemark_queue::Settings;
use tidemark_runtime::tasks::Shutdown;
use tokio::{task::yield_now, time::sleep};

use super::{
    Queue, Queues,
    letters::{self, Produce},
    lock, settings_of,
};

/// How often every queue is maintained.
const MAINTENANCE_INTERVAL_MS: u64 = 1_000;
/// Time from a change of the metadata until queues learn of it, so that a burst of changes costs one look.
const METADATA_PAUSE_MS: u64 = 10;

/// Serves until shutdown.
pub async fn run(queues: Arc<Queues>, produce: Produce, shutdown: Shutdown) {
    let shared = &queues.shared;
    let (mut images, mut maintenance_ms) = (shared.node.images.clone(), 0);
    loop {
        let due_ms = lock(&shared.deadlines).next_ms().unwrap_or(u64::MAX).min(maintenance_ms);
        let wait = Duration::from_millis(due_ms.saturating_sub(shared.now().mono_ms));
        tokio::select! {
            biased;
            () = shutdown.started() => break,
            Ok(()) = images.changed() => {
                maintenance_ms = maintenance_ms.min(shared.now().mono_ms + METADATA_PAUSE_MS);
            }
            slots = queues.waiter.changed() => {
                for slot in slots {
                    turn(&queues, slot, false, &produce);
                }
            }
            () = shared.rescheduled.notified() => {}
            () = sleep(wait) => {}
        }
        let now_ms = shared.now().mono_ms;
        let due: Vec<u32> = {
            let mut deadlines = lock(&shared.deadlines);
            std::iter::from_fn(|| deadlines.pop_expired(now_ms)).collect()
        };
        for &slot in &due {
            turn(&queues, slot, true, &produce);
        }
        if now_ms >= maintenance_ms {
            maintenance_ms = now_ms + MAINTENANCE_INTERVAL_MS;
            maintain(&queues);
        }
        if !due.is_empty() {
            // When many records fall due together, their queue asks for the next turn at once.
            yield_now().await;
        }
    }
    for queue in queues.all() {
        queues.remove(&queue);
    }
}

fn turn(queues: &Queues, slot: u32, is_deadline: bool, produce: &Produce) {
    let Some(queue) = queues.in_slot(slot) else { return };
    if !queue.is_usable() {
        queues.remove(&queue);
    } else if queue.turn(is_deadline) {
        queues.shared.spawn("dead-letters", letters::run(queue, Arc::clone(produce)));
    }
}

fn maintain(queues: &Queues) {
    let (all, image) = (queues.all(), queues.shared.node.image());
    for of_group in all.chunk_by(|left: &Arc<Queue>, right| left.group == right.group) {
        let settings: Settings = settings_of(&queues.shared.node, &image, &of_group[0].group);
        for queue in of_group {
            queue.maintain(&settings);
            if !queue.is_usable() {
                queues.remove(queue);
            }
        }
    }
}
