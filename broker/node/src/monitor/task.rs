//! Drives the decisions of [`crate::monitor`], and publishes them. This task never waits for the disk
//! or for another node.

pub mod disk_check;
pub mod full_brokers;
pub mod permissions;
pub mod poll;
pub mod succession;
pub mod world_readable;

use std::{sync::Arc, time::Duration};

use tidemark_controller::Image;
use tidemark_runtime::{disk::watch::DiskState, long_scan::long_scan, tasks::Shutdown};
use tokio::time::sleep;

use crate::{
    Node,
    monitor::{
        Evidence, Withdrawal,
        cuts::Cuts,
        impact::{CutPairs, Impact},
        standing::Standing,
    },
};

/// Runs until `shutdown`.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    let timing = node.monitor.timing;
    let interval = Duration::from_millis(timing.poll_ms() / 2);
    let (mut excluded_until_ms, mut uncut_ms) = (0, 0);
    while shutdown.or_stop(sleep(interval)).await.is_some() {
        let (image, now_ms) = (node.image(), node.clock.monotonic_ms());
        let is_stalled = judge_disk(&node, &image, now_ms);
        judge_cuts(&node, &image, &mut uncut_ms);
        if node.is_alone(&image) {
            node.clock.set_agreed(None);
        } else if node.config.roles.is_broker() {
            judge_standing(&node, &image);
        }
        if node.is_excluded() {
            // This outlasts a change of the active controller.
            excluded_until_ms = now_ms + timing.silence_ms();
        }
        let network = (now_ms < excluded_until_ms).then_some(Withdrawal::Network);
        withdraw(&node, is_stalled.then_some(Withdrawal::Disk).or(network));
    }
}

/// Returns whether the broker withdraws because of its disk.
fn judge_disk(node: &Node, image: &Image, now_ms: u64) -> bool {
    let timing = node.monitor.timing;
    let Evidence { peers, disk, .. } = &mut *node.monitor.evidence();
    let running_since_ms = peers.tick(now_ms, timing);
    // A broker with a failed disk has given up all that it can, and still serves reads.
    let has_failed = node.disk_watch.state() == DiskState::Failed;
    let since_ms = node.monitor.disk_waits.stalled_since_ms().filter(|_| !has_failed);
    let wait_ms = since_ms.map_or(0, |ms| now_ms.saturating_sub(ms.max(running_since_ms)));
    if (wait_ms >= timing.stall_ms) != (disk.wait_ms() >= timing.stall_ms) {
        node.disk_watch.set_stalled(wait_ms >= timing.stall_ms);
    }
    let others = image.eligible_brokers().filter(|it| it.id != node.id);
    let reports: Vec<_> = others.map(|it| peers.report(it.id, now_ms, timing.stall_ms)).collect();
    let impact = || Impact::of(node.id, image, &CutPairs::new(), |id| image.is_eligible(id));
    disk.step(now_ms, wait_ms, &reports, timing, || {
        long_scan(image.partition_count() as usize, impact)
    })
}

/// `uncut_ms` keeps when there last was no cut.
fn judge_cuts(node: &Node, image: &Image, uncut_ms: &mut u64) {
    let (timing, now_ms) = (node.monitor.timing, node.clock.monotonic_ms());
    let mut pairs = node.monitor.evidence().peers.cuts(node.id, timing);
    // A broker that has withdrawn because of its disk cannot take the place of another.
    let has_stalled = |id: &_| {
        let status = node.monitor.status_of(*id, now_ms);
        !image.is_readable(*id) && status.is_some_and(|it| it.disk_wait_ms >= timing.stall_ms)
    };
    pairs.retain(|pair| !pair.iter().any(has_stalled));
    if pairs.is_empty() {
        *uncut_ms = now_ms;
    }
    // The reports of one fault come at different times, and the first may point at the wrong end.
    let is_settled = now_ms - *uncut_ms >= 2 * timing.poll_ms();
    let cuts = if !is_settled || node.control.leader() != Some(node.id) {
        Cuts::default()
    } else {
        long_scan(image.partition_count() as usize, || Cuts::decide(pairs, image, node.id))
    };
    if std::mem::replace(&mut node.monitor.evidence().cuts, cuts.clone()) != cuts
        && !cuts.pairs.is_empty()
    {
        let Cuts { pairs, excluded } = cuts;
        tracing::warn!(?pairs, ?excluded, "brokers cannot reach each other; check the network");
    }
}

/// Also called after each heartbeat, so that a broker serves as soon as it is confirmed.
pub(crate) fn judge_standing(node: &Node, image: &Image) {
    let Evidence { peers, lease, .. } = &mut *node.monitor.evidence();
    let standing = lease.step(node.knowledge(image, peers));
    // A starting broker has no clients yet, and logs why it waits.
    if !node.monitor.set_standing(&standing) || node.require_current().is_err() {
        return;
    }
    match standing {
        Standing::Connected => tracing::info!("this broker follows the active controller again"),
        Standing::Isolated { rivals, .. } => tracing::warn!(
            unreachable = ?rivals,
            "no active controller is reachable; refusing writes that an unreachable broker may lead"
        ),
        Standing::Replaced => {
            tracing::warn!("this broker is fenced and its metadata is outdated; refusing clients");
        }
    }
}

fn withdraw(node: &Node, withdrawal: Option<Withdrawal>) {
    let withdrawal = withdrawal.filter(|_| node.config.roles.is_broker());
    if node.monitor.withdrawal.send_if_modified(|it| std::mem::replace(it, withdrawal) != *it) {
        if let Some(why) = withdrawal {
            tracing::warn!("this broker asks to be fenced, because {}", why.reason());
        } else {
            tracing::info!("this broker asks to be unfenced");
        }
    }
}
