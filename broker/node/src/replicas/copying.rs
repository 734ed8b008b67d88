//! Limits how fast replicas catch up, so that produce requests hardly notice. Replicas in sync
//! never wait. [`Pace`] decides the rate; this module measures time and bytes.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tidemark_runtime::tasks::Shutdown;
use tokio::{sync::Notify, time::sleep};

use super::{
    Sessions,
    budget::Budget,
    pace::{Pace, WINDOW, Window},
};
use crate::Node;

/// The pace is reset after this many windows without a copy.
const IDLE_WINDOWS_MAX: u32 = 40;

/// The bytes sent to all followers that catch up.
#[derive(Debug, Default)]
pub(super) struct Copying {
    budget: Budget,
    copied_bytes: AtomicU64,
    copied: Notify,
}

impl Copying {
    /// Waits until more may be sent.
    pub(super) async fn room(&self) {
        self.budget.room().await;
    }

    pub(super) fn sent(&self, bytes: usize) {
        self.copied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.budget.spend(bytes);
        self.copied.notify_one();
    }

    /// Adjusts the rate while anything is copied. Never ends.
    async fn keep_pace(&self, node: &Node) {
        loop {
            self.copied.notified().await;
            let (mut pace, mut idle) = (Pace::default(), 0);
            let (mut produces, mut waited_micros) = node.metrics.cluster().produces_committed();
            while idle < IDLE_WINDOWS_MAX {
                sleep(WINDOW).await;
                let now = node.metrics.cluster().produces_committed();
                let window = Window {
                    produces: now.0 - produces,
                    waited_micros: now.1 - waited_micros,
                    copied_bytes: self.copied_bytes.swap(0, Ordering::Relaxed),
                };
                (produces, waited_micros) = now;
                idle = if window.copied_bytes == 0 { idle + 1 } else { 0 };
                self.budget.set_bound(pace.next(window, || lacking_bytes(node)));
            }
            self.budget.set_bound(None);
        }
    }
}

/// Limits copies until `shutdown`.
pub async fn run(sessions: Arc<Sessions>, node: Arc<Node>, shutdown: Shutdown) {
    shutdown.or_stop(sessions.copying.keep_pace(&node)).await;
}

/// Bytes that out-of-sync replicas of partitions led here still lack.
fn lacking_bytes(node: &Node) -> u64 {
    let views = node.partitions.all();
    let led = views.iter().filter(|view| view.leader_epoch(None).is_ok());
    led.map(|view| {
        let followers = view.followers();
        let behind = followers.iter().filter(|follower| !follower.is_in_sync);
        behind.map(|follower| view.lag_bytes(follower)).sum::<u64>()
    })
    .sum()
}
